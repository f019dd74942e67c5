package wire

// QueueCountsRequest counts the messages of a queue. The reply is a clientwire.QueueCounts, or UNAVAILABLE if a shard or
// broker that may hold some of them does not respond.
type QueueCountsRequest struct {
	// Queue is /jobs/NAME, /queue/EXECUTION/ROUTE, or /queue/*/ROUTE for a route in all executions.
	Queue string `json:"queue"`
}

// Confine implements Confinable.
func (q *QueueCountsRequest) Confine(own Applications) error { return own.requireQueue(q.Queue, "") }

// HeldRequest counts the messages that executions hold for later delivery: those of joins, of waits for a signal and of
// final stages. No queue has these messages yet.
type HeldRequest struct {
	// Applications selects the stages of these applications.
	Applications Applications `json:"applications,omitempty"`
	// Execution selects the messages of one execution.
	Execution string `json:"execution,omitempty"`
}

// HeldPage is one router's reply to HeldRequest.
type HeldPage struct {
	ShardCoverage

	// Held holds the counts that are not zero, by shard and then by route. Two routers can report a shard that is moving.
	Held map[string]map[string]int64 `json:"held,omitempty"`
}
