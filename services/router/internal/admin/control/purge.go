package control

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/snapshot"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/remote/outbox"
	"github.com/waybill-mq/waybill/services/router/internal/remote/reconcile"
)

const (
	// quietPeriod is how long a purge waits for expected messages that the broker no longer counts.
	quietPeriod = 2 * time.Second
	// stallTimeout is how long a purge waits for messages that the broker counts but does not deliver.
	stallTimeout = 25 * time.Second
)

// Purger deletes the ready messages of a shard's queues.
//
// It purges a queue on a remote broker by consuming it. That needs no support from the driver, and
// every message is counted when it is settled, as for any other outcome.
type Purger struct {
	*Shard

	Accounts *reconcile.Accounts
	Outbox   *outbox.Outbox
	// Discard settles e as discarded and reports whether it did.
	Discard func(e *broker.Entry) bool
	// Note records the purge of a queue with its execution, if it has one.
	Note func(queue, actor string, isOfAllQueues bool)
}

// Purge deletes the ready messages of the selected queues and returns once that is committed. If
// r.Delayed is set, it also waits for the delayed messages that a broker cannot remove, and deletes
// them when they are due. The caller deletes all other delayed messages.
func (pg *Purger) Purge(ctx context.Context, r wire.QueuePurgeRequest) (wire.QueuePurgeReply, error) {
	if r.DryRun {
		return pg.dryRun(ctx, &r)
	}
	counted, err := scopeOf(&r).Decode(r.Snapshot)
	if err != nil {
		return wire.QueuePurgeReply{}, err
	}
	var selected []*queue.Queue
	err = pg.Exec(ctx, func() {
		selected = pg.selectQueues(wire.QueuesRequest{Queue: r.Queue, Topic: r.Topic, Execution: r.Execution})
		for _, q := range selected {
			pg.Note(q.Name, r.Actor, r.Execution != "")
		}
	})
	if err != nil {
		return wire.QueuePurgeReply{}, err
	}
	reply := wire.QueuePurgeReply{Queues: len(selected)}
	for _, q := range selected {
		p := &purge{Purger: pg, delayed: r.Delayed, counted: counted}
		err := pg.whileHeld(ctx, q.Name, func(held *queue.Queue) error { return p.run(ctx, held) })
		reply.Ready += p.deleted
		if err != nil {
			e := shardhost.CauseOf(err)
			return reply, protocol.Errorf(e.Code, "failed to purge %s after deleting %d of its messages: %s", q.Name, p.deleted, e.Message)
		}
	}
	return reply, nil
}

// purge is the state of purging one queue.
type purge struct {
	*Purger
	delayed    bool
	counted    snapshot.Set
	deleted    int64
	outbox     *outbox.Purge
	hasDelayed bool // a broker has reported delayed messages
	remote     []brokerpool.Queue
	backoff    time.Duration // the queue's delay before a second attempt
}

func (p *purge) run(ctx context.Context, q *queue.Queue) error {
	ctx = context.WithoutCancel(ctx) // an abandoned Exec would race on p; every step fails once the shard closes
	// After a failover, it takes at most the workers' liveness timeout to learn which messages are still running.
	if err := p.Await(ctx, func() bool { return !p.mayBeRunning(q) }); err != nil {
		return err
	}
	if p.counted != nil {
		return p.discardCounted(ctx, q)
	}
	if err := p.Exec(ctx, func() { p.outbox = p.Outbox.BeginPurge(q) }); err != nil {
		return err
	}
	defer p.Exec(ctx, p.outbox.End) //nolint:errcheck // it fails only if the shard has closed
	if err := cmp.Or(p.awaitHandovers(ctx, q), p.emptyOutbox(ctx)); err != nil {
		return err
	}
	if err := p.discardReady(ctx, q); err != nil || len(p.remote) == 0 {
		return err
	}
	return p.discardMissing(ctx)
}

// discardReady discards the ready messages in the ledger and on the remote brokers.
func (p *purge) discardReady(ctx context.Context, q *queue.Queue) error {
	keys, err := p.ledgerKeys(ctx, q, p.isReady)
	if err != nil {
		return err
	}
	var received, outstanding, kept int64
	err = p.Exec(ctx, func() {
		p.remote = p.storingQueues(p.Stores.RemoteQueuesNamed(q.Name))
		p.backoff = time.Duration(q.Policy.BackoffMs) * time.Millisecond
		received, outstanding = int64(p.Stores.LiveCount(q.Name)), p.Accounts.Outstanding(q.Name)
		for _, e := range p.Stores.RemoteEntriesOf(q.Name) {
			switch ready := p.isReady(e); {
			case p.Stores.Of(e).IsBatched(e) && len(p.remote) > 0:
				received--
			case ready && len(p.remote) == 0:
				keys = append(keys, e.Key)
			case !ready:
				kept++
			}
		}
	})
	if err != nil {
		return err
	}
	purgeable, other, err := p.countOnBrokers(ctx)
	if err != nil {
		return err
	}
	if err := p.discardKeys(ctx, keys); err != nil || len(p.remote) == 0 {
		return err
	}
	// The brokers do not count deliveries on the wire, and the counters omit external messages.
	return p.consume(ctx, q, max(received+purgeable, outstanding-other)-kept)
}

// ledgerKeys returns the keys of q's entries in the ledger that match.
func (p *purge) ledgerKeys(ctx context.Context, q *queue.Queue, match func(e *broker.Entry) bool) (keys []ledger.Key, err error) {
	err = shardhost.Scan(ctx, p.Exec, p.Stores.Ledger.EntriesOf(q.Name, 0), func(e *broker.Entry) bool {
		if match(e) {
			keys = append(keys, e.Key)
		}
		return true
	})
	return keys, err
}

// emptyOutbox discards the committed messages that wait for the queue's broker, and waits for those that are being written.
func (p *purge) emptyOutbox(ctx context.Context) error {
	isDone, deadline := false, time.Now().Add(settleTimeout)
	err := p.Await(ctx, func() bool {
		var n int64
		n, isDone = p.outbox.DiscardUnconfirmed()
		p.deleted += n
		return isDone || n == 0 && time.Now().After(deadline)
	})
	if err == nil && !isDone {
		return protocol.Errorf(protocol.CodeUnavailable, "the broker has not confirmed messages for %v: check `waybill broker ls` and purge again", settleTimeout)
	}
	if err != nil || p.deleted == 0 {
		return err
	}
	return p.Commit(ctx, func() error { return nil })
}

// discardMissing discards the messages that the brokers have lost, which the mesh would otherwise write again.
func (p *purge) discardMissing(ctx context.Context) (err error) {
	for n := int64(shardhost.StepSize); n == shardhost.StepSize && err == nil; {
		n = 0
		err = p.Commit(ctx, func() error { n = p.outbox.DiscardMissing(p.hasDelayed); return nil })
		p.deleted += n
	}
	return err
}

// awaitHandovers waits until the messages that are leaving the shard have arrived, if the purge includes delayed
// messages. The retry service could not delete them before that.
func (p *purge) awaitHandovers(ctx context.Context, q *queue.Queue) error {
	if !p.delayed {
		return nil
	}
	isLeaving := func(e *broker.Entry) bool {
		return e != nil && (e.Decided || queue.StateOf(e) == queue.StateSettled && e.Due > p.Clock.Wall)
	}
	leaving, err := p.ledgerKeys(ctx, q, isLeaving)
	for batch := range slices.Chunk(leaving, shardhost.StepSize) {
		if err != nil {
			break
		}
		waiting, cancel := context.WithTimeout(ctx, settleTimeout)
		err = p.Await(waiting, func() bool {
			return !slices.ContainsFunc(batch, func(key ledger.Key) bool { return isLeaving(p.Stores.Entry(key)) })
		})
		cancel()
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return protocol.Errorf(protocol.CodeUnavailable, "messages have been on their way to the retry or dlq service for %v: check `waybill mesh stats` and purge again", settleTimeout)
	}
	return err
}

// discardKeys discards the given entries, unless they are no longer ready.
func (p *purge) discardKeys(ctx context.Context, keys []ledger.Key) error {
	slices.Sort(keys) // removal is fastest at the head of a queue
	for batch := range slices.Chunk(keys, shardhost.StepSize) {
		var n int64
		err := p.Commit(ctx, func() error {
			for _, key := range batch {
				if e := p.Stores.Entry(key); e != nil && p.isReady(e) && p.Discard(e) {
					n++
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
		p.deleted += n
	}
	return nil
}

// countOnBrokers returns the number of messages on the remote brokers that the purge deletes, and the
// number of those that it keeps.
func (p *purge) countOnBrokers(ctx context.Context) (purgeable, other int64, err error) {
	for i := range p.remote {
		rq := &p.remote[i]
		depth, err := rq.DepthWithTimeout(ctx)
		if err != nil {
			return 0, 0, err
		}
		p.hasDelayed = p.hasDelayed || depth.Delayed > 0
		if p.delayed && depth.Delayed > 0 && !rq.Capabilities().CanPurgeDelayed() {
			if delay := max(rq.Info().Defaults.RetryDelay, p.backoff); delay > stallTimeout-quietPeriod {
				return 0, 0, protocol.Errorf(protocol.CodeUnsupported, "broker %s cannot remove delayed messages before they are due, which can take %v or more: pause the queue, and purge it when they are due", rq.Name(), delay)
			}
			depth.Ready, depth.Delayed = depth.Ready+depth.Delayed, 0
		}
		purgeable, other = purgeable+depth.Ready, other+depth.Delayed+depth.Dead
	}
	return purgeable, other, nil
}

// consume discards the next n messages from the remote brokers, or fewer if they become empty. It counts as the
// brokers do, so a batch can be one message.
func (p *purge) consume(ctx context.Context, q *queue.Queue, n int64) error {
	if n <= 0 {
		return nil
	}
	if err := p.Exec(ctx, func() { p.setHold(q, queue.HoldPurge) }); err != nil {
		return err
	}
	for lastProgress, empty := time.Now(), false; n > 0; {
		discarded, counted, err := p.discardReceived(ctx, q, n)
		if err != nil {
			return err
		}
		if discarded > 0 {
			n, p.deleted, lastProgress, empty = n-counted, p.deleted+discarded, time.Now(), false
			continue
		}
		wait := pollInterval
		if idle := time.Since(lastProgress); idle >= quietPeriod {
			left, _, err := p.countOnBrokers(ctx)
			switch {
			case err != nil:
				return err
			case left > 0 && idle >= stallTimeout:
				return protocol.Errorf(protocol.CodeUnavailable, "the broker has not delivered the remaining %d messages for %v: check `waybill broker ls` and purge again", left, stallTimeout)
			case left == 0 && empty:
				n = 0
			}
			empty = left == 0 // one more round takes the messages that arrived during the query
			wait = quietPeriod / 10
		}
		mesh.Sleep(ctx, wait)
	}
	return p.Commit(ctx, func() error { return nil }) // commits the counters
}

// discardReceived discards the oldest ready entries of q that came from remote brokers. It returns their number, and the
// number of messages as which the brokers count them, which is at most limit.
func (p *purge) discardReceived(ctx context.Context, q *queue.Queue, limit int64) (n, counted int64, err error) {
	draining := false
	err = p.Exec(ctx, func() {
		draining = p.Queues.Draining
		var keys []ledger.Key
		for _, e := range p.Stores.RemoteEntriesOf(q.Name) {
			if p.isReady(e) {
				keys = append(keys, e.Key)
			}
		}
		slices.Sort(keys)
		for _, key := range keys {
			e := p.Stores.Entry(key)
			isBatched := p.Stores.Of(e).IsBatched(e)
			if counted == limit || !p.Discard(e) {
				continue
			}
			n++
			if !isBatched {
				counted++
			}
		}
	})
	if err == nil && draining && n == 0 {
		return 0, 0, publish.ErrShardMoving
	}
	return n, counted, err
}
