// Package admin serves the requests that concern all shards of a router, such as listings and statistics. Its
// subdirectories hold the parts of a shard that serve operators.
package admin

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
)

const (
	backgroundInterval = 5 * time.Second // minimum pause between two rounds of broker queries
	// maxPause keeps one round on a slow broker from freezing the gauges and the stall detection long after its recovery.
	maxPause = 30 * time.Second
	// depthRefreshPauseFactor is the ratio of the pause between refreshes to the duration
	// of a refresh. It limits the load on brokers with many queues.
	depthRefreshPauseFactor = 10
	checkPauseFactor        = 2 // the same ratio for the pause between rounds of RunChecks
)

// ReportShard is a shard's contribution to the reports. Its methods return publish.ErrShardMoving if
// the shard has closed.
type ReportShard interface {
	Name() string
	// ListQueues describes the queues that match r, without their messages on remote brokers.
	ListQueues(ctx context.Context, r wire.QueuesRequest) ([]wire.QueueInfo, error)
	// RemoteQueues returns snapshots of the matching queues on remote brokers.
	RemoteQueues(ctx context.Context, match func(queue string) bool) ([]brokerpool.Queue, error)
	Totals(ctx context.Context) (shardhost.Totals, error)
	// DepthTargets returns the queues whose depths must be cached.
	DepthTargets(ctx context.Context) ([]brokerpool.DepthTarget, error)
	// PendingOps returns the number of unconfirmed publishes to a broker, plus the queues that
	// still have to be unbound from their topics on it.
	PendingOps(ctx context.Context, brokerID string) (int64, error)
	// CheckNames returns an error if the queue-to-broker mapping p moves a queue to a broker that
	// cannot represent its name.
	CheckNames(ctx context.Context, p *brokerpool.Placement) error
	// CheckDrained adds to info the queues whose message counters indicate that the broker still
	// holds messages, although it reports none.
	CheckDrained(ctx context.Context, info *wire.BrokerInfo) error
	// CheckUnresolved compares counters with broker depths again for the queues that appeared to be
	// missing messages or whose counters are uncertain.
	CheckUnresolved(ctx context.Context) error
}

// Host is the router that the reports describe.
type Host interface {
	// Shards returns the shards that are open on this router. Some may already have a newer owner.
	Shards() []ReportShard
	// HeldShards returns the open shards whose leases this router holds, after waiting for an overdue
	// renewal. Listings use it, because callers conclude from them that a queue or broker is empty.
	HeldShards(ctx context.Context) []ReportShard
	// ShardCount returns the number of router shards in the mesh.
	ShardCount() int
	// Outage returns the reason that this router cannot store messages, or "".
	Outage() string
	// AcceptsFrames reports whether clients may send publish frames.
	AcceptsFrames() bool
	// AcceptsChains reports whether clients may send chained publishes.
	AcceptsChains() bool
	// ProcessStats returns the statistics that belong to no shard.
	ProcessStats() ProcessStats
}

// Reports serves the requests that concern all shards of a router. All exported fields are required.
type Reports struct {
	Instance, Version string
	Log               *slog.Logger
	Clock             clock.Clock
	Pool              *brokerpool.Pool
	Depths            *brokerpool.DepthCache
	Limits            *limits.Enforcer
	Host              Host
	// StallThreshold is how long a queue must deliver nothing to count as stalled.
	StallThreshold time.Duration

	polled atomic.Pointer[[]ReportShard] // the shards that the last refresh of Depths covered
}

// ProcessStats holds the statistics of a router as a whole.
type ProcessStats struct {
	Service             string
	Messages, Bytes     int64 // in the ledgers of its shards
	Workers             int
	Superseded, Refused uint64
}

// survey is the set of shards that one reply covers. A shard that closes between two queries for the
// reply leaves the set, because its results are incomplete. The next owner reports on it.
type survey struct{ shards []ReportShard }

// collect calls f for each shard of s and returns the results. It removes closed shards from s.
func collect[R any](s *survey, f func(shard ReportShard) (R, error)) ([]R, error) {
	var (
		all  []R
		open []ReportShard
	)
	for _, shard := range s.shards {
		result, err := f(shard)
		switch {
		case err == nil:
			all, open = append(all, result), append(open, shard)
		case err != publish.ErrShardMoving: //nolint:errorlint // errors.Is matches any error with the same code
			return nil, err
		}
	}
	s.shards = open
	return all, nil
}

// coverage names the shards of s. Call it after the last query for a reply.
func (r *Reports) coverage(s *survey) wire.ShardCoverage {
	c := wire.ShardCoverage{Total: r.Host.ShardCount()}
	for _, shard := range s.shards {
		c.Shards = append(c.Shards, shard.Name())
	}
	return c
}

// ShardInfo returns the number of router shards and this router's current time.
func (r *Reports) ShardInfo(context.Context, protocol.Empty) (clientwire.ShardInfo, error) {
	return clientwire.ShardInfo{
		Shards: r.Host.ShardCount(), TimeMs: meshtime.Now().UnixMilli(), Outage: r.Host.Outage(), Frames: r.Host.AcceptsFrames(), Chains: r.Host.AcceptsChains(),
	}, nil
}

// Prepare connects to the brokers of a proposed placement (mapping of queues to brokers) and
// validates the placement without activating it.
func (r *Reports) Prepare(ctx context.Context, p wire.Placement) (wire.PrepareReply, error) {
	duplicates, err := r.Pool.Prepare(ctx, p, func(ctx context.Context, built *brokerpool.Placement) error {
		_, err := collect(&survey{r.Host.Shards()}, func(shard ReportShard) (struct{}, error) { return struct{}{}, shard.CheckNames(ctx, built) })
		return err
	})
	return wire.PrepareReply{Instance: r.Instance, Duplicates: duplicates}, err
}

// RunDepthRefresh refreshes the depth cache periodically until ctx ends. It refreshes more often if
// StallThreshold is short, because only a poll can confirm that a broker withholds messages.
func (r *Reports) RunDepthRefresh(ctx context.Context) {
	repeat(ctx, min(backgroundInterval, r.StallThreshold/2), depthRefreshPauseFactor, func() {
		if !r.Pool.HasBrokers() {
			r.Depths.Refresh(ctx, r.Clock, nil)
			r.polled.Store(new(r.Host.Shards()))
			return
		}
		s := &survey{r.Host.Shards()}
		targets, err := collect(s, func(shard ReportShard) ([]brokerpool.DepthTarget, error) { return shard.DepthTargets(ctx) })
		if err == nil {
			r.Depths.Refresh(ctx, r.Clock, slices.Concat(targets...))
			r.polled.Store(&s.shards)
		}
	})
}

// RunChecks periodically rechecks the remote queues that appeared to be missing messages or whose
// counters are uncertain, so that a loss is confirmed or ruled out without an operator's request.
// It returns when ctx ends.
func (r *Reports) RunChecks(ctx context.Context) {
	repeat(ctx, backgroundInterval, checkPauseFactor, func() {
		if !r.Pool.HasBrokers() {
			return
		}
		for _, shard := range r.Host.Shards() {
			if err := shard.CheckUnresolved(ctx); err != nil {
				r.Log.Debug("failed to check remote queues", "error", err)
			}
		}
	})
}

// repeat calls f until ctx ends. It pauses for pauseFactor times the duration of the last call, but
// at least for interval and at most for maxPause.
func repeat(ctx context.Context, interval time.Duration, pauseFactor int, f func()) {
	for wait := interval; mesh.Sleep(ctx, wait); {
		began := time.Now()
		f()
		wait = max(interval, min(time.Duration(pauseFactor)*time.Since(began), maxPause))
	}
}
