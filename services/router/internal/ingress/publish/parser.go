package publish

import (
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Parser validates the messages that reach an execution inside other requests, as if each were a publish.
// *ingress.Ingress implements it. It is safe for concurrent use.
type Parser interface {
	// ParseStart validates the messages of a start request.
	ParseStart(execution string, q *clientwire.ExecutionStartRequest) ([]Request, error)
	// ParseFollowUps validates a frame of follow-ups.
	ParseFollowUps(execution string, frame []byte) ([]Request, error)
	// ParseCompletion validates a completion message.
	ParseCompletion(execution string, c *clientwire.Completion) (*Request, error)
}
