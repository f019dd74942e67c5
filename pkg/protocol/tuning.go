package protocol

// BackoffType determines how the retry delay grows.
type BackoffType string

// Backoff types. The first delay is backoff_ms, and no delay exceeds the larger of one hour and
// backoff_ms.
const (
	BackoffExponential BackoffType = "exponential" // doubles after each failure (the default)
	BackoffLinear      BackoffType = "linear"      // grows by backoff_ms after each failure
	BackoffFixed       BackoffType = "fixed"       // stays constant
)

// Tuning holds the queue_config options of an observer (a durable topic subscriber) that have no
// field of their own in SubscriptionSpec.
type Tuning struct {
	// BackoffType is empty if unset. The default is BackoffExponential.
	BackoffType BackoffType `json:"backoff_type,omitempty"`
	// DelayMs is the delay between a message's publish and its first delivery.
	DelayMs int64 `json:"delay_ms,omitempty"`
	// NoDelay distinguishes an explicit delay of zero from an unset DelayMs.
	NoDelay bool `json:"no_delay,omitempty"`
	// VisibilityMs is a delivery time limit in addition to timeout_ms. 0 disables it.
	VisibilityMs int64 `json:"visibility_ms,omitempty"`
	// Serial treats all messages of a FIFO queue as one group.
	Serial bool `json:"serial,omitempty"`
	// GroupField names the field of a JSON payload that holds the message's group in a FIFO queue.
	// If the field is not a non-empty string or a number, the publisher's HeaderGroup applies.
	GroupField string `json:"group_field,omitempty"`
}
