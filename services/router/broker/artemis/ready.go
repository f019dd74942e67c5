//go:build !no_artemis

package artemis

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// RemoveReady deletes a message from the queue, using the management API. The result has no body. The
// broker lists only the first messages of a queue, so for a later one the result has only what the ID
// encodes.
func (b *Broker) RemoveReady(ctx context.Context, queue string, id protocol.MessageID) ([]driver.StoredMessage, error) {
	s, err := b.queueHandle(queue)
	if err != nil {
		return nil, err
	}
	listed, err := b.FindReady(ctx, queue, id)
	if err != nil {
		return nil, err
	}
	replies, err := b.call(ctx, request{resource: onQueue(s.address), operation: "removeMessages", arguments: []any{withID(id)}})
	if err != nil {
		return nil, err
	}
	n, err := replies[0].number()
	if err == nil && n == 0 && id.Version() == driver.ExternalIDVersion { // only Waybill's own copy has the ID in a header
		return nil, protocol.Errorf(protocol.CodeUnsupported, "an external message has no id on the broker; remove it with the Artemis console")
	}
	if len(listed) == 0 {
		m := &message.Message{ID: id, PublishedAt: time.Unix(id.Time().UnixTime()).UnixNano()}
		listed = []driver.StoredMessage{{Message: m, BrokerQueue: s.address}}
	}
	return slices.Repeat(listed[:1], int(n)), b.Wrap("failed to remove a message from "+s.address, err)
}
