package policy_test

import (
	"math"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/retry/policy"
)

var allActions = []wire.RetryAction{
	wire.ActionSettle, wire.ActionRetryAt, wire.ActionHold,
	wire.ActionDeadLetter, wire.ActionReturn,
}

const at = int64(1_700_000_000_000_000_000)

func after(d time.Duration) int64 { return at + int64(d) }

func TestDecide_Outcomes(t *testing.T) {
	item := func(outcome protocol.Outcome, attempt, workerLost, incomplete uint32) wire.DecideItem {
		return wire.DecideItem{
			Outcome: outcome, At: at, Attempt: attempt, WorkerLost: workerLost, Incomplete: incomplete,
			MaxRetries: 3, BackoffMs: 100,
		}
	}
	tests := []struct {
		name string
		item wire.DecideItem
		want wire.Decision
	}{
		{"acknowledged settles", item(protocol.Acknowledged, 2, 1, 1),
			wire.Decision{Action: wire.ActionSettle, Attempt: 2, WorkerLost: 1, Incomplete: 1}},
		{"first failure retries after the base backoff", item(protocol.Failed, 1, 0, 0),
			wire.Decision{Action: wire.ActionRetryAt, Attempt: 2, Due: after(100 * time.Millisecond)}},
		{"second failure doubles the backoff and keeps other counts", item(protocol.Failed, 2, 4, 5),
			wire.Decision{Action: wire.ActionRetryAt, Attempt: 3, Due: after(200 * time.Millisecond), WorkerLost: 4, Incomplete: 5}},
		{"third failure dead-letters", item(protocol.Failed, 3, 0, 0),
			wire.Decision{Action: wire.ActionDeadLetter, Attempt: 3, Reason: protocol.ReasonFailed}},
		{"attempt beyond the limit dead-letters", item(protocol.Failed, 9, 0, 0),
			wire.Decision{Action: wire.ActionDeadLetter, Attempt: 9, Reason: protocol.ReasonFailed}},
		{"timeout consumes an attempt", item(protocol.Timeout, 2, 0, 0),
			wire.Decision{Action: wire.ActionRetryAt, Attempt: 3, Due: after(200 * time.Millisecond)}},
		{"final timeout dead-letters with reason timeout", item(protocol.Timeout, 3, 0, 0),
			wire.Decision{Action: wire.ActionDeadLetter, Attempt: 3, Reason: protocol.ReasonTimeout}},
		{"rejection dead-letters immediately", item(protocol.Rejected, 1, 0, 0),
			wire.Decision{Action: wire.ActionDeadLetter, Attempt: 1, Reason: protocol.ReasonRejected}},
		{"cancellation requeues without consuming an attempt", item(protocol.Cancelled, 2, 3, 4),
			wire.Decision{Action: wire.ActionReturn, Attempt: 2, WorkerLost: 3, Incomplete: 4}},
		{"lost worker requeues and is counted", item(protocol.WorkerLost, 2, 3, 4),
			wire.Decision{Action: wire.ActionReturn, Attempt: 2, WorkerLost: 4, Incomplete: 4}},
		{"20th lost worker dead-letters", item(protocol.WorkerLost, 1, 19, 0),
			wire.Decision{Action: wire.ActionDeadLetter, Attempt: 1, WorkerLost: 20, Reason: protocol.ReasonWorkerLost}},
		{"pending is incomplete", item(protocol.Pending, 1, 0, 0),
			wire.Decision{Action: wire.ActionReturn, Attempt: 1, Incomplete: 1, Due: after(100 * time.Millisecond)}},
		{"delivered is incomplete and the pause doubles", item(protocol.Delivered, 1, 0, 1),
			wire.Decision{Action: wire.ActionReturn, Attempt: 1, Incomplete: 2, Due: after(200 * time.Millisecond)}},
		{"expired is incomplete and the pause is capped", item(protocol.Expired, 1, 0, 15),
			wire.Decision{Action: wire.ActionReturn, Attempt: 1, Incomplete: 16, Due: after(30 * time.Second)}},
		{"unknown outcome is incomplete", item("transcended", 1, 0, 2),
			wire.Decision{Action: wire.ActionReturn, Attempt: 1, Incomplete: 3, Due: after(400 * time.Millisecond)}},
		{"20th incomplete outcome dead-letters", item(protocol.Pending, 1, 0, 19),
			wire.Decision{Action: wire.ActionDeadLetter, Attempt: 1, Incomplete: 20, Reason: protocol.ReasonIncomplete}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := policy.Decide(test.item); got != test.want {
				t.Errorf("got %+v, want %+v", got, test.want)
			}
		})
	}
}

func TestDecide_AppliesDefaults(t *testing.T) {
	for _, unset := range []int{0, -1, math.MinInt} {
		item := wire.DecideItem{Outcome: protocol.Failed, At: at, MaxRetries: unset, BackoffMs: int64(unset)}
		want := wire.Decision{Action: wire.ActionRetryAt, Attempt: 2, Due: after(time.Second)}
		if got := policy.Decide(item); got != want {
			t.Errorf("with %d: got %+v, want %+v", unset, got, want)
		}
		item.Attempt = protocol.DefaultMaxRetries
		if got := policy.Decide(item); got.Action != wire.ActionDeadLetter {
			t.Errorf("with %d: attempt 3 got %+v, want a dead letter", unset, got)
		}
	}
}

func TestDecide_SnoozeConsumesNoAttempt(t *testing.T) {
	for ms, delay := range map[int64]time.Duration{-1: 100 * time.Millisecond, 250: 250 * time.Millisecond, 7_200_000: 2 * time.Hour, 1 << 62: 365 * 24 * time.Hour} {
		for fifo, action := range map[bool]wire.RetryAction{false: wire.ActionRetryAt, true: wire.ActionHold} {
			item := wire.DecideItem{Outcome: protocol.Snoozed, At: at, Attempt: 3, MaxRetries: 3, Incomplete: 19, BackoffMs: 9000, FIFO: fifo, RetryAfterMs: ms}
			if got, want := policy.Decide(item), (wire.Decision{Action: action, Due: at + int64(delay), Attempt: 3, Incomplete: 19}); got != want {
				t.Errorf("%+v: got %+v, want %+v", item, got, want)
			}
		}
	}
}

func TestDecide_HonorsRetryAfter(t *testing.T) {
	for _, test := range []struct {
		name             string
		afterMs, backoff int64
		want             time.Duration
	}{
		{"longer than the backoff", 5000, 100, 5 * time.Second},
		{"shorter than the backoff", 50, 100, 100 * time.Millisecond},
		{"capped at one hour", 7_200_000, 100, time.Hour},
		{"capped at a backoff above one hour", 20_000_000, 10_000_000, 10_000 * time.Second},
		{"does not overflow", math.MaxInt64, 100, time.Hour},
		{"none", math.MinInt64, 100, 100 * time.Millisecond},
	} {
		for fifo, action := range map[bool]wire.RetryAction{false: wire.ActionRetryAt, true: wire.ActionHold} {
			item := wire.DecideItem{Outcome: protocol.Failed, At: at, Attempt: 1, MaxRetries: 3, BackoffMs: test.backoff, RetryAfterMs: test.afterMs, FIFO: fifo}
			want := wire.Decision{Action: action, Attempt: 2, Due: after(test.want)}
			if got := policy.Decide(item); got != want {
				t.Errorf("%s: got %+v, want %+v", test.name, got, want)
			}
		}
	}
}

func anyItem() *rapid.Generator[wire.DecideItem] {
	outcome := rapid.SampledFrom([]protocol.Outcome{
		protocol.Acknowledged, protocol.Failed, protocol.Rejected, protocol.Cancelled, protocol.Pending,
		protocol.Delivered, protocol.Expired, protocol.Timeout, protocol.WorkerLost, "", "other",
	})
	return rapid.Custom(func(t *rapid.T) wire.DecideItem {
		return wire.DecideItem{
			Outcome:    outcome.Draw(t, "outcome"),
			At:         rapid.Int64Min(0).Draw(t, "at"),
			Attempt:    rapid.Uint32().Draw(t, "attempt"),
			WorkerLost: rapid.Uint32().Draw(t, "worker_lost"),
			Incomplete: rapid.Uint32().Draw(t, "incomplete"),
			MaxRetries: rapid.Int().Draw(t, "max_retries"),
			BackoffMs:  rapid.Int64().Draw(t, "backoff_ms"),

			RetryAfterMs: rapid.Int64().Draw(t, "retry_after_ms"),
		}
	})
}

func TestDecide_Invariants(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		item := anyItem().Draw(t, "item")
		got := policy.Decide(item)
		if again := policy.Decide(item); got != again {
			t.Fatalf("decision is not deterministic: %+v, then %+v", got, again)
		}
		if !slices.Contains(allActions, got.Action) {
			t.Fatalf("%q is not one of %q", got.Action, allActions)
		}
		if got.Due != 0 && got.Due < item.At {
			t.Fatalf("due %d is before the failure at %d", got.Due, item.At)
		}
		if got.Attempt < max(item.Attempt, 1) || got.Attempt-max(item.Attempt, 1) > 1 ||
			got.WorkerLost < item.WorkerLost || got.Incomplete < item.Incomplete {
			t.Fatalf("a count decreased or skipped a value: got %+v for %+v", got, item)
		}
		if (got.Reason != "") != (got.Action == wire.ActionDeadLetter) {
			t.Fatalf("got reason %q with action %q", got.Reason, got.Action)
		}
	})
}

func TestDelay_Invariants(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		backoff := rapid.Int64Min(1).Draw(t, "backoff_ms")
		attempt := rapid.Uint32Range(1, math.MaxUint32-1).Draw(t, "attempt")
		base := policy.Delay(1, backoff, "")
		limit := max(base, wire.MaxBackoffCap)
		this, next := policy.Delay(attempt, backoff, ""), policy.Delay(attempt+1, backoff, "")
		switch {
		case this < base, this > limit:
			t.Fatalf("delay %v is not between %v and %v", this, base, limit)
		case next < this:
			t.Fatalf("delay fell from %v to %v", this, next)
		case next != limit && next != 2*this:
			t.Fatalf("delay grew from %v to %v, neither doubled nor capped at %v", this, next, limit)
		}
		if backoff <= math.MaxInt64/int64(time.Millisecond) && base != time.Duration(backoff)*time.Millisecond {
			t.Fatalf("first delay is %v, want %d ms", base, backoff)
		}
	})
}

func TestDecide_EventuallyDeadLetters(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		budget := rapid.IntRange(1, 40).Draw(t, "max_retries")
		item := wire.DecideItem{At: at, Attempt: 1, MaxRetries: budget, BackoffMs: 1}
		outcomes := rapid.SliceOfN(rapid.SampledFrom([]protocol.Outcome{
			protocol.Failed, protocol.Timeout, protocol.WorkerLost, protocol.Pending,
		}), 100, 100).Draw(t, "outcomes")
		for n, outcome := range outcomes {
			item.Outcome = outcome
			got := policy.Decide(item)
			if got.Action == wire.ActionDeadLetter {
				if (got.Reason == protocol.ReasonFailed || got.Reason == protocol.ReasonTimeout) && got.Attempt != uint32(budget) {
					t.Fatalf("dead-lettered after %d failed deliveries, want %d", got.Attempt, budget)
				}
				return
			}
			if n >= budget+2*wire.MaxRedeliveries {
				t.Fatalf("not dead-lettered after %d deliveries: %+v", n+1, got)
			}
			item.Attempt, item.WorkerLost, item.Incomplete = got.Attempt, got.WorkerLost, got.Incomplete
		}
	})
}

func TestDelay_BackoffTypes(t *testing.T) {
	for kind, want := range map[protocol.BackoffType][]int{
		"":                          {1, 2, 4, 8},
		protocol.BackoffExponential: {1, 2, 4, 8},
		"unknown":                   {1, 2, 4, 8},
		protocol.BackoffLinear:      {1, 2, 3, 4},
		protocol.BackoffFixed:       {1, 1, 1, 1},
	} {
		for i, n := range want {
			item := wire.DecideItem{Outcome: protocol.Failed, At: at, Attempt: uint32(i + 1), MaxRetries: 9, BackoffMs: 50, BackoffType: kind}
			if got := policy.Decide(item); got.Due != at+int64(n)*int64(50*time.Millisecond) {
				t.Errorf("%s backoff, failure %d: %v", kind, i+1, time.Duration(got.Due-at))
			}
		}
	}
	day := (24 * time.Hour).Milliseconds()
	for _, c := range []struct {
		attempt uint32
		backoff int64
		want    time.Duration
	}{
		{3599, 1000, 3599 * time.Second}, {3601, 1000, time.Hour}, {math.MaxUint32, 1, time.Hour},
		{2, day, 24 * time.Hour}, {7, math.MaxInt64, math.MaxInt64}, {0, 5, 5 * time.Millisecond},
	} {
		if got := policy.Delay(c.attempt, c.backoff, protocol.BackoffLinear); got != c.want {
			t.Errorf("linear, attempt %d of %d ms: %v", c.attempt, c.backoff, got)
		}
	}
	if got := policy.Delay(math.MaxUint32, day, protocol.BackoffFixed); got != 24*time.Hour {
		t.Errorf("fixed: %v", got)
	}
}
