package dlq

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
)

var expireRPC = rpc[shardhost.DLQExpireRequest, shardhost.DLQExpireReply]{Verb: "expire", Handle: handleExpire}

const (
	// checkInterval is how often the limits are read.
	checkInterval = 5 * time.Second
	// A sweep may have to read every dead letter on a remote broker. Unless the limits change, the
	// pause after it is therefore sweepPauseFactor times its duration, up to maxSweepPause.
	sweepPauseFactor = 20
	maxSweepPause    = 5 * time.Minute
	sweepTimeout     = 10 * time.Minute
)

// retention deletes the dead letters that exceed the configured limits.
type retention struct {
	host *shardhost.Host[*dlqShard]
	log  *slog.Logger
}

// run sweeps until ctx ends. Only the owner of the first shard sweeps. Sweeps that overlap during a
// failover are harmless, because each keeps the same newest dead letters.
func (r retention) run(ctx context.Context) {
	var applied wire.DLQRetention
	var due time.Time
	for mesh.Sleep(ctx, checkInterval) {
		if r.host.Owned.Get(r.host.Name(0)) == nil {
			continue
		}
		// The limits are read before every sweep, so that an outdated configuration deletes nothing.
		limits, err := r.readLimits(ctx)
		if err != nil {
			r.log.Debug("failed to read dead-letter retention", "error", err) // most meshes have none
			continue
		}
		began := time.Now()
		if limits == (wire.DLQRetention{}) || limits == applied && began.Before(due) {
			continue
		}
		if err := r.sweep(ctx, limits); err != nil && ctx.Err() == nil {
			r.log.Warn("failed to apply dead-letter retention", "error", err)
		}
		applied, due = limits, time.Now().Add(min(sweepPauseFactor*time.Since(began), maxSweepPause))
	}
}

// sweep applies the limits once.
func (r retention) sweep(ctx context.Context, limits wire.DLQRetention) error {
	q := shardhost.DLQExpireRequest{MaxBytes: limits.MaxBytes}
	if limits.MaxAgeMs > 0 {
		q.Before = meshtime.Now().Add(-time.Duration(limits.MaxAgeMs) * time.Millisecond).UnixNano()
	}
	ctx, cancel := context.WithTimeout(ctx, sweepTimeout)
	defer cancel()
	err := r.expire(limits, func() ([]shardhost.DLQExpireReply, error) { return shardhost.Broadcast(ctx, r.host, expireRPC, q) })
	return cmp.Or(err, r.expire(limits, func() ([]shardhost.DLQExpireReply, error) {
		replies, missing, err := shardhost.QueryRouterShards[shardhost.DLQExpireReply](ctx, r.host.Conn, &r.host.Routers, "", shardhost.VerbDLQExpire, q)
		return replies, cmp.Or(err, missing.Err())
	}))
}

func (r retention) readLimits(ctx context.Context) (wire.DLQRetention, error) {
	ctx, cancel := context.WithTimeout(ctx, checkInterval)
	defer cancel()
	stored, err := mesh.Call(ctx, r.host.Conn, wire.OpConfig, wire.ConfigRequest{})
	return stored.Config.DeadLetters, err
}

// expire repeats request until no shard has more dead letters to expire, and logs the results.
func (r retention) expire(limits wire.DLQRetention, request func() ([]shardhost.DLQExpireReply, error)) error {
	for {
		replies, err := request()
		more := false
		for _, reply := range replies {
			for queue, n := range reply.Expired {
				r.log.Info("dead letters expired", "queue", queue, "messages", n, "max_age_ms", limits.MaxAgeMs, "max_bytes", limits.MaxBytes)
			}
			more, err = more || reply.More, cmp.Or(err, shardhost.BrokersUnavailableError(reply.UnavailableBrokers))
		}
		if err != nil || !more {
			return err
		}
	}
}

func handleExpire(ctx context.Context, shard *shardhost.Shard[*dlqShard], q shardhost.DLQExpireRequest) (shardhost.DLQExpireReply, error) {
	return shardhost.Await(ctx, shard, func(d *dlqShard, respond func(shardhost.DLQExpireReply)) {
		reply := shardhost.DLQExpireReply{Expired: map[string]int64{}}
		var letters []*deadLetter
		for queue := range d.ledger.Queues() {
			letters = appendExpired(letters, queue, q)
			if reply.More = len(letters) == expireBatchSize; reply.More {
				break
			}
		}
		b := &shardhost.BatchTracker{Reply: func(shardhost.AdminBatchResult) { respond(reply) }}
		for _, l := range letters {
			d.remove(l)
			if d.ledger.Settle(l.entry, ledger.Discarded, b) {
				b.Stage(true)
				d.ledger.CountWith(l.entry.Queue, ledger.Expired)
				reply.Expired[l.entry.Queue.Name]++
			}
		}
		b.FinishStaging()
	})
}

// expireBatchSize limits the dead letters that one request expires, and thereby the queues in its reply.
const expireBatchSize = 2048

// appendExpired appends a queue's expired dead letters to letters, oldest first, until letters has
// expireBatchSize elements.
func appendExpired(letters []*deadLetter, queue *ledger.Queue, q shardhost.DLQExpireRequest) []*deadLetter {
	items := stateOf(queue).index.items
	excess := 0                                     // number of items before the newest ones that fit
	if q.MaxBytes > 0 && queue.Bytes > q.MaxBytes { // Bytes also includes dead letters that are being removed
		room := q.MaxBytes
		for i, l := range slices.Backward(items) {
			if !l.isRemoved() {
				room -= int64(l.entry.Size)
			}
			if room < 0 {
				excess = i + 1
				break
			}
		}
	}
	for i, l := range items {
		if len(letters) == expireBatchSize || i >= excess && l.failedAt >= q.Before {
			break
		}
		if !l.isRemoved() {
			letters = append(letters, l)
		}
	}
	return letters
}
