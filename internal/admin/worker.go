package admin

import (
	"context"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Workers returns one page of registered workers, sorted by ID.
func (c *Client) Workers(ctx context.Context, q protocol.WorkersRequest) (protocol.WorkersPage, error) {
	return mesh.Query[protocol.WorkersPage](ctx, c.nc, protocol.SubjectWorkers, q)
}

// Subscriptions returns one page of subscriptions.
func (c *Client) Subscriptions(ctx context.Context, q protocol.SubscriptionsRequest) (protocol.SubscriptionsPage, error) {
	return mesh.Query[protocol.SubscriptionsPage](ctx, c.nc, protocol.SubjectSubscription, q)
}

// Functions returns the functions that workers serve.
func (c *Client) Functions(ctx context.Context, q protocol.FunctionsRequest) (protocol.FunctionsPage, error) {
	return mesh.Query[protocol.FunctionsPage](ctx, c.nc, protocol.SubjectFunctions, q)
}

// Policy returns a queue's retry policy.
func (c *Client) Policy(ctx context.Context, q protocol.PolicyRequest) (protocol.Policy, error) {
	return mesh.Query[protocol.Policy](ctx, c.nc, protocol.SubjectPolicy, q)
}

// AllSubscriptions returns all subscriptions that match q.
func (c *Client) AllSubscriptions(ctx context.Context, q protocol.SubscriptionsRequest) ([]protocol.SubscriptionInfo, error) {
	all := []protocol.SubscriptionInfo{}
	for {
		page, err := requestPage(ctx, c.Subscriptions, q)
		if err != nil {
			return nil, err
		}
		all = append(all, page.Subscriptions...)
		if !page.More || len(page.Subscriptions) == 0 {
			return all, nil
		}
		q.Offset += len(page.Subscriptions)
	}
}

// AllWorkers returns all registered workers, sorted by ID.
func (c *Client) AllWorkers(ctx context.Context, q protocol.WorkersRequest) ([]protocol.Worker, error) {
	all := []protocol.Worker{}
	for {
		page, err := requestPage(ctx, c.Workers, q)
		if err != nil {
			return nil, err
		}
		all = append(all, page.Workers...)
		if !page.More || len(page.Workers) == 0 {
			return all, nil
		}
		q.After = all[len(all)-1].ID
	}
}
