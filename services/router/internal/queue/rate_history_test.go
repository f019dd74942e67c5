package queue

import (
	"strconv"
	"testing"
)

func TestSavedRates_KeepGroupsOfSmallestUser(t *testing.T) {
	saved := savedRates{Queues: map[string]savedWaits{"b": {Groups: map[uint64]int64{1: 5, 2: 5}}}}
	for i := range 100 {
		saved.Queues["a"+strconv.Itoa(i)] = savedWaits{Groups: map[uint64]int64{1: 5}}
	}
	saved.trim(3, func(queue string) uint32 { return uint32(queue[0]) })
	total := 0
	for _, w := range saved.Queues {
		total += len(w.Groups)
	}
	if got := len(saved.Queues["b"].Groups); got != 2 || total != 3 {
		t.Errorf("got %d groups of the small user among %d, want 2 among 3", got, total)
	}
}
