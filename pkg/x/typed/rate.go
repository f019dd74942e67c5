package typed

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"
)

const maxRateCount = 1_000_000

var (
	// wireRate matches the form in which rate limits are sent and stored.
	wireRate    = regexp.MustCompile(`^[1-9]\d*/[1-9]\d*[smh](?:,burst=[1-9]\d*)?$`)
	burstSuffix = regexp.MustCompile(`(?i), *burst *=`)
)

// RateLimit is a valid limit of Count events in any Period.
type RateLimit struct {
	Count  int
	Period time.Duration
	// Burst is the number of events that may happen at once. It is 1 if the text has no burst.
	Burst int
	// Wire is the form that every release reads: plain digits, and a period in whole s, m or h.
	Wire string
}

// ParseRateLimit parses COUNT/PERIOD with an optional burst, such as "10/s", "100/5m" or "1000/1d,burst=30". The count
// is from 1 to 1,000,000, the period is from 1 s to 24 h in whole seconds, and the burst is from 2 to half the count.
func ParseRateLimit(text string) (RateLimit, error) {
	text = strings.TrimSpace(text)
	parts := burstSuffix.Split(text, 2)
	countText, periodText, hasPeriod := strings.Cut(parts[0], "/")
	if !hasPeriod {
		return RateLimit{}, errors.New("the period is missing: use COUNT/PERIOD, such as 10/s or 100/1m")
	}
	count, err := ParseInt(countText)
	if err != nil || count < 1 || count > maxRateCount {
		return RateLimit{}, errors.New("the count must be a whole number from 1 to 1000000, as in 100/1m")
	}
	period, err := parsePeriod(periodText)
	if err != nil {
		return RateLimit{}, err
	}
	if period%time.Second != 0 || period > day {
		return RateLimit{}, errors.New("the period must be a whole number of seconds from 1s to 24h")
	}
	r := RateLimit{Count: int(count), Period: period, Burst: 1, Wire: fmt.Sprintf("%d/%s", count, formatPeriod(period))}
	if len(parts) > 1 {
		burst, err := ParseInt(parts[1])
		if err != nil || burst < 2 || burst > count/2 {
			return RateLimit{}, errors.New("the burst must be from 2 to half the count, as in 1000/24h,burst=30")
		}
		r.Burst, r.Wire = int(burst), fmt.Sprintf("%s,burst=%d", r.Wire, burst)
	}
	if wireRate.MatchString(text) { // workers of different releases compare limits as text
		r.Wire = text
	}
	return r, nil
}

// ParsePerSecond parses a pace, such as "0.5", "10/s" or "600/1m", and returns the events per second.
func ParsePerSecond(text string) (float64, error) {
	countText, periodText, hasPeriod := strings.Cut(text, "/")
	whole, err := ParseInt(countText)
	count := float64(whole)
	if err != nil && !errors.Is(err, errComma) {
		count, err = strconv.ParseFloat(strings.TrimSpace(countText), 64)
	}
	switch {
	case errors.Is(err, errComma):
		return 0, err
	case err != nil || math.IsNaN(count) || math.IsInf(count, 0):
		return 0, errors.New("must be a number per second, or COUNT/PERIOD, such as 0.5, 10/s or 100/1m")
	case count < 0:
		return 0, errNegative
	case !hasPeriod:
		return count, nil
	}
	period, err := parsePeriod(periodText)
	if err != nil {
		return 0, err
	}
	return count / period.Seconds(), nil
}

// parsePeriod parses a positive duration, or a unit without a number.
func parsePeriod(text string) (time.Duration, error) {
	if text = strings.TrimSpace(text); strings.IndexFunc(text, unicode.IsLetter) == 0 {
		text = "1" + text
	}
	period, err := ParseDuration(text)
	if err != nil {
		return 0, fmt.Errorf("invalid period: %w", err)
	}
	if period == 0 {
		return 0, errors.New("the period must not be 0")
	}
	return period, nil
}

// formatPeriod formats whole seconds in the largest unit of h, m and s that divides them.
func formatPeriod(period time.Duration) string {
	switch {
	case period%time.Hour == 0:
		return fmt.Sprintf("%dh", int64(period/time.Hour))
	case period%time.Minute == 0:
		return fmt.Sprintf("%dm", int64(period/time.Minute))
	default:
		return fmt.Sprintf("%ds", int64(period/time.Second))
	}
}
