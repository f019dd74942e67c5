package lease

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
)

// maxAnnounced is the number of announced heartbeats that are remembered per instance. Only failed
// writes follow the heartbeat that is in the lease table.
const maxAnnounced = 16

// maxSilentStretch limits the lease of an instance that sends no beacons, as a multiple of Options.Lease. A longer lease
// only protects an instance that is running but waits for slow storage.
const maxSilentStretch = 3

// peerView decides which instances have failed. It is safe for concurrent use, and all its times are on
// this process's monotonic clock.
//
// An instance never expires until its heartbeat in the lease table has been unchanged for a whole lease,
// which is what makes Manager.Holds true. The table is unavailable while its bucket elects a leader, so
// instances also send beacons over core NATS. Beacons let the lease of a failed instance run out during
// the election instead of after it.
type peerView struct {
	self  string
	lease time.Duration

	mu      sync.Mutex
	peers   map[string]peerStatus // the instances in the lease table
	beacons map[string]beaconLog  // by sender, including self
	// readingSince and listeningSince are the starts of the current periods in which this instance has
	// read the table, and received its own beacons, without a gap of more than half a lease.
	readingSince, listeningSince time.Time
	lastRead                     time.Time
}

type peerStatus struct {
	heartbeat uint64
	at        time.Time // not before the start of the lease that the heartbeat renewed
	alive     bool      // the heartbeat has changed at least once
}

type beaconLog struct {
	last      time.Time
	announced []announcement // oldest first
	standbyAt time.Time      // when its node last announced standby
}

// announcement records that an instance was about to write a heartbeat.
type announcement struct {
	heartbeat uint64
	at        time.Time
}

func newPeerView(self string, lease time.Duration) *peerView {
	return &peerView{self: self, lease: lease, peers: map[string]peerStatus{}, beacons: map[string]beaconLog{}}
}

// observeBeacon records a beacon. heartbeat is the value that its sender is about to write, or 0.
func (v *peerView) observeBeacon(now time.Time, instance string, heartbeat uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	log := v.beacons[instance]
	if instance == v.self && now.Sub(log.last) > v.lease/2 {
		v.listeningSince = now
	}
	log.last = now
	if heartbeat != 0 {
		log.announced = append(log.announced[max(0, len(log.announced)+1-maxAnnounced):], announcement{heartbeat, now})
	}
	v.beacons[instance] = log
}

// observeStandby records that the node of an instance is on standby, so that the instance no longer uses its lease.
func (v *peerView) observeStandby(now time.Time, instance string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	log := v.beacons[instance]
	log.standbyAt = now
	v.beacons[instance] = log
}

// expired records the instances in the lease table and returns those that have failed. After an outage
// of the table or of this instance, a peer has a whole lease to renew, unless its beacons have stopped.
// A peer gets at least ownExtension, because its renewals and beacons are probably as slow as this instance's.
func (v *peerView) expired(now time.Time, instances map[string]holder, ownExtension time.Duration) map[string]bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	if now.Sub(v.lastRead) > v.lease/2 {
		v.readingSince = now
	}
	v.lastRead = now
	listening := now.Sub(v.beacons[v.self].last) <= v.lease/2 && now.Sub(v.listeningSince) >= v.lease
	failed := map[string]bool{}
	for id, l := range instances {
		s, known := v.peers[id]
		if !known || s.heartbeat != l.Heartbeat {
			s = peerStatus{heartbeat: l.Heartbeat, at: v.beacons[id].announcedAt(l.Heartbeat, now), alive: known}
			v.peers[id] = s
		}
		silent := listening && now.Sub(v.beacons[id].last) >= v.lease
		extension := max(l.extension(), ownExtension)
		// Under sudden overload, a live peer can lose every compare-and-set before it has stored a longer lease.
		if v.beacons[id].hasAnnouncedAfter(now.Add(-v.lease / 2)) {
			extension += (burstStretch - 1) * v.lease
		}
		switch log, limit := v.beacons[id], maxSilentStretch*v.lease; {
		case !silent:
		case log.standbyAt.After(log.last.Add(-v.lease/2)) && !log.standbyAt.IsZero():
			extension = 0 // a node announces standby just before its instances stop, so a last beacon can follow
			if now.Sub(log.standbyAt) < v.lease {
				s.at = log.last // the node is still on standby, so a heartbeat that only seems new preceded its last beacon
			}
		case !log.last.IsZero() && min(now.Sub(log.last), now.Sub(v.listeningSince)) >= limit:
			extension = min(extension, limit-v.lease) // the instance has applied the same limit; see usableExtension
		}
		if id != v.self && now.Sub(s.at) >= v.lease+extension && (silent || now.Sub(v.readingSince) >= v.lease) {
			failed[id] = true
		}
	}
	maps.DeleteFunc(v.peers, func(id string, _ peerStatus) bool { _, listed := instances[id]; return !listed })
	maps.DeleteFunc(v.beacons, func(id string, log beaconLog) bool {
		_, listed := instances[id]
		return !listed && now.Sub(log.last) >= v.lease
	})
	return failed
}

// usableExtension returns the part of this instance's extension on which it may rely. A peer whose beacons are missing
// probably misses those of this instance too, and then limits the lease. NATS closes a connection that works in only one
// direction within 4 s, for which this instance applies the limit one lease earlier than the peer.
func (v *peerView) usableExtension(now time.Time, extension time.Duration) time.Duration {
	v.mu.Lock()
	defer v.mu.Unlock()
	limit := (maxSilentStretch - 1) * v.lease
	for _, log := range v.beacons {
		if !log.last.IsZero() && now.Sub(log.last) >= limit {
			return min(extension, limit)
		}
	}
	return extension
}

// announcedAt returns when heartbeat was announced, or otherwise if the announcement was lost.
func (l beaconLog) announcedAt(heartbeat uint64, otherwise time.Time) time.Time {
	if i := slices.IndexFunc(l.announced, func(a announcement) bool { return a.heartbeat == heartbeat }); i >= 0 {
		return l.announced[i].at
	}
	return otherwise
}

// hasAnnouncedAfter reports whether the instance has read the table and attempted a write after t.
func (l beaconLog) hasAnnouncedAfter(t time.Time) bool {
	return len(l.announced) > 0 && l.announced[len(l.announced)-1].at.After(t)
}

// isAlive reports whether an instance's heartbeat has been seen to change.
func (v *peerView) isAlive(instance string) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.peers[instance].alive
}

// countAlive returns the number of other instances that are known to be alive.
func (v *peerView) countAlive() (n int) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for id, s := range v.peers {
		if id != v.self && s.alive {
			n++
		}
	}
	return n
}

// anySilent reports whether a live instance in the lease table has sent no beacon since the given time.
func (v *peerView) anySilent(since time.Time) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	for id, s := range v.peers {
		if s.alive && v.beacons[id].last.Before(since) {
			return true
		}
	}
	return false
}

// beacon sends and receives the beacons of a service. A beacon's payload is "<instance> <heartbeat>".
type beacon struct {
	conn    *nats.Conn
	subject string
	view    *peerView
}

// subscribe passes the beacons of all instances, including this one, to the view.
func (b beacon) subscribe() (*nats.Subscription, error) {
	return b.conn.Subscribe(b.subject, func(m *nats.Msg) {
		instance, number, _ := strings.Cut(string(m.Data), " ")
		if heartbeat, err := strconv.ParseUint(number, 10, 64); err == nil {
			b.view.observeBeacon(time.Now(), instance, heartbeat)
		}
	})
}

// send announces the heartbeat that this instance is about to write, or no heartbeat if it is 0.
func (b beacon) send(heartbeat uint64) {
	_ = b.conn.Publish(b.subject, []byte(b.view.self+" "+strconv.FormatUint(heartbeat, 10))) // peers tolerate lost beacons
}

// run sends a beacon at every interval until ctx ends, even while a renewal is blocked.
func (b beacon) run(ctx context.Context, interval time.Duration) {
	for mesh.Sleep(ctx, interval) {
		b.send(0)
	}
}
