package admin

import (
	"context"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Observers returns one page of observers (durable topic subscribers) and consumer groups, sorted
// by queue.
func (c *Client) Observers(ctx context.Context, q protocol.ObserversRequest) (protocol.ObserversPage, error) {
	return mesh.Query[protocol.ObserversPage](ctx, c.nc, protocol.SubjectObservers, q)
}

// RemoveObserver removes an observer or consumer group and discards its messages. It returns
// CONFLICT if a worker is still subscribed.
func (c *Client) RemoveObserver(ctx context.Context, q protocol.ObserverRemoveRequest) (protocol.ObserverRemoveReply, error) {
	return mesh.Request[protocol.ObserverRemoveReply](ctx, c.nc, protocol.SubjectObserverRemove, q)
}

// AllObservers returns all observers and consumer groups that match q, sorted by queue.
func (c *Client) AllObservers(ctx context.Context, q protocol.ObserversRequest) ([]protocol.ObserverInfo, error) {
	all := []protocol.ObserverInfo{}
	for {
		page, err := requestPage(ctx, c.Observers, q)
		if err != nil {
			return nil, err
		}
		all = append(all, page.Observers...)
		if page.Next == "" {
			return all, nil
		}
		q.After = page.Next
	}
}
