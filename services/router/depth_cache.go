package router

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

const (
	depthRefreshInterval = 5 * time.Second
	// depthRefreshPauseFactor is the minimum ratio of the pause between refreshes to the duration
	// of a refresh. It limits the load on brokers with many queues.
	depthRefreshPauseFactor = 10
)

// depthCache holds the last polled depths of this router's remote queues. Gauges are computed from
// it, so a stats request never waits for a broker.
type depthCache struct {
	samples atomic.Pointer[map[queueKey]depthSample] // replaced, never modified
}

// queueKey identifies a queue on a broker.
type queueKey struct{ broker, queue string }

// depthSample is the last polled state of a remote queue.
type depthSample struct {
	driver.Depth

	// fresh reports whether the latest poll succeeded.
	fresh bool
	// settled is the number of the queue's messages that were delivered, filtered or discarded.
	// stalledSince is the time (Service.clock) since which that number has not changed although
	// messages were ready. It is 0 if none were ready.
	settled      uint64
	stalledSince int64
}

// get returns the sample of a queue, or the zero value if there is none yet.
func (c *depthCache) get(key queueKey) depthSample { return c.all()[key] }

func (c *depthCache) all() map[queueKey]depthSample {
	if sample := c.samples.Load(); sample != nil {
		return *sample
	}
	return nil
}

// runDepthRefresh refreshes the depth cache periodically until ctx ends.
func (s *Service) runDepthRefresh(ctx context.Context) {
	for wait := depthRefreshInterval; mesh.Sleep(ctx, wait); {
		began := time.Now()
		s.refreshDepths(ctx)
		wait = max(depthRefreshInterval, depthRefreshPauseFactor*time.Since(began))
	}
}

// depthTarget is a remote queue to poll, with the number of its messages that were delivered,
// filtered or discarded.
type depthTarget struct {
	remoteQueue

	settled uint64
}

// refreshDepths polls each remote queue once. After a broker fails to respond, its remaining queues
// are skipped and keep their previous samples.
func (s *Service) refreshDepths(ctx context.Context) {
	if !s.hasBrokers() {
		s.depths.samples.Store(nil)
		return
	}
	shards, err := queryAllShards(ctx, s, (*shard).depthTargets)
	if err != nil {
		return
	}
	var (
		mu       sync.Mutex
		failed   sync.Map // broker ids
		group    errgroup.Group
		previous = s.depths.all()
		now      = make(map[queueKey]depthSample)
	)
	group.SetLimit(maxConcurrentQueries)
	for _, queues := range shards {
		for _, q := range queues {
			group.Go(func() error {
				key := queueKey{q.id, q.queue}
				sample := previous[key]
				sample.fresh = false
				if _, skip := failed.Load(q.id); !skip {
					if depth, err := q.depthWithTimeout(ctx); err == nil {
						sample = sample.advance(depth, q.settled, s.clock(time.Now()))
					} else {
						failed.Store(q.id, true)
					}
				}
				mu.Lock()
				defer mu.Unlock()
				now[key] = sample
				return nil
			})
		}
	}
	if group.Wait() == nil && ctx.Err() == nil {
		s.depths.samples.Store(&now)
	}
}

// advance returns the sample that follows this one, given a newly polled depth.
func (sample depthSample) advance(depth driver.Depth, settled uint64, now int64) depthSample {
	since := int64(0)
	if depth.Ready > 0 {
		since = now
		if sample.settled == settled {
			since = cmp.Or(sample.stalledSince, now)
		}
	}
	return depthSample{Depth: depth, fresh: true, settled: settled, stalledSince: since}
}

// depthWithTimeout calls adjustedDepth with a timeout of brokerQueryTimeout.
func (rq *remoteQueue) depthWithTimeout(ctx context.Context) (driver.Depth, error) {
	ctx, cancel := context.WithTimeout(ctx, brokerQueryTimeout)
	defer cancel()
	return rq.adjustedDepth(ctx)
}

// depthTargets returns the shard's queues on remote brokers that store messages.
func (sh *shard) depthTargets() (all []depthTarget) {
	for _, rq := range sh.remoteQueues(countsInStats) {
		if rq.Capabilities().TopicsOnly {
			continue
		}
		c := sh.counters(rq.queue)
		all = append(all, depthTarget{rq, c[ledger.Delivered] + c[ledger.Filtered] + c[ledger.Discarded]})
	}
	return all
}

// countsInStats reports whether a queue is included in statistics. Diagnostic queues are not.
func countsInStats(queue string) bool { return !scope.IsDiagnostic(queue) }

// remoteTotals sums the messages of a shard's remote queues.
type remoteTotals struct {
	live                 int64 // received by the shard and not settled
	ready, delayed, dead int64
	stalled              time.Duration
	brokers              map[string]protocol.BrokerStats // by broker id
	backlog              map[string]int64                // ready and received messages, by queue
}

// sumRemoteTotals sums the cached depths of the shard's remote queues.
func (sh *shard) sumRemoteTotals() remoteTotals {
	t := remoteTotals{brokers: map[string]protocol.BrokerStats{}, backlog: map[string]int64{}}
	for _, r := range sh.remotes {
		for queue := range r.store.Queues() {
			if countsInStats(queue) {
				live := int64(r.store.LiveCount(queue))
				t.live += live
				t.backlog[queue] += live
				t.addQueue(sh, r, queue)
			}
		}
	}
	return t
}

// addQueue adds the cached depth of one queue.
func (t *remoteTotals) addQueue(sh *shard, r *shardRemote, queue string) {
	if r.detaching || r.caps.TopicsOnly { // counted through the new connection, or stores no messages
		return
	}
	sample, stats := sh.svc.depths.get(queueKey{r.id, queue}), t.brokers[r.id]
	if !sample.fresh {
		stats.UnpolledQueues++
	}
	stats.Ready, stats.Delayed, stats.Dead = stats.Ready+sample.Ready, stats.Delayed+sample.Delayed, stats.Dead+sample.Dead
	t.brokers[r.id] = stats
	t.ready, t.delayed, t.dead = t.ready+sample.Ready, t.delayed+sample.Delayed, t.dead+sample.Dead
	t.backlog[queue] += sample.Ready
	if sample.stalledSince > 0 {
		t.stalled = max(t.stalled, time.Duration(sh.now-sample.stalledSince))
	}
}

// merge adds the totals of another shard.
func (t *remoteTotals) merge(o *remoteTotals) {
	t.live, t.ready, t.delayed, t.dead = t.live+o.live, t.ready+o.ready, t.delayed+o.delayed, t.dead+o.dead
	for id, b := range o.brokers {
		t.brokers[id] = t.brokers[id].Add(b) // placement.addGauges sets Up
	}
}
