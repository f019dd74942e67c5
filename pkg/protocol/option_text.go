package protocol

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// The options that are text are decoded into the form that every release reads, such as "fifo" for "FIFO". Decoding
// keeps an invalid value, which may come from a newer release. QueueOptions.Validate reports it.

// UnmarshalText implements encoding.TextUnmarshaler. It ignores case.
func (t *QueueType) UnmarshalText(text []byte) error { return unmarshalWord(t, text) }

// UnmarshalText implements encoding.TextUnmarshaler. It ignores case.
func (a *OnDeadLetter) UnmarshalText(text []byte) error { return unmarshalWord(a, text) }

// UnmarshalText implements encoding.TextUnmarshaler. It ignores case.
func (t *BackoffType) UnmarshalText(text []byte) error { return unmarshalWord(t, text) }

// UnmarshalText implements encoding.TextUnmarshaler. It ignores case.
func (j *Jitter) UnmarshalText(text []byte) error { return unmarshalWord(j, text) }

func unmarshalWord[T ~string](into *T, text []byte) error {
	*into = T(typed.Word(string(text)))
	return nil
}

// UnmarshalText implements encoding.TextUnmarshaler. It converts the period to whole s, m or h, so "10/s" becomes "10/1s".
func (r *RateLimit) UnmarshalText(text []byte) error {
	*r = RateLimit(text)
	if limit, err := typed.ParseRateLimit(string(text)); err == nil {
		*r = RateLimit(limit.Wire)
	} else if typed.Word(string(text)) == string(RateLimitNone) {
		*r = RateLimitNone
	}
	return nil
}

// UnmarshalText implements encoding.TextUnmarshaler. It converts a duration to a form that time.ParseDuration
// accepts, so "7d" becomes "168h0m0s".
func (r *Retention) UnmarshalText(text []byte) error {
	*r = Retention(text)
	if _, err := time.ParseDuration(string(text)); err == nil {
		return nil
	}
	if d, isDuration := r.Duration(); isDuration {
		*r = Retention(d.String())
	} else if typed.Word(string(text)) == string(RetentionForever) {
		*r = RetentionForever
	}
	return nil
}
