package concurrency

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/concurrency", map[string]any{"report": Report{}, "grant": Grant{}})
}

// The method start of mesh checks the limit at each delivery.
func TestLimit_HoldsThroughFaultsAndLeavesNoState(t *testing.T) {
	for seed := range uint64(200) {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			const shards = 3
			m := newMesh(t, seed, shards, 1+int(seed%3))
			m.faultRate = []float64{0, 0.01, 0.05, 0.2}[seed%4]
			m.handlerTime = func() int64 { return 1 + m.random.Int64N(1<<(20+m.random.IntN(14))) } // up to 8 s
			for range 100 {
				switch shard := m.random.IntN(shards); m.random.IntN(12) {
				case 0:
					m.failOverIssuer()
				case 1:
					m.failOverShard(shard, m.random.Int64N(3*second))
				default:
					m.addRun(shard, m.random.IntN(3), m.random.IntN(3), m.random.IntN(2))
				}
				m.advance(m.random.Int64N(second))
			}
			m.faultRate, m.handlerTime = 0, func() int64 { return millisecond }
			m.advance(20 * second)
			m.wantBetween("unfinished messages", m.unfinished(), 0, 0)
			m.wantBetween("most handlers of a group", m.peak, m.limit, m.limit)
			for _, l := range m.issuer().limits {
				m.wantBetween("groups in the issuer", len(l.pools), 0, 0)
			}

			sent := m.messages
			for _, r := range m.runs {
				r.queue.member.Leave()
				m.tick(r.queue.owner)
			}
			m.issuers = m.issuers[len(m.issuers)-1:]
			for shard := range m.shards {
				m.shards[shard] = []*holderOwner{m.holder(shard)}
			}
			m.advance(3 * idleRetention)
			m.wantBetween("messages while idle", m.messages-sent, 0, 0)
			m.wantBetween("limits in the issuer", len(m.issuer().limits), 0, 0)
			for shard := range shards {
				m.wantBetween("limits in a holder", len(m.holder(shard).limits), 0, 0)
			}
		})
	}
}

func TestLimit_IsUsedAndShared(t *testing.T) {
	for _, c := range []struct {
		limit              int
		handler, roundTrip time.Duration
		percent            int // of the throughput without any coordination
	}{
		{2, time.Millisecond, 2 * time.Millisecond, 95},
		{2, 100 * time.Millisecond, 2 * time.Millisecond, 95},
		{2, time.Millisecond, 20 * time.Millisecond, 65},
		{100, 100 * time.Millisecond, 20 * time.Millisecond, 80},
	} {
		for _, shards := range [][]int{{0}, {0, 1, 2}, {0, 0, 1, 1}} {
			m := newMesh(t, 0, 3, c.limit)
			m.latency, m.handlerTime = int64(c.roundTrip/2), func() int64 { return int64(c.handler) }
			for _, shard := range shards {
				m.addRun(shard, 1<<30)
			}
			m.advance(10 * second)
			ideal := c.limit * int(10*time.Second/c.handler) / len(shards)
			total := 0
			for _, r := range m.runs {
				total += r.starts
				m.wantBetween("deliveries of one run", r.starts, ideal/2, ideal*3/2)
			}
			if want := ideal * len(shards) * c.percent / 100; total < want {
				t.Errorf("%+v in the shards %v: got %d deliveries, want at least %d", c, shards, total, want)
			}
		}
	}
}

func TestIssuer_WaitsForEveryShardAfterFailover(t *testing.T) {
	m := newMesh(t, 0, 2, 2)
	m.handlerTime = func() int64 { return int64(time.Hour) }
	m.addRun(0, 1)
	m.advance(second)
	m.failOverIssuer()
	m.failOverShard(0, 10*second)
	waiting := m.addRun(1, 5)
	m.advance(9 * second)
	if !waiting.queue.member.IsIssuerUnavailable() || waiting.starts > 0 {
		t.Errorf("got %d deliveries or no stall while a shard is unknown, want a stall", waiting.starts)
	}
	m.advance(second + 100*millisecond)
	m.wantBetween("deliveries beside the inherited handler", waiting.starts, 1, 1)
	m.advance(10 * second)
	if waiting.queue.member.IsIssuerUnavailable() {
		t.Error("got a stall at the limit, want none")
	}
}

func TestIssuer_ServesOtherShardsWhileOneRecovers(t *testing.T) {
	m := newMesh(t, 0, 2, 2)
	m.handlerTime = func() int64 { return int64(time.Hour) }
	m.addRun(0, 1)
	m.advance(second)
	m.failOverShard(0, int64(time.Hour))
	m.advance(10 * second)
	other := m.addRun(1, 5, 5)
	m.advance(second)
	if want := []int{4, 3}; !slices.Equal(other.backlog, want) {
		t.Errorf("got the backlogs %v, want %v", other.backlog, want)
	}
}

func TestMember_PassesUnusedTurnOn(t *testing.T) {
	m := newMesh(t, 0, 2, 1)
	m.addRun(0, 1)
	paused, next := m.addRun(0, 1), m.addRun(1, 1)
	paused.queue.isPaused = true
	m.advance(50 * millisecond)
	m.wantBetween("deliveries behind a paused run", next.starts, 1, 1)
}

func TestMember_RaisedLimitAppliesAtOnce(t *testing.T) {
	m := newMesh(t, 0, 2, 1)
	m.handlerTime = func() int64 { return int64(time.Hour) }
	runs := []*run{m.addRun(0, 9), m.addRun(1, 9)}
	m.advance(second)
	m.limit = 4
	for _, r := range runs {
		r.queue.member.SetLimit(m.limit)
		m.tick(r.queue.owner)
	}
	m.advance(20 * millisecond)
	m.wantBetween("handlers", m.running[0], 4, 4)
}

func TestSnapshot_SpansSeveralMessages(t *testing.T) {
	const groups = 2*maxGroupsPerMessage + 1
	m := newMesh(t, 0, 2, 1)
	m.handlerTime = func() int64 { return int64(time.Hour) }
	r := &run{backlog: make([]int, groups)}
	for group := range uint64(groups) {
		r.handlers, m.running[group] = append(r.handlers, &handler{group}), 1
	}
	m.runs = append(m.runs, r)
	m.failOverShard(0, 0)
	other := m.addRun(1, append(make([]int, groups-1), 1, 1)...)
	m.advance(second)
	m.wantBetween("deliveries of the only free group", other.starts, 1, 1)
}
