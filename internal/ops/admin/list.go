package admin

import (
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
)

// readPages returns the items of all pages of a listing. next returns the items of a page and whether more follow, and
// changes *q into the request for the next page.
func readPages[Q, P, T any](ctx context.Context, nc *nats.Conn, op wire.Operation[Q, P], q *Q, next func(P) ([]T, bool)) ([]T, error) {
	all := []T{}
	for {
		page, err := requestPage(ctx, nc, op, *q)
		if err != nil {
			return nil, err
		}
		items, more := next(page)
		if all = append(all, items...); !more {
			return all, nil
		}
	}
}

// last returns the last item, or the zero value if there is none.
func last[T any](items []T) (item T) {
	if len(items) > 0 {
		item = items[len(items)-1]
	}
	return item
}

// AllWorkers returns all registered workers, sorted by ID.
func AllWorkers(ctx context.Context, nc *nats.Conn, q wire.WorkersRequest) ([]wire.Worker, error) {
	return readPages(ctx, nc, wire.OpWorkers, &q, func(p wire.WorkersPage) ([]wire.Worker, bool) {
		q.After = last(p.Workers).ID
		return p.Workers, p.More
	})
}

// AllSubscriptions returns all subscriptions that match q.
func AllSubscriptions(ctx context.Context, nc *nats.Conn, q wire.SubscriptionsRequest) ([]wire.SubscriptionInfo, error) {
	return readPages(ctx, nc, wire.OpSubscription, &q, func(p wire.SubscriptionsPage) ([]wire.SubscriptionInfo, bool) {
		q.Offset += len(p.Subscriptions)
		return p.Subscriptions, p.More
	})
}

// AllObservers returns all observers and consumer groups that match q, sorted by queue.
func AllObservers(ctx context.Context, nc *nats.Conn, q wire.ObserversRequest) ([]wire.ObserverInfo, error) {
	return readPages(ctx, nc, wire.OpObservers, &q, func(p wire.ObserversPage) ([]wire.ObserverInfo, bool) {
		q.After = p.Next
		return p.Observers, p.Next != ""
	})
}

// AllWebhooks returns all webhooks, sorted by name.
func AllWebhooks(ctx context.Context, nc *nats.Conn, q wire.WebhooksRequest) ([]wire.Webhook, error) {
	return readPages(ctx, nc, wire.OpWebhooks, &q, func(p wire.WebhooksPage) ([]wire.Webhook, bool) {
		q.After = last(p.Webhooks).Name
		return p.Webhooks, p.More
	})
}

// AllTasks returns all tasks, newest first.
func AllTasks(ctx context.Context, nc *nats.Conn, q wire.TasksRequest) ([]wire.Task, error) {
	return readPages(ctx, nc, wire.OpTasks, &q, func(p wire.TasksPage) ([]wire.Task, bool) {
		q.Before = last(p.Tasks).CreatedAt
		return p.Tasks, p.More
	})
}
