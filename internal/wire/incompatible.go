package wire

// IncompatibleRemedy tells an operator what to do about IncompatibleMessages.
const IncompatibleRemedy = "Run a worker whose version can decode them. They are dead-lettered if every worker still refuses them after the queue's incompatible_grace_ms (default 1 hour)."

// IncompatibleMessages describes the messages of a queue that workers have handed back with protocol.Incompatible.
type IncompatibleMessages struct {
	// Count is the number of these messages. They also count as ready or in flight.
	Count int64 `json:"count"`
	// Error and Worker are the error text and the worker's name of the latest refusal.
	Error  string `json:"error,omitempty"`
	Worker string `json:"worker,omitempty"`
	// Remedy is IncompatibleRemedy. Routers omit it.
	Remedy string `json:"remedy,omitempty"`
}
