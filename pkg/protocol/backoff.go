package protocol

// BackoffType determines how the retry delay grows.
type BackoffType string

// Backoff types. The first delay is backoff_ms, and no delay exceeds backoff_max_ms, which
// defaults to the larger of one hour and backoff_ms.
const (
	BackoffExponential BackoffType = "exponential" // doubles after each failure (the default)
	BackoffLinear      BackoffType = "linear"      // grows by backoff_ms after each failure
	BackoffFixed       BackoffType = "fixed"       // stays constant
)

// Jitter selects how a retry delay is shortened at random, so that messages that failed together
// are not retried together.
type Jitter string

// Jitter modes. A jittered delay is one of JitterSteps evenly spaced values.
const (
	JitterNone  Jitter = "none"  // the whole delay (the default)
	JitterEqual Jitter = "equal" // more than half of the delay, up to all of it
	JitterFull  Jitter = "full"  // more than zero, up to the whole delay
)
