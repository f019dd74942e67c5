package concurrency

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

const (
	testKey     = "groups/r"
	millisecond = int64(time.Millisecond)
	second      = int64(time.Second)
)

// mesh is a model of one limit, with an issuer, shards and handlers. A component ticks only after an event or at its own
// deadline. Replaced owners stay connected without their lease.
type mesh struct {
	t      *testing.T
	random *rand.Rand
	clock  clock.Tick
	events clock.Timers[event]
	serial uint64 // orders the events of one time, and the owners
	limit  int

	latency     int64
	faultRate   float64 // of each of loss, delay and duplication
	handlerTime func() int64
	messages    int

	issuers []*issuerOwner   // the last is the current one
	shards  [][]*holderOwner // likewise for each shard
	runs    []*run
	running map[uint64]int // by group
	peak    int
}

type event struct {
	at     int64
	serial uint64
	run    func()
}

func (e event) Before(other event) bool {
	return e.at < other.at || e.at == other.at && e.serial < other.serial
}

type lease struct{ isLost bool }

func (l *lease) HoldsLease() bool { return !l.isLost }

type issuerOwner struct {
	Issuer
	lease
}

type holderOwner struct {
	Holder
	lease

	hasCounted bool
	round      []*testQueue
}

// run is the part of an execution that survives a failover.
type run struct {
	shard    int
	backlog  []int // by group
	handlers []*handler
	starts   int
	queue    *testQueue // nil until the shard's owner has counted the handlers
}

type handler struct{ group uint64 }

// testQueue delivers whenever it has a permit, unless it is paused.
type testQueue struct {
	*run

	owner             *holderOwner
	member            *Member
	inRound, isPaused bool
}

func (q *testQueue) Backlog(group uint64) int { return q.backlog[group] }
func (q *testQueue) IsScheduled() bool        { return q.inRound }
func (q *testQueue) OnTurn(uint64)            { q.Schedule() }
func (*testQueue) KeepsTurn(uint64) bool      { return false }

func (q *testQueue) Schedule() {
	if !q.inRound {
		q.inRound, q.owner.round = true, append(q.owner.round, q)
	}
}

func newMesh(t *testing.T, seed uint64, shards, limit int) *mesh {
	t.Helper()
	m := &mesh{
		t: t, random: rand.New(rand.NewPCG(seed, 0)), clock: clock.Tick{Now: int64(time.Hour)}, limit: limit, latency: millisecond,
		shards: make([][]*holderOwner, shards), running: map[uint64]int{}, handlerTime: func() int64 { return 10 * millisecond },
	}
	m.failOverIssuer()
	for shard := range shards {
		m.failOverShard(shard, 0)
	}
	m.advance(millisecond)
	return m
}

func (m *mesh) after(d int64, f func()) {
	m.serial++
	m.events.Add(event{m.clock.Now + d, m.serial, f})
}

func (m *mesh) transmit(deliver func()) {
	m.messages++
	isFaulty := func() bool { return m.random.Float64() < m.faultRate }
	if isFaulty() {
		m.after(m.random.Int64N(8*second), deliver)
	}
	switch isLost, isLate := isFaulty(), isFaulty(); {
	case isLost:
	case isLate:
		m.after(m.random.Int64N(1<<m.random.IntN(33))+m.latency, deliver)
	default:
		m.after(m.latency, deliver)
	}
}

func (m *mesh) issuer() *issuerOwner { return m.issuers[len(m.issuers)-1] }

func (m *mesh) holder(shard int) *holderOwner { return m.shards[shard][len(m.shards[shard])-1] }

func (m *mesh) failOverIssuer() {
	m.serial++
	o := new(issuerOwner)
	o.Issuer = Issuer{Clock: &m.clock, Lease: &o.lease, Epoch: m.serial, Shards: len(m.shards), Send: func(shard int, g Grant) {
		m.transmit(func() {
			for _, h := range m.shards[shard] {
				h.Handle(&g)
				m.tick(h)
			}
		})
	}}
	if len(m.issuers) > 0 {
		m.issuers = []*issuerOwner{m.issuer()}
		m.issuer().isLost = true
	}
	m.issuers = append(m.issuers, o)
}

// failOverShard replaces the owner of a shard. The new one finds the handlers that still run after recoveryTime.
func (m *mesh) failOverShard(shard int, recoveryTime int64) {
	m.serial++
	o := new(holderOwner)
	o.Holder = Holder{Clock: &m.clock, Lease: &o.lease, Epoch: m.serial, Shard: shard, HasCounted: func(string) bool { return o.hasCounted }}
	o.Send = func(r Report) {
		m.transmit(func() {
			for _, is := range m.issuers {
				is.Handle(&r)
				is.Tick()
			}
		})
	}
	if len(m.shards[shard]) > 0 {
		m.shards[shard] = []*holderOwner{m.holder(shard)}
		m.holder(shard).isLost = true
	}
	m.shards[shard] = append(m.shards[shard], o)
	for _, r := range m.runs {
		if r.shard == shard {
			r.queue = nil
		}
	}
	m.after(recoveryTime, func() {
		for _, r := range m.runs {
			if r.shard == shard && !o.isLost {
				m.open(r)
			}
		}
		o.hasCounted = true
		m.tick(o)
	})
}

func (m *mesh) open(r *run) {
	r.queue = &testQueue{run: r, owner: m.holder(r.shard)}
	r.queue.member = r.queue.owner.Join(testKey, m.limit, r.queue)
	for _, h := range r.handlers {
		r.queue.member.Begin(h.group)
	}
	r.queue.Schedule()
}

// addRun adds a run with the given number of messages in each group, starting with group 0.
func (m *mesh) addRun(shard int, backlog ...int) *run {
	r := &run{shard: shard, backlog: backlog}
	m.runs = append(m.runs, r)
	if o := m.holder(shard); o.hasCounted {
		m.open(r)
		m.tick(o)
	}
	return r
}

func (m *mesh) tick(o *holderOwner) {
	for hasMore := true; hasMore; {
		o.Tick()
		for len(o.round) > 0 && !o.isLost {
			q := o.round[0]
			o.round, q.inRound = o.round[1:], false
			q.member.Review()
			for group, n := range q.backlog {
				if n > 0 && !q.isPaused && q.member.Admit(uint64(group)) {
					m.start(q, uint64(group))
				}
			}
		}
		hasMore = o.Flush()
	}
}

func (m *mesh) start(q *testQueue, group uint64) {
	r, h := q.run, &handler{group}
	q.member.Begin(group)
	q.Schedule()
	r.backlog[group]--
	r.handlers, r.starts = append(r.handlers, h), r.starts+1
	m.running[group]++
	if m.peak = max(m.peak, m.running[group]); m.running[group] > m.limit {
		m.t.Fatalf("got %d handlers of group %d, want at most %d", m.running[group], group, m.limit)
	}
	m.after(m.handlerTime(), func() {
		m.running[group]--
		r.handlers = slices.DeleteFunc(r.handlers, func(other *handler) bool { return other == h })
		if r.queue != nil {
			r.queue.member.End(group)
			r.queue.Schedule()
			m.tick(r.queue.owner)
		}
	})
}

func (m *mesh) advance(d int64) {
	for end := m.clock.Now + d; m.clock.Now < end; {
		for len(m.events) > 0 && m.events[0].at <= m.clock.Now {
			m.events.RemoveFirst().run()
		}
		next := end
		for _, is := range m.issuers {
			is.Tick()
			next = min(next, is.NextDeadline())
		}
		for _, owners := range m.shards {
			for _, o := range owners {
				if o.NextDeadline() <= m.clock.Now {
					m.tick(o)
				}
				next = min(next, o.NextDeadline())
			}
		}
		if len(m.events) > 0 {
			next = min(next, m.events[0].at)
		}
		m.clock.Now = next
	}
}

// unfinished returns the number of messages that wait or run.
func (m *mesh) unfinished() (n int) {
	for _, r := range m.runs {
		n += len(r.handlers)
		for _, waiting := range r.backlog {
			n += waiting
		}
	}
	return n
}

func (m *mesh) wantBetween(what string, got, low, high int) {
	m.t.Helper()
	if got < low || got > high {
		m.t.Errorf("%s: got %d, want %d to %d", what, got, low, high)
	}
}
