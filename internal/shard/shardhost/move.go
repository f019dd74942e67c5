package shardhost

// Verbs with which the dlq service runs a move on a router shard.
const (
	VerbMoveCount = "move-count" // MoveStep → MoveResult
	VerbMove      = "move"       // MoveStep → MoveResult
	VerbDLQMove   = "dlq-move"   // DLQMoveRequest → DLQMoveReply
)

// MoveStep counts or moves messages of the queues of one shard.
type MoveStep struct {
	Pattern string `json:"pattern"`
	To      string `json:"to"` // name of the target broker
	Task    string `json:"task,omitempty"`
	Limit   int    `json:"limit,omitempty"`
	// Repeated reports that the result of an earlier step was lost.
	Repeated bool       `json:"repeated,omitempty"`
	Cursor   MoveCursor `json:"cursor,omitzero"`
}

// MoveCursor is the position of a move within a shard, whose queues are moved in the order of their names.
type MoveCursor struct {
	Queue string `json:"queue,omitempty"` // all lower names are finished
	// Finished lists the parts of Queue that are finished. The shard defines their names.
	Finished []string `json:"finished,omitempty"`
}

// MoveResult is the reply to MoveStep. A step that has made progress does not return an error.
type MoveResult struct {
	Count  int64      `json:"count"`
	Kept   int64      `json:"kept,omitempty"`   // see wire.Task.Kept
	Queues int        `json:"queues,omitempty"` // number of matching queues; only for VerbMoveCount
	Next   MoveCursor `json:"next,omitzero"`
	Done   bool       `json:"done,omitempty"` // the shard is finished
}

// DLQMoveRequest writes dead letters of one queue from a DLQ shard to the queue's remote broker.
type DLQMoveRequest struct {
	Queue    string `json:"queue"`
	To       string `json:"to"`
	Repeated bool   `json:"repeated,omitempty"` // see MoveStep
	// Refs identifies the dead letters in the DLQ shard. The router counts each of them only once.
	Refs []string `json:"refs"`
	// DeadLetters holds one result of EncodeDeadLetter for each of Refs. If it is empty, the request reports
	// that the DLQ shard has removed these dead letters, so that the router can forget them.
	DeadLetters [][]byte `json:"dead_letters,omitempty"`
}

// DLQMoveReply is the reply to DLQMoveRequest.
type DLQMoveReply struct {
	// Stored is false if the queue cannot be on a remote broker, so its dead letters must stay in the mesh.
	Stored bool `json:"stored"`
}
