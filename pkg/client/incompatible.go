package client

// Incompatible marks err as the reason that this worker cannot decode a message that another version may. When a
// Handler or a job's function returns the result, the mesh offers the message to the queue's other workers. That
// consumes no attempt, and the message keeps its position in a FIFO group. If every worker still refuses it after
// IncompatibleGrace, it is dead-lettered with err's text. The queue's status shows that text, so omit payload values.
func Incompatible(err error) error { return &incompatibleError{markedError{err, "incompatible"}} }

type incompatibleError struct{ markedError }
