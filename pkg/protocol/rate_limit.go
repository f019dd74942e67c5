package protocol

import (
	"regexp"
	"strconv"
	"strings"
	"time"
)

// RateLimit is the maximum number of deliveries that start in any period of a given length, written as
// "100/1m". The count is from 1 to 1,000,000. The period is a whole number of seconds (s), minutes (m) or
// hours (h), up to 24 hours. The empty value means unset.
//
// Deliveries are spread evenly, unless the limit has a burst, as in "1000/24h,burst=30". That many can then start at
// once after an idle time. The burst is from 2 to half the count. It is part of the count, so a backlog drains at
// count − burst + 1 deliveries per period.
type RateLimit string

// RateLimitNone removes a queue's stored limit.
const RateLimitNone RateLimit = "none"

const (
	maxRateCount  = 1_000_000
	maxRatePeriod = 24 * time.Hour
)

var rateLimitPattern = regexp.MustCompile(`^([1-9]\d{0,6})/([1-9]\d{0,4}[smh])(?:,burst=([1-9]\d{0,5}))?$`)

// Parse returns the limit's count and period. It reports false if r is unset, invalid or RateLimitNone.
func (r RateLimit) Parse() (count int, period time.Duration, ok bool) {
	if !r.IsLimited() {
		return 0, 0, false
	}
	parts := rateLimitPattern.FindStringSubmatch(string(r))
	if parts == nil {
		return 0, 0, false
	}
	count, countErr := strconv.Atoi(parts[1])
	period, periodErr := time.ParseDuration(parts[2])
	isBurstValid := parts[3] == "" || r.Burst() > 1 && r.Burst() <= count/2
	return count, period, countErr == nil && periodErr == nil && count <= maxRateCount && period <= maxRatePeriod && isBurstValid
}

// Burst returns the number of deliveries that can start at once under a valid limit. It is 1 if r has no burst.
func (r RateLimit) Burst() int {
	_, text, _ := strings.Cut(string(r), ",burst=")
	burst, _ := strconv.Atoi(text) // 0 if there is none
	return max(burst, 1)
}

// IsLimited reports whether r is neither unset nor RateLimitNone.
func (r RateLimit) IsLimited() bool { return r != "" && r != RateLimitNone }

// Validate returns INVALID_ARGS unless r is unset, RateLimitNone or a valid limit.
func (r RateLimit) Validate() error {
	if _, _, ok := r.Parse(); ok || !r.IsLimited() {
		return nil
	}
	return Errorf(CodeInvalidArgs, "invalid rate limit %.64q: must be %s", r, rateLimitForms)
}

const rateLimitForms = `COUNT/PERIOD, such as 100/1m, with a count from 1 to 1000000 and a period from 1s to 24h in whole s, m or h, ` +
	`and optionally a burst from 2 to half the count, as in 1000/24h,burst=30; or "none"`
