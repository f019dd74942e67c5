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

// Qbrokerpool_DepthCache holds the last polled depths of this router's remote queues. Gauges are computed from
// it, so a stats request never waits for a broker.
type Qbrokerpool_DepthCache struct {
	samples atomic.Pointer[map[queueKey]Qbrokerpool_DepthSample] // replaced, never modified
}

// queueKey identifies a queue on a broker.
type queueKey struct{ broker, queue string }

// Qbrokerpool_DepthSample is the last polled state of a remote queue.
type Qbrokerpool_DepthSample struct {
	driver.Depth

	// fresh reports whether the latest poll succeeded.
	Fresh bool
	// settled is the number of the queue's messages that were delivered, filtered or discarded.
	// StalledSince is the time (Service.clock) since which that number has not changed although
	// messages were ready. It is 0 if none were ready.
	settled      uint64
	StalledSince int64
}

// get returns the sample of a queue, or the zero value if there is none yet.
func (c *Qbrokerpool_DepthCache) get(key queueKey) Qbrokerpool_DepthSample { return c.all()[key] }

func (c *Qbrokerpool_DepthCache) all() map[queueKey]Qbrokerpool_DepthSample {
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

// Qbrokerpool_DepthTarget is a remote queue to poll, with the number of its messages that were delivered,
// filtered or discarded.
type Qbrokerpool_DepthTarget struct {
	Qbrokerpool_Queue

	Settled uint64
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
		now      = make(map[queueKey]Qbrokerpool_DepthSample)
	)
	group.SetLimit(Qbrokerpool_MaxConcurrentQueries)
	for _, queues := range shards {
		for _, q := range queues {
			group.Go(func() error {
				key := queueKey{q.ID, q.QueueName}
				sample := previous[key]
				sample.Fresh = false
				if _, skip := failed.Load(q.ID); !skip {
					if depth, err := q.DepthWithTimeout(ctx); err == nil {
						sample = sample.advance(depth, q.Settled, s.clock(time.Now()))
					} else {
						failed.Store(q.ID, true)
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
func (sample Qbrokerpool_DepthSample) advance(depth driver.Depth, settled uint64, now int64) Qbrokerpool_DepthSample {
	since := int64(0)
	if depth.Ready > 0 {
		since = now
		if sample.settled == settled {
			since = cmp.Or(sample.StalledSince, now)
		}
	}
	return Qbrokerpool_DepthSample{Depth: depth, Fresh: true, settled: settled, StalledSince: since}
}

// DepthWithTimeout calls AdjustedDepth with a timeout of Qbrokerpool_QueryTimeout.
func (rq *Qbrokerpool_Queue) DepthWithTimeout(ctx context.Context) (driver.Depth, error) {
	ctx, cancel := context.WithTimeout(ctx, Qbrokerpool_QueryTimeout)
	defer cancel()
	return rq.AdjustedDepth(ctx)
}

// depthTargets returns the shard's queues on remote brokers that store messages.
func (sh *shard) depthTargets() (all []Qbrokerpool_DepthTarget) {
	for _, rq := range sh.remoteQueues(countsInStats) {
		if rq.Capabilities().TopicsOnly {
			continue
		}
		c := sh.counters(rq.QueueName)
		all = append(all, Qbrokerpool_DepthTarget{rq, c[ledger.Delivered] + c[ledger.Filtered] + c[ledger.Discarded]})
	}
	return all
}

// countsInStats reports whether a queue is included in statistics. Diagnostic queues are not.
func countsInStats(queue string) bool { return !scope.IsDiagnostic(queue) }

// Qreport_RemoteTotals sums the messages of a shard's remote queues.
type Qreport_RemoteTotals struct {
	Live                 int64 // received by the shard and not settled
	Ready, Delayed, Dead int64
	Stalled              time.Duration
	Brokers              map[string]protocol.BrokerStats // by broker id
	Backlog              map[string]int64                // ready and received messages, by queue
}

// sumRemoteTotals sums the cached depths of the shard's remote queues.
func (sh *shard) sumRemoteTotals() Qreport_RemoteTotals {
	t := Qreport_RemoteTotals{Brokers: map[string]protocol.BrokerStats{}, Backlog: map[string]int64{}}
	for _, r := range sh.remotes {
		for queue := range r.store.Queues() {
			if countsInStats(queue) {
				live := int64(r.store.LiveCount(queue))
				t.Live += live
				t.Backlog[queue] += live
				t.addQueue(sh, r, queue)
			}
		}
	}
	return t
}

// addQueue adds the cached depth of one queue.
func (t *Qreport_RemoteTotals) addQueue(sh *shard, r *shardRemote, queue string) {
	if r.detaching || r.caps.TopicsOnly { // counted through the new connection, or stores no messages
		return
	}
	sample, stats := sh.env.depths.get(queueKey{r.ID, queue}), t.Brokers[r.ID]
	if !sample.Fresh {
		stats.UnpolledQueues++
	}
	stats.Ready, stats.Delayed, stats.Dead = stats.Ready+sample.Ready, stats.Delayed+sample.Delayed, stats.Dead+sample.Dead
	t.Brokers[r.ID] = stats
	t.Ready, t.Delayed, t.Dead = t.Ready+sample.Ready, t.Delayed+sample.Delayed, t.Dead+sample.Dead
	t.Backlog[queue] += sample.Ready
	if sample.StalledSince > 0 {
		t.Stalled = max(t.Stalled, time.Duration(sh.now-sample.StalledSince))
	}
}

// merge adds the totals of another shard.
func (t *Qreport_RemoteTotals) merge(o *Qreport_RemoteTotals) {
	t.Live, t.Ready, t.Delayed, t.Dead = t.Live+o.Live, t.Ready+o.Ready, t.Delayed+o.Delayed, t.Dead+o.Dead
	for id, b := range o.Brokers {
		t.Brokers[id] = t.Brokers[id].Add(b) // placement.addGauges sets Up
	}
}
