package stall

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

// explain returns the most specific cause of a stall, and its description. Faults of the storage and the
// brokers come first, because they also keep an operator from fixing the other causes.
func (c *check) explain(e *evidence) (cause wire.StallCause, detail string) {
	switch {
	case c.storage.Full:
		return wire.StallStorageFull, "the shard cannot commit because NATS storage is full"
	case c.storage.Err != nil:
		return wire.StallStorageUnavailable, describe(c.storage.Err)
	}
	if err := c.Emitter.Err(e.queue); err != nil {
		return wire.StallFollowUpsRefused, describe(err)
	}
	for i := range e.remotes {
		if cause, detail = e.remotes[i].explainFault(); cause != "" {
			return cause, detail
		}
		if e.spillErr != nil && e.remotes[i].ready > 0 {
			return wire.StallPrefetchFull, "blocked messages fill the prefetch window and cannot be moved into the mesh: " + describe(e.spillErr)
		}
	}
	if cause, detail = e.explainQueue(); cause != "" {
		return cause, detail
	}
	if awaited := c.Queues.Remote.AwaitedBroker(e.queue); awaited != "" {
		return wire.StallMigrationWaiting, "later messages wait until broker " + c.Stores.Placement.NameOf(awaited) + " has drained"
	}
	for i := range e.remotes {
		r := &e.remotes[i]
		switch {
		case r.ready <= 0:
		case r.hasOtherConsumers(e.queue.IsFIFO()):
			return wire.StallExternalConsumer, "broker " + r.name + " has another consumer of the queue and sends this mesh no messages"
		default:
			return wire.StallUnknown, "broker " + r.name + " reports ready messages but sends none"
		}
	}
	return wire.StallUnknown, "the router holds ready messages but delivers none"
}

// explainFault returns the cause if the broker fails or refuses an operation, and "" otherwise.
func (r *remoteEvidence) explainFault() (cause wire.StallCause, detail string) {
	switch {
	case r.queryErr != nil && (r.ready > 0 || r.PendingCopies > 0):
		return wire.StallBrokerUnavailable, describe(r.queryErr)
	case r.ConsumeErr != nil && r.ready > 0:
		cause = wire.StallConsumerRefused
		if strings.Contains(strings.ToLower(r.ConsumeErr.Error()), "exclusive") { // no client library has an error type for this
			cause = wire.StallExternalConsumer
		}
		return cause, "failed to consume from broker " + r.name + ": " + describe(r.ConsumeErr)
	case r.PendingCopies > 0:
		detail = "broker " + r.name + " has not confirmed a retry or dead letter"
		if err := cmp.Or(r.publishErr, r.CopyErr); err != nil {
			detail += ": " + describe(err)
		}
		return wire.StallCopyRefused, detail
	}
	return "", ""
}

// hasOtherConsumers reports whether the last poll found a consumer or an unsettled delivery that is not
// the shard's. Depth.Active counts one or the other, depending on the broker.
func (r *remoteEvidence) hasOtherConsumers(isFIFO bool) bool {
	own := max(1, r.live)
	if isFIFO { // RabbitMQ counts only the single active consumer, which would have received the ready messages
		own = r.live
	}
	return r.sample.OtherConsumers > 0 || r.sample.Unacked > r.live || r.sample.Active > own
}

// explainQueue returns the cause if it is in the queue or its workers, and "" otherwise.
func (e *evidence) explainQueue() (cause wire.StallCause, detail string) {
	q, w := e.queue, &e.waiting
	switch {
	case q.Jobs != nil && q.Jobs.Definition == nil:
		return wire.StallQueueUndefined, "the named queue has jobs but no definition"
	case q.Limiter.IsIssuerUnavailable():
		return wire.StallStorageUnavailable, "the shard that issues the permits of the route's rate limit has no owner or cannot commit"
	case q.Limiter.IsConcurrencyUnavailable():
		return wire.StallStorageUnavailable, "the route's concurrency limit issues no permits, because a shard has no owner or waits for the handlers of its previous owner"
	case q.Deciding() > 0:
		return wire.StallRetryUnavailable, "failed deliveries wait for a decision of the retry service"
	case w.Deliverable > 0 && e.idle.LimitedUser != "":
		return wire.StallUserLimit, "user " + e.idle.LimitedUser + " has reached its limit in_flight_mib"
	case w.Deliverable > 0 && e.idle.Refusing:
		return wire.StallWorkerRefusing, "the workers requeue every delivery or cannot be reached"
	case w.Overdue > 0:
		return wire.StallHandlerOverdue, "a FIFO group waits for a handler that is still running after its timeout"
	case w.Blocked > 0:
		return wire.StallGroupBlocked, "messages wait behind a dead letter that blocks their FIFO group"
	case w.Unserved > 0:
		f := q.Jobs.Unserved()[0]
		return wire.StallFunctionUnserved, fmt.Sprintf("no worker serves function %s in namespace %s", f.ID, f.Namespace)
	case w.Unreadable > 0:
		return wire.StallMessageUnreadable, "a stored message is corrupt and cannot be delivered"
	}
	return "", ""
}

// describe returns the text of err without its code and without secrets.
func describe(err error) string { return redact.Text(protocol.AsError(err).Message) }

// maxDetailBytes limits a description, so that a page of stalled queues fits into one reply.
const maxDetailBytes = 256

func shorten(detail string) string {
	if len(detail) <= maxDetailBytes {
		return detail
	}
	return strings.ToValidUTF8(detail[:maxDetailBytes], "") + "…"
}
