package wire

// RetryAction is the retry service's decision on an unacknowledged delivery. The set of actions is
// fixed. A router lists those that it supports in DecideRequest.Actions.
type RetryAction string

// Retry actions.
const (
	ActionSettle     RetryAction = "settle"      // remove the message; no further delivery
	ActionRetryAt    RetryAction = "retry_at"    // transfer the message to the retry service until it is due
	ActionHold       RetryAction = "hold"        // keep the message in its queue position until it is due
	ActionDeadLetter RetryAction = "dead_letter" // dead-letter the message
	ActionReturn     RetryAction = "return"      // redeliver in place when due, without consuming an attempt
)
