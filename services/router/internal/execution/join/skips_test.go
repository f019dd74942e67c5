package join

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// nestedJoins returns n waiting joins. outerOf returns the index of an earlier join.
func nestedJoins(n int, outerOf func(i int) int) (*group, []*join) {
	g, all := &group{recounted: map[*join]struct{}{}}, make([]*join, n)
	for i := range all {
		all[i] = &join{group: g, held: &ledger.Entry{Key: ledger.Key(i + 1)}}
		if i > 0 {
			all[i].setOuter(all[outerOf(i)])
		}
	}
	return g, all
}

func TestSumSkips_MatchesRecount(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	g, all := nestedJoins(200, func(i int) int { return max(0, i-1-random.IntN(5)) })
	for step := range 2000 {
		if j := all[random.IntN(len(all))]; step%50 == 0 {
			j.held = nil
			j.setOuter(nil)
		} else {
			j.countMember(entry{kind: ledger.RecordSkip}, 1)
		}
		if random.IntN(8) > 0 {
			continue
		}
		g.sumSkips()
		want := map[*join]int64{}
		for _, j := range all {
			for outer := j.outer; outer != nil; outer = outer.outer {
				want[outer] += j.skipped
			}
		}
		for i, j := range all {
			if j.innerSkipped != want[j] {
				t.Fatalf("step %d, join %d: got %d skipped items in inner joins, want %d", step, i, j.innerSkipped, want[j])
			}
		}
	}
}

func TestSumSkips_StatusOfDeepNestingTakesUnderOneMillisecond(t *testing.T) {
	const depth, statuses = 100_000, 1000
	g, all := nestedJoins(depth, func(i int) int { return i - 1 })
	all[depth-1].countMember(entry{kind: ledger.RecordSkip}, 1)
	began := time.Now()
	g.sumSkips()
	t.Logf("the first status after the skip took %v", time.Since(began))
	for range statuses {
		g.sumSkips()
	}
	if got := time.Since(began) / statuses; got > time.Millisecond || all[0].innerSkipped != 1 {
		t.Errorf("got %d skipped items in %v per status, want 1 in under 1 ms", all[0].innerSkipped, got)
	}
}
