package wire

import "github.com/waybill-mq/waybill/pkg/protocol"

// DecideRequest requests an action from the retry service for each unacknowledged delivery. The
// reply lists decisions in the order of Items. The request has no side effects and can be repeated.
type DecideRequest struct {
	Items []DecideItem `json:"items"`
}

// DecideItem describes one unacknowledged delivery.
type DecideItem struct {
	Outcome    protocol.Outcome `json:"outcome"`
	At         int64            `json:"at"` // end of the delivery, in Unix nanoseconds
	Attempt    uint32           `json:"attempt"`
	WorkerLost uint32           `json:"worker_lost,omitempty"` // earlier deliveries whose worker was lost
	Incomplete uint32           `json:"incomplete,omitempty"`  // earlier deliveries that ended without a final outcome
	MaxRetries int              `json:"max_retries"`
	BackoffMs  int64            `json:"backoff_ms"`
	// BackoffType is treated as BackoffExponential if it is empty or unknown.
	BackoffType protocol.BackoffType `json:"backoff_type,omitempty"`
	// BackoffMaxMs caps the retry delay; 0 means the larger of one hour and BackoffMs. An empty
	// BackoffJitter means JitterNone.
	BackoffMaxMs  int64           `json:"backoff_max_ms,omitempty"`
	BackoffJitter protocol.Jitter `json:"backoff_jitter,omitempty"`
	// JitterStep, from 0 to JitterSteps-1, selects the jittered delay. The router draws it at random.
	JitterStep uint8 `json:"jitter_step,omitempty"`
	// FIFO reports that the message must keep its queue position during the retry delay.
	FIFO bool `json:"fifo,omitempty"`
	// RetryAfterMs is the minimum delay that the worker requested (HeaderRetryAfter).
	RetryAfterMs int64 `json:"retry_after_ms,omitempty"`
	// GraceOver reports that every worker has refused an incompatible message, and that its grace period has ended.
	GraceOver bool `json:"grace_over,omitempty"`
}

// DecideReply is the reply to DecideRequest.
type DecideReply struct {
	Items []Decision `json:"items"`
}

// Decision holds the action for one delivery and the message's updated counts.
type Decision struct {
	Action     RetryAction     `json:"action"`
	Due        int64           `json:"due,omitempty"` // earliest redelivery in Unix nanoseconds, for retry_at, hold and return
	Attempt    uint32          `json:"attempt"`       // attempt number of the next delivery
	WorkerLost uint32          `json:"worker_lost,omitempty"`
	Incomplete uint32          `json:"incomplete,omitempty"`
	Reason     protocol.Reason `json:"reason,omitempty"` // set for dead_letter
}

// RetryAction is the retry service's decision on an unacknowledged delivery. A new action needs a
// format level, because an older router would requeue the message instead.
type RetryAction string

// Retry actions.
const (
	ActionSettle     RetryAction = "settle"      // remove the message; no further delivery
	ActionRetryAt    RetryAction = "retry_at"    // transfer the message to the retry service until it is due
	ActionHold       RetryAction = "hold"        // keep the message in its queue position until it is due
	ActionDeadLetter RetryAction = "dead_letter" // dead-letter the message
	ActionReturn     RetryAction = "return"      // redeliver in place when due, without consuming an attempt
)

// JitterSteps is the number of values that a jittered delay can take. It is small because RabbitMQ
// needs one holding queue for each distinct delay.
const JitterSteps = 8
