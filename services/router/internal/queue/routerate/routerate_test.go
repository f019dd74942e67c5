package routerate

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/routerate", map[string]any{"demand": Demand{}, "grant": Grant{}, "record": record{}})
}

func TestPermits_ReachTheRateInEqualTurns(t *testing.T) {
	for limit, periods := range map[protocol.RateLimit]int{"1/1m": 60, "100/1m": 5, "5/1s": 60, "100/1s": 10, "1000/1s": 3, "10000/1s": 2} {
		for _, spread := range [][]int{{1}, {1, 2, 9}} {
			m := newMesh(t, limit)
			var runs []*run
			for _, n := range spread {
				s := m.addShard()
				for range n {
					runs = append(runs, s.addRun(endless))
				}
			}
			m.advance(time.Second)
			for _, r := range runs {
				r.started = 0
			}
			count, period, _ := limit.Parse()
			total := m.advance(time.Duration(periods) * period)
			t.Logf("%s, %v: %d of %d starts, with %d messages", limit, spread, total, periods*count, m.messages)
			m.wantBetween("starts", total, periods*count*93/100, periods*count)
			for _, r := range runs {
				share := total / len(runs)
				m.wantBetween("starts of one run", r.started, share*95/100-1, share*105/100+2)
			}
			m.checkLimit()
		}
	}
}

func TestPermits_AdaptToTheRoundTrip(t *testing.T) {
	m := newMesh(t, "1000/1s")
	m.addShard().addRun(endless)
	m.setRoundTrip(300 * time.Millisecond)
	m.advance(20 * time.Second)
	m.wantBetween("starts with 300 ms", m.advance(time.Second), 650, 1000)
	m.setRoundTrip(time.Millisecond)
	m.advance(5 * time.Second)
	m.wantBetween("starts with 1 ms", m.advance(time.Second), 960, 1000)
	m.checkLimit()
}

func TestTurns_SmallAndLargeRunsAlternate(t *testing.T) {
	m := newMesh(t, "1/1m")
	large := m.addShard().addRun(endless)
	m.advance(10 * time.Minute)
	sameShard, otherShard := m.shards[0].addRun(1), m.addShard().addRun(1)
	m.advance(4 * time.Minute)
	m.wantBetween("starts of the small runs", sameShard.started+otherShard.started, 2, 2)
	large.started = 0
	for range 10 {
		m.addShard().addRun(1)
		m.advance(time.Minute)
	}
	m.wantBetween("starts of the large run beside a stream of small ones", large.started, 3, 6)
}

func TestPermits_GoToQueuesThatCanDeliver(t *testing.T) {
	for name, hinder := range map[string]func(r *run){
		"paused":        func(r *run) { r.isPaused = true },
		"busy worker":   func(r *run) { r.isBusy = true },
		"slow worker":   func(r *run) { r.handlerTime = 70 * time.Millisecond },
		"steady worker": func(r *run) { r.handlerTime = 10 * time.Millisecond },
		"declines":      func(r *run) { r.declines = 3 },
		"closed shard": func(r *run) {
			r.shard.requester.Close()
			r.isPaused, r.shard.isDead = true, true
		},
	} {
		for _, limit := range []protocol.RateLimit{"1/1m", "20/1s", "1000/1s"} {
			m := newMesh(t, limit)
			m.addShard().addRun(endless)
			hindered := m.addShard().addRun(endless)
			m.advance(20 * time.Second)
			hindered.change(func() { hinder(hindered) })
			count, period, _ := limit.Parse()
			m.wantBetween(name, m.advance(10*period), (count*92+9)/10, count*10)
			m.checkLimit()
		}
	}
}

func TestBurst_SurvivesCleanRestartButNotCrash(t *testing.T) {
	m := newMesh(t, "1000/24h,burst=30")
	m.failOver(false)
	m.addShard().addRun(12)
	m.addShard().addRun(8)
	m.wantBetween("a new route", m.advance(300*time.Millisecond), 20, 20)
	m.failOver(true)
	m.failOver(true)
	m.addShard().addRun(endless)
	m.wantBetween("after clean restarts", m.advance(time.Minute), 10, 10)
	m.failOver(false)
	m.wantBetween("after a crash", m.advance(91*time.Second), 0, 0)
	m.wantBetween("one interval later", m.advance(2*time.Second), 1, 1)
}

func TestLimit_Changes(t *testing.T) {
	m := newMesh(t, "1/1h")
	for range 3 {
		m.addShard().addRun(endless)
	}
	m.wantBetween("starts", m.advance(time.Minute), 1, 1)
	m.setLimit("100/1s")
	m.advance(4 * time.Second)
	m.wantBetween("after raising the limit", m.advance(time.Second), 93, 100)
	for _, limit := range []protocol.RateLimit{"100/1s,burst=50", "100/1s"} {
		m.setLimit(limit)
		m.advance(2 * time.Second)
	}
	m.checkLimit()
	m.setLimit("1/1h")
	m.advance(30 * time.Millisecond) // until all shards have it
	m.wantBetween("after lowering the limit", m.advance(time.Minute), 0, 1)
	m.failOver(false)
	m.wantBetween("after a crash", m.advance(time.Hour), 0, 0)
}

func TestState_EndsWhenIdle(t *testing.T) {
	m := newMesh(t, "1/1h")
	s := m.addShard()
	r := s.addRun(2)
	m.advance(time.Minute)
	r.change(func() { r.isPaused = true })
	m.advance(2 * time.Second)
	m.messages = 0
	m.advance(58 * time.Minute)
	m.wantBetween("records during the interval", len(m.records), 1, 1)
	m.advance(5 * time.Minute)
	m.wantBetween("messages", m.messages, 0, 0)
	m.wantBetween("timers", len(m.events), 0, 0)
	m.wantBetween("records and buckets", len(m.records)+len(m.owner().issuer.limits), 0, 0)
	s.handle(r.member.Leave)
	m.wantBetween("limits", len(s.requester.limits), 0, 0)
}

func TestMember_DetectsUnavailableIssuer(t *testing.T) {
	m := newMesh(t, "1/1h")
	r := m.addShard().addRun(endless)
	for _, isDead := range []bool{false, true, false} {
		m.owner().isDead = isDead
		m.advance(10 * time.Second)
		if got := r.member.IsIssuerUnavailable(); got != isDead {
			t.Errorf("IsIssuerUnavailable: got %v, want %v", got, isDead)
		}
	}
}

func TestLimit_HoldsUnderRandomFaults(t *testing.T) {
	for _, limit := range []protocol.RateLimit{"1/1s", "7/2s", "10/1s,burst=5", "200/1s", "200/1s,burst=40", "6/1m,burst=3"} {
		for seed := range uint64(10) {
			t.Run(fmt.Sprint(limit, " seed ", seed), func(t *testing.T) {
				m := newMesh(t, limit)
				m.random = rand.New(rand.NewPCG(seed, 1))
				count, period, _ := limit.Parse()
				runs := []*run{m.addShard().addRun(0), m.addShard().addRun(0), m.addShard().addRun(0)}
				if seed%2 == 1 {
					runs = append(runs, m.addShard().addGroup(7, 0), m.addShard().addGroup(7, 0))
				}
				for range 300 {
					i := m.random.IntN(len(runs))
					runs[i] = m.disturb(runs[i], count)
					m.advance(time.Duration(m.random.Int64N(int64(min(period/2, 5*time.Second)))))
				}
				m.wantBetween("starts during the faults", len(m.starts), 2*count, endless)
				m.setRoundTrip(20 * time.Millisecond)
				m.addShard().addRun(endless)
				m.advance(30 * time.Second)
				before := len(m.byGroup[0])
				m.advance(4 * period)
				m.wantBetween("starts after the faults", len(m.byGroup[0])-before, 2*count, 4*count)
				m.checkLimit()
			})
		}
	}
}

// disturb makes one random change to r or the mesh. It returns r, or its replacement after a failover.
func (m *mesh) disturb(r *run, count int) *run {
	switch n := m.random.IntN(100); {
	case n < 4:
		m.failOver(n > 1)
	case n < 7:
		r.shard.isDead = n > 4 // otherwise the deposed shard keeps delivering
		return m.addShard().addGroup(r.group, r.backlog)
	case n < 12:
		r.shard.handle(r.member.Leave)
		r.change(func() { r.member = r.shard.requester.Join(testKey, m.limit, r) })
	case n < 22:
		longest := int64(time.Millisecond) << m.random.IntN(10)
		m.delays = func() (delays []time.Duration) {
			for range (m.random.IntN(20) + 16) / 17 { // 5% are lost, and 10% duplicated
				delays = append(delays, time.Duration(m.random.Int64N(longest)))
			}
			return delays
		}
	case n < 35:
		r.change(func() { r.isPaused = n < 26 })
	case n < 45:
		r.declines = m.random.IntN(3)
	case n < 55:
		r.handlerTime = time.Duration(m.random.IntN(3)) * 20 * time.Millisecond
	default:
		r.change(func() { r.backlog = m.random.IntN(2*count + 1) })
	}
	return r
}
