package protocol

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// Retention is how long the queue of an offline observer (durable topic subscriber) or consumer
// group keeps receiving its topic: RetentionForever, or a duration such as "0s", "90s" or "7d".
// The empty value means unset.
type Retention string

// RetentionForever keeps a queue subscribed until an operator removes it.
const RetentionForever Retention = "forever"

// Duration returns the retention period. It reports false if r is unset, invalid or RetentionForever.
func (r Retention) Duration() (time.Duration, bool) {
	d, err := typed.ParseDuration(string(r))
	return d, err == nil
}
