package stores

import (
	"strconv"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Remote is a shard's attachment to a remote broker.
type Remote struct {
	broker.Remote

	// QueryError returns an error if the broker is unreachable or has stopped responding.
	QueryError func() error

	ID          string
	Store       broker.RemoteStore
	AckTemplate AckTemplate
	Caps        driver.Capabilities
	// CheckingEmpty holds the queues that are being checked for deletion. PausedQueues holds those
	// whose consumption is paused while a migration checks that they are empty.
	CheckingEmpty, PausedQueues map[string]bool
	PendingPublishes            int // sent but not confirmed
	// Detaching is set when the configuration no longer uses this connection. The shard detaches
	// from it once no message from it is unsettled, or at DetachDeadline.
	Detaching      bool
	DetachDeadline int64

	IsShared bool // other programs consume its queues
}

// Tracks reports whether a message of an execution needs a pending record on the broker. If other programs consume its
// queues, the shard may never see the message again, so only those that a join or a result depends on get one.
func (r *Remote) Tracks(m message.Membership) bool { return !r.IsShared || m != message.Membership{} }

// AckTemplate holds the pre-encoded, broker-specific parts of a publish receipt.
type AckTemplate struct {
	stream string // precedes the sequence number
	broker string // between the message id and the durability
}

// BuiltinAckTemplate is the template for publishes to the builtin broker.
var BuiltinAckTemplate = NewAckTemplate(builtin.Name)

// NewAckTemplate returns the template for publishes to the named broker.
func NewAckTemplate(name string) AckTemplate {
	return AckTemplate{
		stream: `{"stream":"WAYBILL_` + name + `","seq":`,
		broker: `","broker":"` + name + `","durability":"`,
	}
}

// AppendAck appends a protocol.PublishAck as JSON. It avoids encoding/json because it runs for
// every message.
func (w *AckTemplate) AppendAck(b []byte, r broker.Receipt, durability string, listeners int) []byte {
	b = append(b, w.stream...)
	b = strconv.AppendUint(b, r.Seq, 10)
	if r.Duplicate {
		b = append(b, `,"duplicate":true`...)
	}
	b = append(b, `,"message_id":"`...)
	b = append(b, uuid.UUID(r.ID).String()...)
	b = append(b, w.broker...)
	b = append(b, durability...)
	b = append(b, `","listeners":`...)
	b = strconv.AppendInt(b, int64(listeners), 10)
	return append(b, '}')
}
