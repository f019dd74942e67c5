// Package probe measures the disk, CPU and links of a cluster node, and exchanges its reports with the other nodes. It
// decides nothing: package node evaluates the results.
package probe

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/node"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// subjectPing carries a ping to every Prober. Each replies on subjectPing.<name of the sender>.
const subjectPing = clientwire.Prefix + "cluster.node.speed"

// channel is a kind of ping. NATS has separate connections between nodes for messages and for Raft, and either can be
// congested alone.
type channel uint8

const (
	channelMessages channel = iota
	channelRaft
	channelPadded
	channelCount
)

type ping struct {
	From    string        `json:"from"`
	Run     int64         `json:"run"`     // identifies the Prober, so that it ignores the replies to an earlier one
	Sent    time.Duration `json:"sent_ns"` // since the start of the Prober
	Channel channel       `json:"channel"`
	Padding string        `json:"padding,omitempty"`
}

type pong struct {
	Ping   ping        `json:"ping"`
	From   string      `json:"from"`
	Sample node.Sample `json:"sample"`
	// Link is the sender's typical round trip time to a third node.
	Link time.Duration `json:"link_ns"`
	// Reports starts with the sender's own. It is empty before the sender's first round has ended, and for a padded ping.
	Reports []node.Relayed `json:"reports,omitempty"`
}

// Options configures a Prober.
type Options struct {
	Name string
	// Conn is in the mesh's account, and System in the system account. A node on standby has no System.
	Conn, System *nats.Conn
	// ReceivedBytes returns the number of bytes received from each connected node.
	ReceivedBytes func() map[string]int64
	// File is overwritten once per round to measure the disk, and is also flushed if IsSynced is set.
	File     string
	IsSynced bool
}

// Prober measures a node and replies to the pings of its peers. Only one goroutine may call Round.
type Prober struct {
	o       Options
	started time.Time
	spunAt  time.Time // when own.Capacity was measured
	writes  chan int  // the size of the next test write

	mu             sync.Mutex
	own            node.Sample
	report         *node.Report // nil before the first decision
	isLoaded       bool         // the round is a load test
	disk           stopwatch
	cores, written rate
	peers          map[string]*peer
	reports        node.Directory
}

// peer is the state of another node that has replied recently.
type peer struct {
	latest      pong
	repliedAt   time.Time
	isOnStandby bool
	trips       [channelCount]stopwatch
	received    rate
}

// plainTrip returns the longest round trip time of a small ping. A node on standby receives none on the Raft channel.
func (p *peer) plainTrip(now time.Time) time.Duration {
	if p.isOnStandby {
		p.trips[channelRaft] = stopwatch{}
	}
	return max(p.trips[channelMessages].read(now), p.trips[channelRaft].read(now))
}

// New returns a Prober that is subscribed until its connections are closed.
func New(o Options) (*Prober, error) {
	p := &Prober{o: o, started: time.Now(), writes: make(chan int, 1), peers: map[string]*peer{}, reports: node.Directory{}}
	var errs []error
	for _, nc := range []*nats.Conn{o.Conn, o.System} {
		if nc != nil {
			_, errPong := nc.Subscribe(subjectPing+"."+o.Name, p.handlePong)
			_, errPing := nc.Subscribe(subjectPing, func(msg *nats.Msg) { p.handlePing(nc, msg) })
			errs = append(errs, errPong, errPing)
		}
	}
	return p, errors.Join(errs...)
}

// MeasureDisk performs the test writes of the rounds until ctx ends. It returns only when the write in progress has.
func (p *Prober) MeasureDisk(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case size := <-p.writes:
			p.mu.Lock()
			p.disk.start(time.Now())
			p.mu.Unlock()
			_ = Write(p.o.File, size, p.o.IsSynced) // the checks of the store report failed writes
			p.mu.Lock()
			p.disk = stopwatch{last: p.disk.elapsed(time.Now())}
			p.mu.Unlock()
		}
	}
}

// Writing returns the duration of the test write in progress, or 0.
func (p *Prober) Writing() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.disk.elapsed(time.Now())
}

// Round measures for about node.Round. From its start, replies carry report, unless that is nil. load is a
// node.Decision.Load. If ctx ends, Round returns no measurements.
func (p *Prober) Round(ctx context.Context, report *node.Report, load int) node.Measurements {
	p.mu.Lock()
	p.report, p.isLoaded = report, load > 0
	p.mu.Unlock()
	began, remaining := time.Now(), node.Round
	if load > 0 && time.Since(p.spunAt) >= spinInterval {
		capacity := measureCapacity()
		p.mu.Lock()
		p.own.Capacity = capacity
		p.mu.Unlock()
		p.spunAt, remaining = time.Now(), remaining-spinTime
	}
	select {
	case p.writes <- max(load, 1):
	default: // the disk has not even begun the previous write
	}
	p.sendPing(p.o.Conn, channelMessages, 0)
	if p.o.System != nil {
		p.sendPing(p.o.System, channelRaft, 0)
	}
	if load > 0 {
		p.sendPing(p.o.Conn, channelPadded, load)
	}
	scheduling := measureScheduling(ctx, remaining)
	if ctx.Err() != nil {
		return node.Measurements{Began: began}
	}
	m := p.endRound(scheduling)
	if m.Began = began; m.Own.HasSlowDisk() && p.o.System != nil {
		_ = p.o.Conn.Publish(mesh.SubjectSlowDisk, nil) // repeated in the next round
	}
	return m
}

func (p *Prober) endRound(scheduling time.Duration) node.Measurements {
	received := p.o.ReceivedBytes()
	cpu, written := processUsage()
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.own.Disk, p.own.CPU, p.own.Received = p.disk.read(now), scheduling, 0
	p.own.Cores, p.own.Written = p.cores.update(now, cpu.Seconds()), p.written.update(now, written)
	maps.DeleteFunc(p.peers, func(_ string, other *peer) bool { return now.Sub(other.repliedAt) > node.PeerLifetime })
	peers := map[string]node.Peer{}
	for name, other := range p.peers {
		peers[name] = node.Peer{
			Sample: other.latest.Sample, RepliedAt: other.repliedAt, OtherLinks: other.latest.Link,
			Plain: other.plainTrip(now), Padded: other.trips[channelPadded].read(now), AwaitsPadded: !other.trips[channelPadded].since.IsZero(),
			Received: other.received.update(now, float64(received[name])),
		}
		p.own.Received += peers[name].Received
	}
	return node.Measurements{Own: p.own, Writing: p.disk.elapsed(now), Peers: peers, Reports: maps.Clone(p.reports)}
}

// sendPing does not wait for replies, because the late ones matter most.
func (p *Prober) sendPing(nc *nats.Conn, c channel, padding int) {
	now := time.Now()
	p.mu.Lock()
	for _, other := range p.peers {
		other.trips[c].start(now)
	}
	p.mu.Unlock()
	publish(nc, subjectPing, ping{From: p.o.Name, Run: p.started.UnixNano(), Sent: now.Sub(p.started), Channel: c, Padding: strings.Repeat(".", padding)})
}

func (p *Prober) handlePing(nc *nats.Conn, msg *nats.Msg) {
	reply := pong{From: p.o.Name}
	if json.Unmarshal(msg.Data, &reply.Ping) != nil || reply.Ping.From == p.o.Name {
		return
	}
	p.mu.Lock()
	now := time.Now()
	var trips []time.Duration
	for name, other := range p.peers {
		trip := other.plainTrip(now)
		if p.isLoaded {
			trip = max(trip, other.trips[channelPadded].read(now))
		}
		if name != reply.Ping.From {
			trips = append(trips, trip)
		}
	}
	reply.Sample, reply.Link = p.own, node.TypicalLink(trips)
	if p.report != nil && reply.Ping.Channel != channelPadded {
		reply.Reports = p.reports.Reply(p.report, reply.Ping.From, now)
	}
	p.mu.Unlock()
	publish(nc, subjectPing+"."+reply.Ping.From, reply)
}

func (p *Prober) handlePong(msg *nats.Msg) {
	var reply pong
	if json.Unmarshal(msg.Data, &reply) != nil || reply.Ping.Run != p.started.UnixNano() || reply.Ping.Channel >= channelCount {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	other, sent := p.peers[reply.From], p.started.Add(reply.Ping.Sent)
	if other == nil {
		other = new(peer)
		p.peers[reply.From] = other
	}
	other.repliedAt, other.trips[reply.Ping.Channel] = time.Now(), stopwatch{last: time.Since(sent)}
	if reply.Ping.Sent >= other.latest.Ping.Sent {
		other.latest, other.latest.Ping.Padding = reply, ""
	}
	p.reports.Add(sent, reply.Reports)
	if r, isKnown := p.reports[reply.From]; isKnown {
		other.isOnStandby = r.State == wire.NodeStandby
	}
}

func publish(nc *nats.Conn, subject string, message any) {
	if body, err := json.Marshal(message); err == nil {
		_ = nc.Publish(subject, body) // a lost message counts as a delay
	}
}
