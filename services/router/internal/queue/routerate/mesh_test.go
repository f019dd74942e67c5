package routerate

import (
	"iter"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

const (
	testKey = "*/r"
	endless = 1 << 30 // a backlog that no test finishes
)

// mesh simulates an issuer and its requesters in fake time. Each node's clock has its own origin.
type mesh struct {
	t      *testing.T
	random *rand.Rand
	now    int64
	events clock.Timers[event]
	count  int // of the events so far

	limit protocol.RateLimit
	// delays returns the delay of each copy of a message that arrives.
	delays   func() []time.Duration
	messages int
	starts   []int64            // of the handlers
	byGroup  map[uint64][]int64 // the same starts
	writes   int                // of records

	records map[string][]byte // committed
	owners  []*owner          // all of them receive the demands, and the last one has the lease
	shards  []*shard
}

type event struct {
	at     int64
	number int
	run    func()
}

func (e event) Before(other event) bool {
	return e.at < other.at || e.at == other.at && e.number < other.number
}

// newMesh returns a mesh with a round trip of 20 ms.
func newMesh(t *testing.T, limit protocol.RateLimit) *mesh {
	t.Helper()
	m := &mesh{t: t, random: rand.New(rand.NewPCG(1, 2)), limit: limit, records: map[string][]byte{}, byGroup: map[uint64][]int64{}}
	m.setRoundTrip(20 * time.Millisecond)
	m.failOver(false)
	return m
}

func (m *mesh) setRoundTrip(d time.Duration) {
	m.delays = func() []time.Duration { return []time.Duration{d / 2} }
}

func (m *mesh) after(d time.Duration, run func()) {
	m.count++
	m.events.Add(event{m.now + int64(d), m.count, run})
}

func (m *mesh) send(deliver func()) {
	m.messages++
	for _, d := range m.delays() {
		m.after(d, deliver)
	}
}

// advance runs the mesh for d, and returns the number of handlers that have started meanwhile.
func (m *mesh) advance(d time.Duration) int {
	end, before := m.now+int64(d), len(m.starts)
	for len(m.events) > 0 && m.events[0].at <= end {
		e := m.events.RemoveFirst()
		m.now = e.at
		e.run()
	}
	m.now = end
	return len(m.starts) - before
}

func (m *mesh) wantBetween(what string, got, low, high int) {
	m.t.Helper()
	if got < low || got > high {
		m.t.Errorf("%s, %s: got %d, want %d to %d", m.limit, what, got, low, high)
	}
}

// checkLimit checks every period.
func (m *mesh) checkLimit() {
	m.t.Helper()
	count, period, _ := m.limit.Parse()
	for _, starts := range m.byGroup {
		for i := count; i < len(starts); i++ {
			if span := time.Duration(starts[i] - starts[i-count]); span < period {
				m.t.Fatalf("%s: got %d starts within %v at %v, want at least %v", m.limit, count+1, span, time.Duration(starts[i]), period)
			}
		}
	}
}

// setLimit changes the limit in one shard after the other.
func (m *mesh) setLimit(limit protocol.RateLimit) {
	m.limit = limit
	for i, s := range m.shards {
		m.after(time.Duration(i)*15*time.Millisecond, func() { s.handle(func() { s.runs[0].member.SetLimit(limit) }) })
	}
}

// node is the event loop of a shard. Its timers fire up to 1 ms late.
type node struct {
	mesh   *mesh
	clock  clock.Tick
	origin int64
	tick   func() (next int64)
	wakeAt int64
	isDead bool
}

func (m *mesh) newNode() node {
	return node{mesh: m, origin: m.random.Int64N(int64(time.Hour)) - m.now}
}

func (n *node) handle(f func()) {
	if n.isDead {
		return
	}
	n.clock.Now = n.origin + n.mesh.now
	f()
	next := n.tick()
	if next != n.wakeAt && next != clock.Never {
		n.mesh.after(time.Duration(next-n.clock.Now+n.mesh.random.Int64N(int64(time.Millisecond))), func() {
			if n.wakeAt == next {
				n.handle(func() {})
			}
		})
	}
	if n.wakeAt = next; next <= n.clock.Now {
		n.mesh.t.Fatalf("got the deadline %d at %d, want a later one", next, n.clock.Now)
	}
}

// owner is one owner of the issuing shard, and its Ledger.
type owner struct {
	node
	issuer Issuer
	epoch  uint64
}

func (o *owner) Epoch() uint64                          { return o.epoch }
func (o *owner) WorkerEpoch() uint64                    { return o.epoch }
func (o *owner) AllMetadata() iter.Seq2[string, []byte] { return maps.All(o.mesh.records) }
func (o *owner) HoldsLease() bool                       { return o == o.mesh.owner() }

const commitTime = 5 * time.Millisecond

func (o *owner) PutMetadata(key string, value []byte, tag any) error {
	if len(value) > ledger.MaxMetadataSize {
		o.mesh.t.Errorf("got a record of %d bytes, want at most %d", len(value), ledger.MaxMetadataSize)
	}
	o.mesh.writes++
	o.mesh.after(commitTime, func() {
		if !o.HoldsLease() {
			return
		}
		if o.mesh.records[key] = value; value == nil {
			delete(o.mesh.records, key)
		}
		o.handle(tag.(broker.CommitNotifier).Committed)
	})
	return nil
}

func (m *mesh) owner() *owner { return m.owners[len(m.owners)-1] }

// failOver opens the issuing shard again. The previous owner keeps running until the next failover.
func (m *mesh) failOver(isClean bool) {
	if isClean {
		m.owner().handle(m.owner().issuer.Stop)
		m.advance(commitTime)
	}
	if n := len(m.owners); n > 1 {
		m.owners[n-2].isDead = true
	}
	o := &owner{node: m.newNode(), epoch: uint64(len(m.owners) + 1)}
	m.owners = append(m.owners, o)
	o.issuer = Issuer{Clock: &o.clock, Log: slog.New(slog.DiscardHandler), Ledger: o, Lease: o}
	o.issuer.Send = func(replyTo string, g Grant) {
		index, _ := strconv.Atoi(replyTo)
		s := m.shards[index]
		m.send(func() { s.handle(func() { s.requester.Handle(&g) }) })
	}
	o.tick = func() int64 {
		o.issuer.Tick()
		return o.issuer.NextDeadline()
	}
	o.handle(o.issuer.Open)
}

type shard struct {
	node
	requester   Requester
	runs, round []*run
}

func (m *mesh) addShard() *shard {
	s, replyTo := &shard{node: m.newNode()}, strconv.Itoa(len(m.shards))
	s.tick = s.dispatch
	s.requester = Requester{Clock: &s.clock, Send: func(d Demand) {
		if !d.IsValid() {
			m.t.Fatalf("got the demand %+v, want a valid one", d)
		}
		m.send(func() {
			for _, o := range m.owners {
				o.handle(func() { o.issuer.Handle(&d, replyTo) })
			}
		})
	}}
	m.shards = append(m.shards, s)
	return s
}

func (s *shard) dispatch() int64 {
	for more := true; more; more = s.requester.Flush() {
		s.requester.Tick()
		for len(s.round) > 0 {
			r := s.round[0]
			s.round = s.round[1:]
			if r.HasWork(r.group) && r.member.Admit(r.group) && r.HasFreeWorker() {
				r.deliver()
				r.Schedule(r.group)
			}
		}
	}
	return s.requester.NextDeadline()
}

// run is the Queue of one execution.
type run struct {
	shard            *shard
	member           *Member
	group            uint64 // of all its messages
	backlog, started int
	isPaused, isBusy bool
	handlerTime      time.Duration // unless it is 0, the run has one handler
	declines         int           // of the next deliveries
}

func (s *shard) addRun(backlog int) *run { return s.addGroup(0, backlog) }

func (s *shard) addGroup(group uint64, backlog int) *run {
	r := &run{shard: s, group: group, backlog: backlog}
	s.runs = append(s.runs, r)
	r.change(func() { r.member = s.requester.Join(testKey, s.mesh.limit, r) })
	return r
}

func (r *run) change(f func()) {
	r.shard.handle(func() {
		f()
		r.Schedule(r.group)
	})
}

func (r *run) HasWork(uint64) bool { return r.backlog > 0 && !r.isPaused }
func (r *run) HasFreeWorker() bool { return !r.isBusy }
func (r *run) Backlog(uint64) int  { return r.backlog }
func (r *run) IsScheduled() bool   { return slices.Contains(r.shard.round, r) }

func (r *run) Schedule(uint64) {
	if r.backlog > 0 && !r.IsScheduled() {
		r.shard.round = append(r.shard.round, r)
	}
}

func (r *run) deliver() {
	m, now := r.shard.mesh, r.shard.clock.Now
	r.member.Spend(r.group)
	if r.declines > 0 {
		r.declines--
		m.after(100*time.Millisecond, func() { r.change(func() { r.member.Refund(r.group, now) }) })
		return
	}
	r.backlog--
	r.started++
	m.starts, m.byGroup[r.group] = append(m.starts, m.now), append(m.byGroup[r.group], m.now)
	if r.isBusy = r.handlerTime > 0; r.isBusy {
		m.after(r.handlerTime, func() { r.change(func() { r.isBusy = false }) })
	}
}
