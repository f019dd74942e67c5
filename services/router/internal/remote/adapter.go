package remote

import (
	"context"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
)

// adapter implements queue.Remote. It passes each call to the responsible part of the component.
type adapter struct{ *Component }

func (c adapter) UpdateDemand(q *queue.Queue)                   { c.demand.Update(q) }
func (c adapter) RefreshSegments(q *queue.Queue)                { c.segments.Refresh(q) }
func (c adapter) IsMigrating(q *queue.Queue) bool               { return c.segments.IsMigrating(q) }
func (c adapter) AwaitedBroker(q *queue.Queue) string           { return c.segments.AwaitedBroker(q) }
func (c adapter) MustPark(q *queue.Queue, e *broker.Entry) bool { return c.segments.MustPark(q, e) }
func (c adapter) EndBypass(q *queue.Queue)                      { c.segments.EndBypass(q) }
func (c adapter) PublishTag(q *queue.Queue) ledger.Key          { return c.segments.PublishTag(q) }

func (c adapter) OnPublishFinished(q *queue.Queue, stagedAt ledger.Key) {
	c.segments.OnPublishFinished(q, stagedAt)
}

func (c adapter) CheckOutbox(q *queue.Queue) error     { return c.Outbox.Check(q) }
func (c adapter) IsFlushingOutbox(q *queue.Queue) bool { return c.Outbox.IsFlushing(q) }
func (c adapter) OutboxLen(q *queue.Queue) int64       { return c.Outbox.Len(q) }
func (c adapter) OutboxErr(q *queue.Queue) error       { return c.Outbox.Err(q) }

func (c adapter) AddToOutbox(q *queue.Queue, m *broker.Message, size int, key *ledger.DedupKey, from queue.OutboxPublisher) error {
	return c.Outbox.Add(q, m, size, key, from)
}

func (c adapter) DiscardOutbox(q *queue.Queue) int64 {
	n, _ := c.Outbox.Discard(q, c.Outbox.NewestKey())
	return n
}

func (c adapter) MarkIncoming(meta *broker.Meta)               { c.Appender.Mark(meta) }
func (c adapter) Enqueue(q *queue.Queue, e *broker.Entry)      { c.Appender.Join(q, e) }
func (c adapter) Blocks(q *queue.Queue) bool                   { return c.Appender.Blocks(q) }
func (c adapter) OnGroupAdvanced(q *queue.Queue, group uint64) { c.Appender.OnGroupAdvanced(q, group) }
func (c adapter) TakeRecovered(q *queue.Queue)                 { c.Appender.TakeRecovered(q) }
func (c adapter) HeldCount(q *queue.Queue) int64               { return c.Appender.HeldCount(q) }

func (c adapter) HandOver(e *broker.Entry, meta broker.Meta) bool { return c.Handovers.Start(e, meta) }
func (c adapter) IsSpilling(q *queue.Queue) bool                  { return c.Spiller.IsSpilling(q) }
func (c adapter) SpillErr(q *queue.Queue) error                   { return c.Spiller.Err(q) }

func (c adapter) PendingBrokerOf(name string) string   { return c.Accounts.PendingBrokerOf(name) }
func (c adapter) HasPendingBrokers() bool              { return len(c.Stores.Placement.Pending) > 0 }
func (c adapter) ExpectedOnBrokers(name string) int64  { return c.Accounts.ExpectedOnBrokers(name) }
func (c adapter) Expect(name string) queue.Expectation { return c.Accounts.Expect(name) }
func (c adapter) IsChanging(name string) bool          { return c.Accounts.IsChanging(name) }
func (c adapter) ReviewIdle(name string)               { c.Trimmer.Review(name) }

func (c adapter) DeleteQueue(name string) {
	c.Kept.ReleaseAll(name)
	c.Accounts.DeleteRemoteQueue(name)
}

func (c adapter) BrokersOf(name string) (all []queue.RemoteQueue) {
	for _, rq := range c.Stores.BrokersOf(name) {
		all = append(all, &rq)
	}
	return all
}

func (c adapter) QueryDepth(q *queue.Queue, done func(driver.Depth, error)) {
	c.Stores.QueryDepth(q.Remote(), q.Name, done)
}

func (c adapter) DeadLetterSearch(name string, id protocol.MessageID, checksReady bool) func(context.Context) queue.SearchResult {
	var queues []brokerpool.Queue
	if checksReady {
		queues = c.Stores.RemoteQueuesNamed(name)
	}
	return func(ctx context.Context) queue.SearchResult {
		return c.deps.Pool.Current().SearchDeadLetter(ctx, queues, name, id)
	}
}
