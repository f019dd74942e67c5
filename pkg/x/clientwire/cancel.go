package clientwire

// VerbCancel is the verb under SubjectWorker on which a worker receives a CancelSignal. The worker
// does not reply, and need not subscribe.
const VerbCancel = "cancel"

// CancelSignal notifies a worker that the message of one of its deliveries was cancelled. The worker
// should stop the handler. Any outcome of the delivery is ignored.
type CancelSignal struct {
	Shard     string `json:"shard"`
	Token     string `json:"token"` // the last token of the delivery's reply subject
	MessageID string `json:"message_id"`
	Actor     string `json:"actor"`
}
