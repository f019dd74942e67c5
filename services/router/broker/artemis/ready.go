//go:build !no_artemis

package artemis

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// RemoveReady deletes a message from the queue, using the management API. The result has no body.
func (b *Broker) RemoveReady(ctx context.Context, queue string, id protocol.MessageID) ([]driver.StoredMessage, error) {
	s, err := b.queueHandle(queue)
	if err != nil {
		return nil, err
	}
	found, err := b.list(ctx, s, queue, id, request{resource: onQueue(s.address), operation: "listMessagesAsJSON", arguments: []any{withID(id)}})
	if err != nil || len(found) == 0 {
		return nil, err
	}
	n, err := b.remove(ctx, s, found)
	return storedMessages(found[:n]), err
}
