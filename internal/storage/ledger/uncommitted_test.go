package ledger

import (
	"strconv"
	"testing"
)

func TestUncommitted_VisitsEachIncrementOnce(t *testing.T) {
	l := &Ledger{state: newState(), stage: newStage(nil, 1<<20)}
	b := l.stage.begin()
	for i := range 100 {
		b.count(l.queue(strconv.Itoa(i)), Discarded)
	}
	wantDiscarded := func(when string, want uint64) {
		t.Helper()
		if got := l.Uncommitted("7")[Discarded]; got != want {
			t.Errorf("%s: got %d, want %d", when, got, want)
		}
	}
	wantDiscarded("first count", 1)
	b.deltas[0].queue = "7" // a second visit would count it
	b.count(l.queue("7"), Discarded)
	l.stage.counts["7"] = &counters{Discarded: 3}
	wantDiscarded("after more increments", 5)
	l.stage.seal(b)
	wantDiscarded("after sealing", 5)
}
