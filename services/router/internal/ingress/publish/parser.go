package publish

import (
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Parser validates the messages that reach an execution inside other requests, as if each were a publish.
// *ingress.Ingress implements it. It is safe for concurrent use.
type Parser interface {
	// ParseStart validates the input of a start request.
	ParseStart(execution string, q *clientwire.ExecutionStartRequest) ([]Request, error)
	// ParseFollowUps validates a frame of follow-ups.
	ParseFollowUps(execution string, frame []byte) ([]Request, error)
	// ParseEnding validates the ending of a start or a close.
	ParseEnding(execution string, e clientwire.Ending) (Ending, error)
}

// Ending is a valid clientwire.Ending. Either message may be nil.
type Ending struct{ Final, OnEnd *Request }

// Size returns the bytes of the messages' headers and bodies.
func (e Ending) Size() (size int64) {
	for _, r := range []*Request{e.Final, e.OnEnd} {
		if r != nil {
			size += r.Size
		}
	}
	return size
}

// Wait describes the signals for the first of which the message of a join waits.
type Wait struct {
	Names     []string
	Takes     bool  // see clientwire.SignalTake
	TimeoutMs int64 // 0 means no limit
}
