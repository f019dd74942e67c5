//go:build !no_rabbitmq

package rabbitmq

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// BrowseReady returns the first messages of the main queue. It consumes the whole queue without
// acknowledging, so the broker requeues the messages in order.
func (b *Broker) BrowseReady(ctx context.Context, queue string, limit int) ([]driver.StoredMessage, error) {
	n, err := b.namesOf(queue)
	if err != nil {
		return nil, err
	}
	return b.browse(ctx, browser{name: n.queue}, n, limit, protocol.MessageID{})
}

// RemoveReady deletes a message from the main queue.
func (b *Broker) RemoveReady(ctx context.Context, queue string, id protocol.MessageID) (int64, error) {
	n, err := b.namesOf(queue)
	if err != nil {
		return 0, err
	}
	return b.applyOp(ctx, browser{name: n.queue}, n, driver.AdminOp{ID: id}, nil)
}
