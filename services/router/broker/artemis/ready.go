//go:build !no_artemis

package artemis

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// RemoveReady deletes a message from the queue, using the management API.
func (b *Broker) RemoveReady(ctx context.Context, queue string, id protocol.MessageID) (int64, error) {
	s, err := b.queueHandle(queue)
	if err != nil {
		return 0, err
	}
	replies, err := b.call(ctx, request{resource: onQueue(s.address), operation: "removeMessages", arguments: []any{withID(id)}})
	if err != nil {
		return 0, err
	}
	n, err := replies[0].number()
	return n, b.Wrap("failed to remove a message from "+s.address, err)
}
