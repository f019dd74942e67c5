package protocol

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// RateLimit is the maximum number of deliveries that start in any period of a given length, written as
// "100/1m" or "10/s". The count is from 1 to 1,000,000. The period is a duration in whole seconds, up to 24 hours.
// The empty value means unset.
//
// Deliveries are spread evenly, unless the limit has a burst, as in "1000/24h,burst=30". That many can then start at
// once after an idle time. The burst is from 2 to half the count. It is part of the count, so a backlog drains at
// count − burst + 1 deliveries per period.
type RateLimit string

// RateLimitNone removes a queue's stored limit.
const RateLimitNone RateLimit = "none"

// Parse returns the limit's count and period. It reports false if r is unset, invalid or RateLimitNone.
func (r RateLimit) Parse() (count int, period time.Duration, ok bool) {
	if !r.IsLimited() {
		return 0, 0, false
	}
	limit, err := typed.ParseRateLimit(string(r))
	return limit.Count, limit.Period, err == nil
}

// Burst returns the number of deliveries that can start at once under a valid limit. It is 1 if r has no burst.
func (r RateLimit) Burst() int {
	limit, _ := typed.ParseRateLimit(string(r)) // zero if r is not a limit
	return max(limit.Burst, 1)
}

// IsLimited reports whether r is neither unset nor RateLimitNone.
func (r RateLimit) IsLimited() bool { return r != "" && r != RateLimitNone }

// Validate returns INVALID_ARGS unless r is unset, RateLimitNone or a valid limit.
func (r RateLimit) Validate() error {
	if _, err := typed.ParseRateLimit(string(r)); err != nil && r.IsLimited() {
		return Errorf(CodeInvalidArgs, "invalid rate limit %.64q: %v", r, err)
	}
	return nil
}

const rateLimitForms = `COUNT/PERIOD, such as 10/s, 100/1m or 1000/24h,burst=30, or "none"`
