package clientwire

// RevalidateRequest checks whether deliveries of one shard are still assigned to a worker. Each
// delivery is identified by the last token of its reply subject. The request is sent to
// SubjectRevalidate. It postpones the backstop timeout of each valid delivery whose handler has started, so it must not
// list an overdue one.
type RevalidateRequest struct {
	WorkerID string   `json:"worker_id"`
	Tokens   []string `json:"tokens"`
	// Unstarted lists those of Tokens whose handlers have not started.
	Unstarted []string `json:"unstarted,omitempty"`
}

// RevalidateReply classifies the tokens of a RevalidateRequest. A token in
// neither list is undecided, for example during a failover: a running handler
// continues, no handler starts, and the worker repeats the request.
type RevalidateReply struct {
	// Valid deliveries are assigned to the worker.
	Valid []string `json:"valid,omitempty"`
	// Revoked deliveries were reassigned, timed out or removed. The worker does
	// not start them and cancels their handlers.
	Revoked []string `json:"revoked,omitempty"`
}
