package protocol

// Kind is the type of a subscription.
type Kind string

// Subscription kinds.
const (
	// KindWork consumes a queue in competition with its other consumers. It is the default.
	KindWork Kind = "work"
	// KindListen receives a copy of each topic message while the worker is connected. Each message
	// has one attempt, and a failure dead-letters only this subscription's copy. Unhandled messages
	// are discarded when the worker leaves.
	KindListen Kind = "listen"
	// KindObserve receives a copy of each topic message through a durable queue that belongs to the
	// observer or its consumer group. Retries do not affect other subscribers.
	KindObserve Kind = "observe"
)
