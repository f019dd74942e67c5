package brokeradmin

import (
	"cmp"
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
)

// WriteShard is the shard whose dead letters are edited or redriven.
type WriteShard interface {
	// SkippedItems returns those of items that cannot be redriven.
	SkippedItems(ctx context.Context, queue string, items []shardhost.ItemRef) ([]protocol.MessageID, error)
	// HeldKeys returns those of keys that a pending message of the queue holds.
	HeldKeys(ctx context.Context, queue string, keys []message.UniqueKey) (shardhost.KeyStates, error)
}

// DeadLetterWrites serves a router shard's part of editing, redriving and expiring dead letters. All
// fields are required.
type DeadLetterWrites struct {
	Messages *Messages
	Shard    WriteShard
	// PayloadLimit is the maximum payload size of a publish in bytes.
	PayloadLimit int
}

// eachQueue calls f for each queue that has dead letters on a remote broker.
// It returns the brokers that could not be queried.
func (w *DeadLetterWrites) eachQueue(ctx context.Context, f func(rq *brokerpool.Queue) error) (unavailable []string, err error) {
	unreachable := pendingBrokers(w.Messages.Brokers.Current())
	queues, err := w.Messages.deadLetterQueues(ctx, wire.DLQSelector{})
	if err != nil {
		return nil, err
	}
	err = unreachable.visit(queues, func(rq *brokerpool.Queue) error {
		if depth, err := rq.Depth(ctx, rq.QueueName, nil); err != nil || depth.Dead == 0 {
			return err
		}
		return f(rq)
	})
	return unreachable.messages(), err
}

// Admit returns the limits and conflicts that apply to an edit or redrive of a queue's dead letters.
func (w *DeadLetterWrites) Admit(ctx context.Context, q shardhost.DLQAdmitRequest) (reply shardhost.DLQAdmitReply, err error) {
	reply.MaxPayload = w.PayloadLimit
	if len(q.Keys) > 0 {
		reply.KeyStates, err = w.Shard.HeldKeys(ctx, q.Queue, q.Keys)
	}
	if err == nil && len(q.Items) > 0 {
		reply.Skipped, err = w.Shard.SkippedItems(ctx, q.Queue, q.Items)
	}
	return reply, err
}

// Expire discards the dead letters on remote brokers that exceed the retention limits.
func (w *DeadLetterWrites) Expire(ctx context.Context, q shardhost.DLQExpireRequest) (reply shardhost.DLQExpireReply, err error) {
	reply.Expired = map[string]int64{}
	reply.UnavailableBrokers, err = w.eachQueue(ctx, func(rq *brokerpool.Queue) error {
		if reply.More = len(reply.Expired) == maxExpiredQueues; reply.More {
			return nil
		}
		var all []retained
		_, err := rq.VisitDeadLetters(ctx, rq.QueueName, driver.Visit{Decide: func(m *driver.StoredMessage) driver.Action {
			all = append(all, retainedOf(m))
			return driver.Keep
		}})
		expired := selectExpired(all, q)
		if err != nil || len(expired) == 0 {
			return err
		}
		result, err := w.Messages.removeDeadLetters(ctx, rq, driver.Discard, driver.Visit{Decide: func(m *driver.StoredMessage) driver.Action {
			key := retainedOf(m).key
			if expired[key] == 0 {
				return driver.Keep
			}
			expired[key]--
			return driver.Discard
		}})
		if result.Changed > 0 {
			reply.Expired[rq.QueueName] += result.Changed
			w.Messages.Shard.BeginAdminOp(rq.QueueName)(ledger.Expired, result.Changed, false)
		}
		return err
	})
	return reply, err
}

// maxExpiredQueues limits the queues in the reply to one Expire request.
const maxExpiredQueues = 1000

// retained holds what the retention limits need to know about a dead letter.
type retained struct {
	key      retainedKey
	failedAt int64 // Unix nanoseconds
	size     int64
	undated  bool // failedAt is only the time at which the dead letter was read
}

// retainedKey identifies a dead letter. It differs for a message that was redriven and failed again.
type retainedKey struct {
	id         protocol.MessageID
	generation uint32
}

func retainedOf(m *driver.StoredMessage) retained {
	return retained{retainedKey{m.Message.ID, m.Meta.Generation}, cmp.Or(m.Meta.LastFailure, m.Message.PublishedAt), int64(m.Message.Size()), m.Undated}
}

// selectExpired sorts a queue's dead letters, and counts the expired ones by key. Identical external
// messages share a key.
func selectExpired(all []retained, q shardhost.DLQExpireRequest) map[retainedKey]int {
	slices.SortStableFunc(all, func(a, b retained) int { return cmp.Compare(a.failedAt, b.failedAt) })
	expired := map[retainedKey]int{}
	var size int64
	for _, one := range slices.Backward(all) {
		if size += one.size; !one.undated && one.failedAt < q.Before || q.MaxBytes > 0 && size > q.MaxBytes {
			expired[one.key]++
		}
	}
	return expired
}
