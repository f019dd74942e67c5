package admin

import (
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// readPages returns the items of all pages of a listing. next returns the items of a page and whether more follow, and
// changes *q into the request for the next page.
func readPages[Q, P, T any](ctx context.Context, nc *nats.Conn, op protocol.Operation[Q, P], q *Q, next func(P) ([]T, bool)) ([]T, error) {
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
func AllWorkers(ctx context.Context, nc *nats.Conn, q protocol.WorkersRequest) ([]protocol.Worker, error) {
	return readPages(ctx, nc, protocol.OpWorkers, &q, func(p protocol.WorkersPage) ([]protocol.Worker, bool) {
		q.After = last(p.Workers).ID
		return p.Workers, p.More
	})
}

// AllSubscriptions returns all subscriptions that match q.
func AllSubscriptions(ctx context.Context, nc *nats.Conn, q protocol.SubscriptionsRequest) ([]protocol.SubscriptionInfo, error) {
	return readPages(ctx, nc, protocol.OpSubscription, &q, func(p protocol.SubscriptionsPage) ([]protocol.SubscriptionInfo, bool) {
		q.Offset += len(p.Subscriptions)
		return p.Subscriptions, p.More
	})
}

// AllObservers returns all observers and consumer groups that match q, sorted by queue.
func AllObservers(ctx context.Context, nc *nats.Conn, q protocol.ObserversRequest) ([]protocol.ObserverInfo, error) {
	return readPages(ctx, nc, protocol.OpObservers, &q, func(p protocol.ObserversPage) ([]protocol.ObserverInfo, bool) {
		q.After = p.Next
		return p.Observers, p.Next != ""
	})
}

// AllWebhooks returns all webhooks, sorted by name.
func AllWebhooks(ctx context.Context, nc *nats.Conn, q protocol.WebhooksRequest) ([]protocol.Webhook, error) {
	return readPages(ctx, nc, protocol.OpWebhooks, &q, func(p protocol.WebhooksPage) ([]protocol.Webhook, bool) {
		q.After = last(p.Webhooks).Name
		return p.Webhooks, p.More
	})
}

// AllSchedules returns all schedules, sorted by name.
func AllSchedules(ctx context.Context, nc *nats.Conn, q protocol.SchedulesRequest) ([]protocol.Schedule, error) {
	return readPages(ctx, nc, protocol.OpSchedules, &q, func(p protocol.SchedulesPage) ([]protocol.Schedule, bool) {
		q.After = last(p.Schedules).Name
		return p.Schedules, p.More
	})
}

// AllTasks returns all tasks, newest first.
func AllTasks(ctx context.Context, nc *nats.Conn, q protocol.TasksRequest) ([]protocol.Task, error) {
	return readPages(ctx, nc, protocol.OpTasks, &q, func(p protocol.TasksPage) ([]protocol.Task, bool) {
		q.Before = last(p.Tasks).CreatedAt
		return p.Tasks, p.More
	})
}
