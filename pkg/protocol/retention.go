package protocol

import "time"

// Retention is how long the queue of an offline observer (durable topic subscriber) or consumer
// group keeps receiving its topic: RetentionForever, or a duration such as "0s", "90s" or "24h".
// The empty value means unset.
type Retention string

// RetentionForever keeps a queue subscribed until an operator removes it.
const RetentionForever Retention = "forever"

// Duration returns the retention period. It reports false if r is unset, invalid or RetentionForever.
func (r Retention) Duration() (time.Duration, bool) {
	d, err := time.ParseDuration(string(r))
	return d, err == nil
}

func (r Retention) isValid() bool {
	d, ok := r.Duration()
	return r == RetentionForever || ok && d >= 0 && d.Milliseconds() <= MaxDurationMs
}
