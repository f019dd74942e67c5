package wire

import "time"

// Protocol defaults and limits.
const (
	// DefaultObserverGraceMs is how long a disconnected observer's ID stays reserved by default,
	// and DefaultSubscriberRetentionMs how long its queue keeps receiving the topic.
	DefaultObserverGraceMs       = 30000
	DefaultSubscriberRetentionMs = 30000

	MaxBackoffCap   = time.Hour // default maximum retry delay, unless backoff_ms is larger
	MaxRedeliveries = 20        // deliveries lost with a worker, or ended without a final outcome, before dead-lettering
	LoadInterval    = time.Second

	// PingInterval is how long a client may be silent before the embedded NATS server pings it. A worker's
	// keepalives are frequent enough to prevent these pings.
	PingInterval = 5 * time.Second
	// MaxPingsOutstanding unanswered pings close a connection. A frozen peer is
	// therefore disconnected after 15 to 20 s.
	MaxPingsOutstanding = 2
)

// SuspectThreshold is the number of workers that must be lost while handling a message before the
// message is suspected of crashing them. A worker receives only one such message at a time.
const SuspectThreshold = 3
