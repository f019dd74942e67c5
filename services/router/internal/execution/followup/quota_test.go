package followup

import "testing"

func TestBlockedRuns_BlameOnlyLargestOfFullShard(t *testing.T) {
	const shards = 4
	for name, c := range map[string]struct {
		runs  blockedRuns
		ratio float64
		want  bool
	}{
		"other users fill the quota": {blockedRuns{total: 0.01, largest: 0.01}, 0.01, false},
		"beside a large run":         {blockedRuns{total: 0.71, largest: 0.7}, 0.01, false},
		"the large run":              {blockedRuns{total: 0.71, largest: 0.7}, 0.7, true},
		"many equal runs":            {blockedRuns{total: 0.3, largest: 0.01}, 0.01, true},
	} {
		if got := c.runs.blames(c.ratio, shards); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}

func TestWaitingMemory_IsFullOnlyForItsUser(t *testing.T) {
	var w waitingMemory
	w.add("a", maxWaitingBytes)
	w.add("b", 1000)
	if a, b := w.isFull("a"), w.isFull("b"); !a || b {
		t.Errorf("got %t for the large user and %t for the small one, want true and false", a, b)
	}
}
