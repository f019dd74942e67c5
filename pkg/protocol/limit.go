package protocol

import "time"

// Protocol defaults and limits.
const (
	DefaultMaxRetries  = 3       // failed attempts before a message is dead-lettered
	DefaultBackoffMs   = 1000    // base of the retry delay, milliseconds
	DefaultConcurrency = 10      // concurrent deliveries per subscription
	DefaultTimeoutMs   = 1800000 // a delivery's time limit on a queue: 30 minutes

	DefaultIncompatibleGraceMs = 3600000 // a message's wait for a worker that can decode it: one hour
	// DefaultObserverTimeoutMs and MaxObserverTimeoutMs are the default and maximum time limits of
	// a delivery to an observer (a durable topic subscriber).
	DefaultObserverTimeoutMs = 30000
	MaxObserverTimeoutMs     = DefaultTimeoutMs
	MaxConcurrency           = 65536
	MaxMaxRetries            = 1000000
	DedupWindow              = 2 * time.Minute
	// ClientPingInterval is how often the SDK and the services check that their NATS server responds.
	// They leave a node of a cluster after four intervals without the input that they expect.
	ClientPingInterval = time.Second
	// ClientMaxPingsOutstanding unanswered pings close the connection to a single NATS server, after
	// about KeepaliveTimeout.
	ClientMaxPingsOutstanding = 14

	DefaultMaxPayload = 1 << 20 // bytes
	MaxHeaderBytes    = 64 << 10
	MaxErrorText      = 8 << 10 // bytes of error text stored; truncated at a rune boundary
	MaxDedupID        = 512
)
