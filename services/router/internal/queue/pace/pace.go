// Package pace holds the arithmetic of rate limits. All times and durations are in the nanoseconds of a clock.Clock.
package pace

import (
	"math"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Pace spaces deliveries so that at most N of them start in any period P. It is the generic cell rate
// algorithm, whose only state is paidUntil: the time at which the intervals of all past deliveries have ended, or 0 if
// there was none. The zero value is no limit.
//
// A delivery may start up to Lead before paidUntil, which allows a burst. One that starts up to Slack late does not
// postpone the later ones, so timer latency costs no throughput. N+1 deliveries therefore span at least
// N×Interval − Lead − Slack, which is P or more. See docs/design/flow-control.md#rate-limits.
type Pace struct {
	Limit                 protocol.RateLimit
	Interval, Lead, Slack int64
}

// New returns the pace of a limit whose deliveries start up to maxDelay after they are charged.
func New(limit protocol.RateLimit, maxDelay int64) Pace {
	count, period, ok := limit.Parse()
	if !ok {
		return Pace{}
	}
	early := int64(limit.Burst() - 1)
	n, slack := int64(count)-early, int64(period/100)
	interval := (int64(period) + maxDelay + slack + n - 1) / n
	return Pace{Limit: limit, Interval: interval, Lead: early * interval, Slack: slack}
}

// Charge returns the new paidUntil after a delivery that starts now.
func (p Pace) Charge(paidUntil, now int64) int64 {
	if p.Interval == 0 {
		return 0
	}
	if paidUntil == 0 { // deliveries before the limit was set may have used up the slack
		return now + p.Interval
	}
	return max(paidUntil, now-p.Slack) + p.Interval
}

// Reserve returns paidUntil without half of the slack that it had left at the given time. Up to Reservable deliveries that
// were charged earlier may then still start at that time, without exceeding the limit.
func (p Pace) Reserve(paidUntil, at int64) int64 {
	if paidUntil == 0 {
		return 0
	}
	return max(paidUntil, at-p.Slack/2)
}

// Reservable returns the number of deliveries for which Reserve leaves room.
func (p Pace) Reservable() int {
	if p.Interval == 0 {
		return math.MaxInt
	}
	return int(p.Slack / 2 / p.Interval)
}

// Exhausted returns the highest paidUntil that the deliveries up to the given time can have caused.
func (p Pace) Exhausted(at int64) int64 {
	if p.Interval == 0 {
		return 0
	}
	return at + p.Lead + p.Interval
}
