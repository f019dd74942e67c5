package policy_test

import (
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/retry/policy"
)

func delayMs(item wire.DecideItem) int64 {
	item.Outcome, item.MaxRetries = protocol.Failed, 100
	return time.Duration(policy.Decide(item).Due).Milliseconds()
}

func TestDecide_CapsBackoff(t *testing.T) {
	t.Parallel()
	const hour = 3_600_000
	for name, c := range map[string]struct {
		item wire.DecideItem
		want int64
	}{
		"below the cap":   {wire.DecideItem{Attempt: 2, BackoffMs: 100, BackoffMaxMs: 250}, 200},
		"exponential":     {wire.DecideItem{Attempt: 3, BackoffMs: 100, BackoffMaxMs: 250}, 250},
		"linear":          {wire.DecideItem{Attempt: 3, BackoffMs: 100, BackoffMaxMs: 250, BackoffType: protocol.BackoffLinear}, 250},
		"fixed":           {wire.DecideItem{BackoffMaxMs: 250, BackoffType: protocol.BackoffFixed}, 250},
		"above one hour":  {wire.DecideItem{Attempt: 90, BackoffMaxMs: 5 * hour}, 5 * hour},
		"requested delay": {wire.DecideItem{BackoffMaxMs: 250, RetryAfterMs: 9 * hour}, hour},
		"long request":    {wire.DecideItem{BackoffMaxMs: 5 * hour, RetryAfterMs: 9 * hour}, 5 * hour},
	} {
		if got := delayMs(c.item); got != c.want {
			t.Errorf("%s: got %d ms, want %d", name, got, c.want)
		}
	}
}

func TestDecide_JittersInSteps(t *testing.T) {
	t.Parallel()
	for mode, want := range map[protocol.Jitter][]int64{
		protocol.JitterNone:  {1600},
		protocol.JitterEqual: {900, 1000, 1100, 1200, 1300, 1400, 1500, 1600},
		protocol.JitterFull:  {300, 400, 600, 800, 1000, 1200, 1400, 1600}, // the first is the requested delay
	} {
		got := make([]int64, 256)
		for step := range got {
			got[step] = delayMs(wire.DecideItem{Attempt: 5, BackoffMaxMs: 1600, BackoffJitter: mode, JitterStep: uint8(step), RetryAfterMs: 300})
		}
		slices.Sort(got)
		if got = slices.Compact(got); !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", mode, got, want)
		}
	}
}
