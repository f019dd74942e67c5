package speed

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	// subjectPing carries a ping to every Monitor. Each replies on subjectPing.<name of the sender>.
	subjectPing = clientwire.Prefix + "cluster.node.speed"
	// loadPadding is the size of a ping and its reply in a load test. They take half a second at 1 Mbit/s.
	loadPadding = 32 << 10
	// maxSilence is how long a peer is evaluated after its last reply. It is shorter than slowRounds, so that a node that
	// hangs once is not slow.
	maxSilence = 4 * time.Second
	// HangTimeout is how long a write may be in progress before the disk counts as hung.
	HangTimeout = 5 * time.Second
)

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
	Run     int64         `json:"run"`     // identifies the Monitor, so that it ignores the replies to an earlier one
	Sent    time.Duration `json:"sent_ns"` // since the start of the Monitor
	Channel channel       `json:"channel"`
	Padding string        `json:"padding,omitempty"`
}

type pong struct {
	Ping   ping   `json:"ping"`
	From   string `json:"from"`
	Sample sample `json:"sample"`
	Vote   vote   `json:"vote"`
	// Suspect names a node that may be slow. All other nodes then run a load test.
	Suspect string `json:"suspect,omitempty"`
	// Seconds names a suspect of another node that is also slow to reply to the sender, and to which the sender promises to
	// stay. The busiest link of a slow node can be too congested for measurements and votes, so that node relays the promise.
	Seconds string `json:"seconds,omitempty"`
	// Link is the sender's longest round trip time to a third node.
	Link time.Duration `json:"link_ns"`
}

// Node is the local NATS server.
type Node interface {
	// ReceivedBytes returns the number of bytes received from each connected node.
	ReceivedBytes() map[string]int64
	// CanReplace returns the size of the cluster, and whether this node could be part of a quorum without peer.
	CanReplace(peer string) (members int, ok bool)
	// IsStopping reports whether a planned shutdown has begun.
	IsStopping() bool
}

// Options configures a Monitor.
type Options struct {
	Name string
	Node Node
	// Conn is in the mesh's account, and System in the system account. A node on standby has no System. It neither
	// votes nor is evaluated.
	Conn, System *nats.Conn
	// File is overwritten once per round to measure the disk, and is also flushed if IsSynced is set.
	File     string
	IsSynced bool
	Logger   *slog.Logger
}

// Monitor measures a node and evaluates its peers. It is safe for concurrent use.
type Monitor struct {
	o       Options
	started time.Time
	spunAt  time.Time // when own.Capacity was measured; used only by the goroutine that runs the rounds

	mu             sync.Mutex
	own            sample
	disk           stopwatch
	cores, written rate
	peers          map[string]*peer
	suspect        string
	seconded       string // see pong.Seconds
	secondedAt     time.Time
	isLoaded       bool      // the last round included a load test
	congestedAt    time.Time // when a peer last reported a slow link to a third node
	ballot         ballot
}

// peer is the state of another node that has replied recently.
type peer struct {
	latest    pong
	repliedAt time.Time
	trips     [channelCount]stopwatch
	received  rate
	detector  detector
	vote      vote // of this node about the peer
}

// roundTrip returns the longest round trip time to the peer.
func (p *peer) roundTrip(now time.Time, isLoaded bool) time.Duration {
	longest := max(p.trips[channelMessages].read(now), p.trips[channelRaft].read(now))
	if isLoaded {
		return max(longest, p.trips[channelPadded].read(now))
	}
	return longest
}

// NewMonitor returns a Monitor that is subscribed until its connections are closed.
func NewMonitor(o Options) (*Monitor, error) {
	m := &Monitor{o: o, started: time.Now(), peers: map[string]*peer{}}
	_, err := o.Conn.Subscribe(subjectPing+"."+o.Name, m.handlePong)
	if err != nil || o.System == nil {
		return m, err
	}
	_, err = o.System.Subscribe(subjectPing+"."+o.Name, m.handlePong)
	for _, nc := range []*nats.Conn{o.Conn, o.System} {
		_, errPing := nc.Subscribe(subjectPing, func(msg *nats.Msg) { m.handlePing(nc, msg) })
		err = errors.Join(err, errPing)
	}
	return m, err
}

// Run measures and votes until ctx ends. It calls leave if this node must go on standby or, if it is stopping, must not
// wait for its disk.
func (m *Monitor) Run(ctx context.Context, leave func(*wire.NodeFault)) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	tasks.Go(func() { m.measureDisk(ctx) })
	for ctx.Err() == nil {
		m.runRound(ctx, m.hasSuspect())
		m.mu.Lock()
		isDiskSlow := m.own.Disk > diskFloor
		m.mu.Unlock()
		if fault := m.departure(time.Now(), m.o.Node.IsStopping()); fault != nil && ctx.Err() == nil {
			leave(fault)
			return
		}
		if isDiskSlow {
			_ = m.o.Conn.Publish(mesh.SubjectSlowDisk, nil) // repeated in the next round
		}
	}
}

// departure returns the fault for which this node must leave now, or nil. A node with a hung disk needs no promises,
// because it is already missing from every quorum, and neither does a node that is stopping.
func (m *Monitor) departure(now time.Time, isStopping bool) *wire.NodeFault {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.disk.elapsed(now) >= HangTimeout && (isStopping || m.hasFasterPeer(now)) {
		return &wire.NodeFault{Kind: wire.FaultDisk, Detail: "its disk has not completed a write for " + HangTimeout.String()}
	}
	if reason, isSpare := m.ballot.count(now); reason != "" && (isStopping || isSpare) {
		return &wire.NodeFault{Kind: wire.FaultSlow, Detail: reason}
	}
	return nil
}

// hasFasterPeer reports whether a peer has just reported a much faster disk. It requires m.mu.
func (m *Monitor) hasFasterPeer(now time.Time) bool {
	for _, p := range m.peers {
		if now.Sub(p.repliedAt) < 2*roundInterval && (comparison{own: p.latest.Sample, peer: m.own}).hasSlowDisk() {
			return true
		}
	}
	return false
}

// IsDiskHung reports whether a write has been in progress for HangTimeout.
func (m *Monitor) IsDiskHung() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.disk.elapsed(time.Now()) >= HangTimeout
}

// Fault returns a fault if all responding nodes find this one slow, and otherwise nil.
func (m *Monitor) Fault() *wire.NodeFault {
	m.mu.Lock()
	defer m.mu.Unlock()
	if reason, _ := m.ballot.count(time.Now()); reason != "" {
		return &wire.NodeFault{Kind: wire.FaultSlow, Detail: reason}
	}
	return nil
}

// IsCongestedElsewhere reports whether a link between two other nodes has just been much slower than this node's.
func (m *Monitor) IsCongestedElsewhere() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Since(m.congestedAt) < maxSilence
}

// Withdraw reports whether this node may go on standby, which it may not while a slow peer relies on it. After a
// result of true, the node must leave.
func (m *Monitor) Withdraw() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.ballot.withdraw(time.Now())
}

func (m *Monitor) measureDisk(ctx context.Context) {
	for mesh.Sleep(ctx, roundInterval) {
		_ = m.timeWrite(1) // the server reports the errors of its own writes
	}
}

func (m *Monitor) timeWrite(size int) error {
	m.mu.Lock()
	m.disk.start(time.Now())
	m.mu.Unlock()
	err := WriteProbe(m.o.File, size, m.o.IsSynced)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.disk = stopwatch{last: time.Since(m.disk.since)}
	return err
}

// hasSuspect reports whether any node suspects one of this node's peers.
func (m *Monitor) hasSuspect() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.peers {
		if time.Since(p.repliedAt) < maxSilence && m.peers[p.latest.Suspect] != nil {
			return true
		}
	}
	return m.suspect != ""
}

func (m *Monitor) runRound(ctx context.Context, isLoaded bool) {
	remaining := roundInterval
	if isLoaded && time.Since(m.spunAt) >= spinInterval {
		m.updateCapacity()
		remaining -= spinTime
	}
	m.sendPing(m.o.Conn, channelMessages, 0)
	m.sendPing(m.o.System, channelRaft, 0)
	if isLoaded {
		m.sendPing(m.o.Conn, channelPadded, loadPadding)
	}
	m.updateSample(measureScheduling(ctx, remaining))
	m.secondSuspicion(time.Now())
	for name, reason := range m.evaluatePeers(time.Now(), isLoaded) {
		v := vote{Reason: reason}
		if members, ok := m.o.Node.CanReplace(name); ok {
			v.Members = members
		}
		m.mu.Lock()
		if p := m.peers[name]; p != nil { // otherwise the peer has just restarted
			if p.vote.Reason == "" {
				m.o.Logger.Warn("another node is slow", "node", name, "reason", reason)
			}
			p.vote = v
		}
		m.mu.Unlock()
	}
}

// secondSuspicion makes the promise of pong.Seconds, if this node can.
func (m *Monitor) secondSuspicion(now time.Time) {
	name := m.sharedSuspect(now)
	if name == "" {
		return
	}
	members, ok := m.o.Node.CanReplace(name)
	m.mu.Lock()
	defer m.mu.Unlock()
	if ok && m.ballot.cast(now, name, vote{Members: members}).Members > 0 {
		m.seconded, m.secondedAt = name, now
	}
}

// sharedSuspect returns a peer's suspect that replies to this node much later than that peer does, or not at all.
func (m *Monitor) sharedSuspect(now time.Time) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.peers {
		name, reference := p.latest.Suspect, p.roundTrip(now, false)
		if name == "" || name == m.o.Name || reference >= maxSilence {
			continue
		}
		if suspect := m.peers[name]; suspect == nil || isExcessive(suspect.roundTrip(now, m.isLoaded), linkFloor, reference) {
			return name
		}
	}
	return ""
}

// voteFor returns the vote for a reply to a peer, and requires m.mu.
func (m *Monitor) voteFor(now time.Time, name string) vote {
	v, seconds := m.ballot.cast(now, name, m.peers[name].vote), 0
	for _, p := range m.peers {
		if p.latest.Seconds == name && now.Sub(p.repliedAt) < maxSilence {
			seconds++
		}
	}
	v.IsSeconded = seconds > 0 && seconds+2 == v.Members
	return v
}

func (m *Monitor) updateCapacity() {
	capacity := measureCapacity()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.own.Capacity, m.spunAt = capacity, time.Now()
}

func (m *Monitor) updateSample(scheduling time.Duration) {
	received := m.o.Node.ReceivedBytes()
	cpu, written := processUsage()
	now := time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.own.Disk, m.own.CPU = m.disk.read(now), scheduling
	m.own.Cores, m.own.Written = m.cores.update(now, cpu.Seconds()), m.written.update(now, written)
	m.own.Received = 0
	for name, p := range m.peers {
		m.own.Received += p.received.update(now, float64(received[name]))
	}
}

// evaluatePeers ends a round, and returns the findings about the slow peers by name.
func (m *Monitor) evaluatePeers(now time.Time, isLoaded bool) map[string]string {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.peers, func(_ string, p *peer) bool { return now.Sub(p.repliedAt) > windowRounds*roundInterval })
	findings := map[string]string{}
	m.suspect, m.isLoaded = "", isLoaded
	for name, p := range m.peers {
		if now.Sub(p.repliedAt) < maxSilence { // the history survives the reconnect of a congested route
			if m.compare(now, p, false).isSuspect() {
				m.suspect = name
			}
			p.detector.observe(m.compare(now, p, isLoaded))
		}
		if reason := p.detector.finding(); reason != "" {
			findings[name] = reason
		} else {
			p.vote = vote{}
		}
	}
	return findings
}

// compare requires m.mu.
func (m *Monitor) compare(now time.Time, p *peer, isLoaded bool) comparison {
	return comparison{
		own: m.own, peer: p.latest.Sample, fromPeer: p.received.perSecond, isLoaded: isLoaded,
		link: p.roundTrip(now, isLoaded), otherLinks: m.longestRoundTrip(now, p, isLoaded),
	}
}

// longestRoundTrip covers all peers except one, and requires m.mu.
func (m *Monitor) longestRoundTrip(now time.Time, except *peer, isLoaded bool) (longest time.Duration) {
	for _, p := range m.peers {
		if p != except {
			longest = max(longest, p.roundTrip(now, isLoaded))
		}
	}
	return longest
}

// sendPing does not wait for replies, because the late ones matter most.
func (m *Monitor) sendPing(nc *nats.Conn, c channel, padding int) {
	now := time.Now()
	m.mu.Lock()
	for _, p := range m.peers {
		p.trips[c].start(now)
	}
	m.mu.Unlock()
	publish(nc, subjectPing, ping{From: m.o.Name, Run: m.started.UnixNano(), Sent: now.Sub(m.started), Channel: c, Padding: strings.Repeat(".", padding)})
}

func (m *Monitor) handlePing(nc *nats.Conn, msg *nats.Msg) {
	reply := pong{From: m.o.Name}
	if json.Unmarshal(msg.Data, &reply.Ping) != nil || reply.Ping.From == m.o.Name {
		return
	}
	m.mu.Lock()
	if m.ballot.observeRun(reply.Ping.From, reply.Ping.Run) {
		delete(m.peers, reply.Ping.From) // its measurements describe a process that has ended
	}
	now, sender := time.Now(), m.peers[reply.Ping.From]
	reply.Sample, reply.Suspect, reply.Link = m.own, m.suspect, m.longestRoundTrip(now, sender, m.isLoaded)
	if sender != nil {
		reply.Vote = m.voteFor(now, reply.Ping.From)
	}
	if now.Sub(m.secondedAt) < maxSilence {
		reply.Seconds = m.seconded
	}
	m.mu.Unlock()
	publish(nc, subjectPing+"."+reply.Ping.From, reply)
}

func (m *Monitor) handlePong(msg *nats.Msg) {
	var reply pong
	if json.Unmarshal(msg.Data, &reply) != nil || reply.Ping.Run != m.started.UnixNano() || reply.Ping.Channel >= channelCount {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	p, sent := m.peers[reply.From], m.started.Add(reply.Ping.Sent)
	if p == nil {
		p = new(peer)
		m.peers[reply.From] = p
	}
	p.repliedAt, p.trips[reply.Ping.Channel] = time.Now(), stopwatch{last: time.Since(sent)}
	if reply.Ping.Sent >= p.latest.Ping.Sent {
		p.latest = reply
	}
	if isExcessive(reply.Link, linkFloor, time.Since(sent)) {
		m.congestedAt = time.Now()
	}
	m.ballot.receive(reply.From, reply.Vote, sent)
}

func publish(nc *nats.Conn, subject string, message any) {
	if body, err := json.Marshal(message); err == nil {
		_ = nc.Publish(subject, body) // a lost message counts as a delay
	}
}
