package driver

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// ReadyAdmin reads and removes the ready messages of a queue that has no consumer. The remaining
// messages must keep their order and their attempt counts. A method returns errors.ErrUnsupported if its
// capability is ReadyNever.
type ReadyAdmin interface {
	// BrowseReady returns the first n ready messages in delivery order; see Capabilities.Peek.
	BrowseReady(ctx context.Context, queue string, n int) ([]StoredMessage, error)
	// RemoveReady deletes the ready message with the given ID and returns the deleted copies, which need
	// no body; see Capabilities.Cancel. It returns UNSUPPORTED if it cannot search for that ID.
	RemoveReady(ctx context.Context, queue string, id protocol.MessageID) ([]StoredMessage, error)
}

// ExternalIDVersion is the UUID version of the IDs that drivers derive for the messages of other programs.
const ExternalIDVersion = 8

// ReadyAccess states when an operator can reach the ready messages inside a broker.
type ReadyAccess uint8

// The values of ReadyAccess.
const (
	ReadyNever    ReadyAccess = iota
	ReadyWhenIdle             // while the queue is paused or has no consumer
	ReadyAlways
)

// capability describes a. done is the past participle of the operation.
func (a ReadyAccess) capability(name, done string) Capability {
	switch a {
	case ReadyAlways:
		return Capability{name, yes, "every ready message can be " + done}
	case ReadyWhenIdle:
		return Capability{name, "when idle", "messages inside the broker can be " + done + " while their queue is paused or has no consumer"}
	default:
		return Capability{name, no, "only messages that the router has prefetched can be " + done}
	}
}
