package node

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
)

// This file models hosts, links and the prober. simulation_test.go injects faults and checks the properties.

// ailment is what is wrong with a simulated host.
type ailment string

const (
	sound       ailment = ""
	crashed     ailment = "crashed"
	stopping    ailment = "stopping" // a planned stop, after which the host is down
	frozen      ailment = "frozen"
	failingDisk ailment = "failing disk"
	fullDisk    ailment = "full disk"
	slowDisk    ailment = "slow disk"
	slowCPU     ailment = "slow CPU"
	slowLink    ailment = "slow link"
	lossyLink   ailment = "lossy link"
	brokenTo    ailment = "broken link"     // to the next host
	loadedDisk  ailment = "slow under load" // the load test on standby does not reveal it
)

const (
	messageLoss = 0.05 // on healthy links
	spikeRate   = 0.02 // the share of healthy measurements that exceed their floor
)

// host is a simulated node. Its process is nil while it is down or restarting.
type host struct {
	name    string
	ailment ailment
	since   time.Time // of the ailment
	note    Note      // with which the next process starts
	process *process
	// failedAt is when the host last left service without a decision of its own.
	failedAt            time.Time
	departures, returns int
}

// process is one run of a prober and its State.
type process struct {
	state            State
	startedAt, began time.Time
	decision         Decision
	report           *Report
	own              Sample
	peers            map[string]*pinged
	reports          Directory
}

// pinged holds a peer's last reply, and when the unanswered plain and padded pings were sent.
type pinged struct {
	Peer
	waiting [2]time.Time
}

func (h *host) isOnStandby() bool { return h.note.Kind != "" }
func (h *host) isInService() bool { return h.process != nil && !h.isOnStandby() && h.ailment != frozen }

type event struct {
	at  time.Time
	run func()
}

// cluster is a discrete-event simulation.
type cluster struct {
	t       *testing.T
	random  *rand.Rand
	now     time.Time
	events  []event // by time
	hosts   []*host
	groups  [][]string
	log     []string
	isQuiet bool // healthy links lose nothing, and healthy measurements have no spikes
	// onLeave is called before a host leaves by its own decision.
	onLeave func(*host, Note)
}

func newCluster(t *testing.T, seed uint64, groups [][]string) *cluster {
	t.Helper()
	c := &cluster{t: t, random: rand.New(rand.NewPCG(seed, 0)), now: epoch, groups: groups, onLeave: func(*host, Note) {}}
	for _, name := range groups[0] {
		c.hosts = append(c.hosts, &host{name: name})
	}
	for _, h := range c.hosts {
		c.restart(h)
	}
	return c
}

func (c *cluster) logf(format string, args ...any) {
	c.log = append(c.log, fmt.Sprintf("%7.1f s: ", c.now.Sub(epoch).Seconds())+fmt.Sprintf(format, args...))
}

func (c *cluster) fatalf(format string, args ...any) {
	c.t.Helper()
	c.logf(format, args...)
	c.t.Fatal("\n" + strings.Join(c.log[max(len(c.log)-25, 0):], "\n"))
}

func (c *cluster) after(d time.Duration, run func()) {
	at := c.now.Add(d)
	i, _ := slices.BinarySearchFunc(c.events, at, func(e event, at time.Time) int { return cmp.Or(e.at.Compare(at), -1) })
	c.events = slices.Insert(c.events, i, event{at, run})
}

func (c *cluster) run(d time.Duration) {
	end := c.now.Add(d)
	for len(c.events) > 0 && !c.events[0].at.After(end) {
		e := c.events[0]
		c.events, c.now = c.events[1:], e.at
		e.run()
	}
	c.now = end
}

func (c *cluster) between(low, high time.Duration) time.Duration {
	return low + time.Duration(c.random.Int64N(int64(high-low)))
}

// noisy returns about d, and now and then a spike of up to ten times floor.
func (c *cluster) noisy(d, floor time.Duration) time.Duration {
	if c.random.Float64() < spikeRate && !c.isQuiet {
		return c.between(floor, 10*floor)
	}
	return c.between(d/2, 2*d)
}

// afflict changes the ailment of a host.
func (c *cluster) afflict(h *host, a ailment) {
	c.logf("%s: %s", h.name, cmp.Or(a, "repaired"))
	if h.isInService() && (a == crashed || a == frozen || a == stopping) {
		h.failedAt = c.now
	}
	if h.ailment, h.since = a, c.now; a == crashed {
		h.process = nil
	}
	if h.process == nil {
		c.restart(h)
	}
}

// restart ends the process of a host, and starts the next one unless the host is down.
func (c *cluster) restart(h *host) {
	h.process = nil
	c.after(c.between(100*ms, 2*time.Second), func() {
		if h.process != nil || h.ailment == crashed || h.ailment == stopping {
			return
		}
		p := &process{state: InService(h.name, h.name, h.note.Backoff), startedAt: c.now, peers: map[string]*pinged{}, reports: Directory{}}
		if h.process = p; h.isOnStandby() {
			p.state = OnStandby(h.name, h.name, h.note, c.now)
		}
		c.beginRound(h, p)
	})
}

func (c *cluster) isBroken(a, b *host) bool {
	isNext := func(a, b *host) bool {
		return a.ailment == brokenTo && c.hosts[(slices.Index(c.hosts, a)+1)%len(c.hosts)] == b
	}
	return isNext(a, b) || isNext(b, a)
}

// send delivers a message of the given size, unless it is lost.
func (c *cluster) send(from, to *host, size int, deliver func()) {
	delay, loss := c.noisy(ms, linkFloor), messageLoss
	if c.isQuiet {
		loss = 0
	}
	switch {
	case c.isBroken(from, to):
		return
	case from.ailment == slowLink || to.ailment == slowLink: // 1 Mbit/s, which the traffic of two nodes in service congests
		if delay += time.Duration(size) * 8 * time.Microsecond; from.isInService() && to.isInService() {
			delay += c.between(200*ms, 1500*ms)
		}
	case from.ailment == lossyLink || to.ailment == lossyLink: // TCP resends a quarter of the packets, and NATS reconnects
		loss, delay = 0.25, delay+time.Duration(size)*20*time.Microsecond
		for timeout := 200 * ms; c.random.IntN(4) == 0 && timeout < time.Minute; timeout *= 2 {
			delay += timeout
		}
		if from.isInService() && to.isInService() {
			delay += c.between(200*ms, 800*ms)
		}
	}
	if c.random.Float64() >= loss {
		c.after(delay, deliver)
	}
}

func (c *cluster) beginRound(h *host, p *process) {
	p.began = c.now
	for _, other := range c.hosts {
		if other != h && h.ailment != frozen {
			c.ping(h, other, 0)
			if h.isInService() && other.isInService() { // on the Raft channel
				c.ping(h, other, 0)
			}
			if p.decision.Load > 0 {
				c.ping(h, other, p.decision.Load)
			}
		}
	}
	c.after(c.between(Round*9/10, Round*11/10), func() {
		switch {
		case h.process != p:
		case h.ailment == frozen:
			c.beginRound(h, p)
		default:
			c.endRound(h, p)
		}
	})
}

func (c *cluster) ping(from, to *host, padding int) {
	p, sentAt, kind := from.process, c.now, min(padding, 1)
	if peer := p.peers[to.name]; peer != nil && peer.waiting[kind].IsZero() {
		peer.waiting[kind] = sentAt
	}
	c.send(from, to, padding, func() {
		responder := to.process
		if responder == nil || to.ailment == frozen {
			return
		}
		var reports []Relayed
		if responder.report != nil && padding == 0 {
			reports = responder.reports.Reply(responder.report, from.name, c.now)
		}
		var trips []time.Duration
		for name, peer := range responder.peers {
			if name != from.name {
				trips = append(trips, peer.Plain)
			}
		}
		sample, otherLinks := responder.own, TypicalLink(trips)
		c.send(to, from, padding, func() {
			if from.ailment == frozen {
				return
			}
			peer := cmp.Or(p.peers[to.name], new(pinged))
			p.peers[to.name], peer.Sample, peer.OtherLinks, peer.RepliedAt, peer.waiting[kind] = peer, sample, otherLinks, c.now, time.Time{}
			*[]*time.Duration{&peer.Plain, &peer.Padded}[kind] = c.now.Sub(sentAt)
			p.reports.Add(sentAt, reports)
		})
	})
}

func (c *cluster) measure(h *host, p *process) Measurements {
	p.own.Disk, p.own.CPU, p.own.Cores = c.noisy(2*ms, diskFloor), c.noisy(ms, cpuFloor), 0.1
	capacity := 1.0
	switch {
	case h.ailment == slowDisk, h.ailment == loadedDisk && h.isInService():
		p.own.Disk = c.between(time.Second, 3*time.Second)
	case h.ailment == slowCPU:
		if capacity, p.own.Cores = 0.03, 0.03; h.isInService() {
			p.own.CPU = c.between(50*ms, 200*ms)
		}
	}
	if p.decision.Load > 0 {
		p.own.Capacity = capacity
	}
	maps.DeleteFunc(p.peers, func(_ string, peer *pinged) bool { return c.now.Sub(peer.RepliedAt) > PeerLifetime })
	m := Measurements{Began: p.began, Own: p.own, Peers: map[string]Peer{}, Reports: p.reports}
	for name, peer := range p.peers {
		read := peer.Peer
		read.AwaitsPadded = !peer.waiting[1].IsZero()
		for kind, trip := range []*time.Duration{&read.Plain, &read.Padded} {
			if !peer.waiting[kind].IsZero() {
				*trip = max(*trip, c.now.Sub(peer.waiting[kind]))
			}
		}
		m.Peers[name] = read
	}
	return m
}

func (c *cluster) condition(h *host, p *process) Condition {
	condition := Condition{State: wire.NodeOnline}
	for _, other := range c.hosts {
		// NATS keeps closing a congested route.
		isCongested := (h.ailment == slowLink || other.ailment == slowLink) && c.random.IntN(4) == 0
		if other.process != nil && other.ailment != frozen && !c.isBroken(h, other) && !isCongested {
			condition.Connected = append(condition.Connected, other.name)
		}
	}
	switch h.ailment { // the others affect only measurements
	case failingDisk:
		condition.Failure = &wire.NodeFault{Kind: wire.FaultDisk, Detail: string(failingDisk)}
	case fullDisk:
		if !h.isOnStandby() || h.note.Kind == wire.FaultSpace {
			condition.Fault = &wire.NodeFault{Kind: wire.FaultSpace, Detail: string(fullDisk)}
		}
	}
	switch {
	case h.isOnStandby():
		condition.State = wire.NodeStandby
		return condition
	case h.ailment == stopping:
		condition.State = wire.NodeStopping
	case c.now.Sub(p.startedAt) < 3*time.Second:
		condition.State = wire.NodeStarting
	}
	condition.Replication.Groups = c.groupsOf(h)
	return condition
}

func (c *cluster) groupsOf(h *host) [][]string {
	return slices.DeleteFunc(slices.Clone(c.groups), func(group []string) bool { return !slices.Contains(group, h.name) })
}

func (c *cluster) endRound(h *host, p *process) {
	if h.ailment == stopping && c.now.Sub(h.since) > 2*time.Second {
		h.process = nil
		return
	}
	p.state, p.decision = Step(p.state, &Observation{c.measure(h, p), c.condition(h, p)}, c.now)
	switch p.decision.Action {
	case Remain:
		p.report = new(p.decision.Report)
		c.beginRound(h, p)
	case Leave:
		c.logf("%s leaves: %s", h.name, p.decision.Note.Detail)
		if h.ailment == failingDisk || h.ailment == stopping {
			h.failedAt = c.now
		} else {
			c.onLeave(h, p.decision.Note)
		}
		h.note, h.departures = p.decision.Note, h.departures+1
		c.restart(h)
	case Return:
		c.logf("%s returns", h.name)
		h.note, h.returns = Note{Backoff: h.note.Backoff}, h.returns+1
		c.restart(h)
	}
}
