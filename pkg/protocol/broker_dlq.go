package protocol

// Verbs under SubjectRouterShard for dead letters on remote brokers. The DLQ service uses them to
// list, show, redrive and discard dead letters that it does not store itself. They have no
// responders if the mesh has no remote broker.
const (
	// VerbDLQList lists dead letters: BrokerDLQListRequest → BrokerDLQPage.
	VerbDLQList = "dlq-list"
	// VerbDLQOp redrives or discards dead letters: BrokerDLQOpRequest → DLQOpReply.
	VerbDLQOp = "dlq-op"
)

// BrokerDLQListRequest lists the oldest dead letters that remote brokers hold for a shard's queues.
// It selects a queue, the subscribers of a topic, an execution or a message. Without a selector it
// covers all queues.
type BrokerDLQListRequest struct {
	Queue     string `json:"queue,omitempty"`
	Topic     string `json:"topic,omitempty"`
	Execution string `json:"execution,omitempty"`
	MessageID string `json:"message_id,omitempty"`
	// CachedOnly looks for MessageID only where the router last saw it. Otherwise the search may
	// read every dead letter.
	CachedOnly bool `json:"cached_only,omitempty"`
	// Limit is the maximum number of dead letters read from each queue. With 0, only the total is
	// returned.
	Limit int `json:"limit,omitempty"`
	// Skip omits this many of the oldest dead letters, to continue after a reply that reached the
	// size limit.
	Skip int `json:"skip,omitempty"`
	// Payloads includes payloads in the reply.
	Payloads bool `json:"payloads,omitempty"`
}

// BrokerDLQPage is the reply to BrokerDLQListRequest. Dead letters keep their order within a queue,
// and queues are merged by failure time. Headers and payloads are included if MessageID was set.
// The list is cut short if the reply would be too large.
type BrokerDLQPage struct {
	DeadLetters []DeadLetter `json:"dead_letters"`
	Total       int64        `json:"total"`
	// Order holds each dead letter's sort key in Unix nanoseconds. The key is its last failure
	// time, or that of a dead letter ahead of it in its queue, so that sorting preserves the
	// queue's order.
	Order []int64 `json:"order,omitempty"`
	// UnavailableBrokers lists the brokers that could not be queried, each with the reason.
	UnavailableBrokers []string `json:"unavailable_brokers,omitempty"`
}

// BrokerDLQOpRequest redrives or discards dead letters that remote brokers hold for a shard's
// queues. It selects a message, a queue, the subscribers of a topic or an execution. Without a
// selector it affects all current dead letters.
type BrokerDLQOpRequest struct {
	Action     string `json:"action"` // redrive or discard
	MessageID  string `json:"message_id,omitempty"`
	CachedOnly bool   `json:"cached_only,omitempty"` // look for MessageID only where the router last saw it
	Queue      string `json:"queue,omitempty"`
	Topic      string `json:"topic,omitempty"`
	Execution  string `json:"execution,omitempty"`
	Actor      string `json:"actor,omitempty"` // requester, recorded in the history of redriven messages
}
