package ledger

import (
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/pkg/scope"
)

// newHeadLedger returns a ledger that only applyHead can commit to.
func newHeadLedger() *Ledger {
	l := &Ledger{state: newState(), stage: &stage{}}
	l.begin(&header{}, 1)
	return l
}

func applyHead(l *Ledger) {
	for _, r := range l.writeHead(1 << 20).records {
		l.apply(&r)
	}
}

// deleteUsedQueue creates a queue with one publish and stages its deletion.
func deleteUsedQueue(l *Ledger, route string) {
	name := scope.ScopedName("e", route)
	l.count(name, &counters{Published: 1})
	l.DeleteQueue(name)
}

func TestDeleteQueue_SurvivesCompactionInSameFrame(t *testing.T) {
	l := newHeadLedger()
	deleteUsedQueue(l, "r")
	applyHead(l)
	deleteUsedQueue(l, "r")
	l.compaction.round = round{ready: true, frames: []*frame{l.frame}}
	applyHead(l)
	if got := l.Queue("/queue//r").Counters.Get(Published); got != 2 || len(l.queues) != 1 {
		t.Errorf("got %d queues and an aggregate of %d publishes, want only an aggregate of 2", len(l.queues), got)
	}
}

func TestAggregates_MergeIdleRoutesBeyondLimit(t *testing.T) {
	for routes, want := range map[int]int{400: 402, 2000: 4} {
		l := newHeadLedger()
		l.count("/queue/live/0", &counters{})
		for i := range routes {
			deleteUsedQueue(l, strconv.Itoa(i))
		}
		for range 3 {
			deleteUsedQueue(l, "busy")
			applyHead(l)
			l.time += aggregateSweepInterval
		}
		published := 0
		for q := range l.CounterQueues() {
			published += int(q.Counters.Get(Published))
		}
		if len(l.queues) != want || published != routes+3 {
			t.Errorf("got %d queues with %d publishes, want %d with %d", len(l.queues), published, want, routes+3)
		}
	}
}
