// Package inspect describes a shard's queues and messages for operators and the registry.
package inspect

import (
	"context"
	"iter"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/admin/control"
	"github.com/waybill-mq/waybill/services/router/internal/admin/stall"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
	"github.com/waybill-mq/waybill/services/router/internal/topic"
)

// Ledger is the part of ledger.Ledger that this package uses.
type Ledger interface {
	Queue(name string) *ledger.Queue
	Queues() iter.Seq[*ledger.Queue]
}

// Inspector describes a shard's queues and messages for operators and the registry.
type Inspector struct {
	Clock      *clock.Tick
	Ledger     Ledger
	Limits     *limits.Enforcer
	DepthCache *brokerpool.DepthCache
	Stores     *brokerpool.Stores
	Queues     *queue.Table
	Tracker    *delivery.Tracker
	Bindings   *topic.Bindings
	Stalls     *stall.Detector
	Executions shardenv.Executions
	Pauses     *control.Pauses
	// LedgerCounts returns the sums of the ledger's counters.
	LedgerCounts func() shardhost.Counts
}

// ListQueues describes the shard's queues that match r, in name order. If r has no limit, it returns all of them.
func (in *Inspector) ListQueues(r wire.QueuesRequest) []wire.QueueInfo {
	selection := &shardhost.QueueSelection{Request: r}
	for name := range in.candidates(&r) {
		in.offer(selection, name)
	}
	return in.describeSelection(selection)
}

// ScanQueues is like ListQueues, but selects the queues in steps. It must not be called on the shard's goroutine.
func (in *Inspector) ScanQueues(ctx context.Context, exec shardhost.Executor, r wire.QueuesRequest) ([]wire.QueueInfo, error) {
	selection := &shardhost.QueueSelection{Request: r}
	var infos []wire.QueueInfo
	names := func(yield func(string) bool) {
		for name := range in.candidates(&r) {
			if !yield(name) {
				return
			}
		}
		infos = in.describeSelection(selection)
	}
	err := shardhost.Scan(ctx, exec, names, func(name string) bool {
		in.offer(selection, name)
		return true
	})
	return infos, err
}

// candidates iterates over the names of the queues that can match r. A name can occur twice.
func (in *Inspector) candidates(r *wire.QueuesRequest) iter.Seq[string] {
	switch {
	case r.Queue != "":
		return slices.Values([]string{r.Queue})
	case r.Execution != "":
		return slices.Values(slices.Clone(in.Executions.QueuesOf(r.Execution)))
	}
	return func(yield func(string) bool) {
		for at := range in.Ledger.Queues() {
			if !yield(at.Name) {
				return
			}
		}
		in.Queues.Names()(yield)
	}
}

func (in *Inspector) offer(selection *shardhost.QueueSelection, name string) {
	if selection.Wants(name) && in.hasRequestedState(name, &selection.Request) && in.exists(name) {
		selection.Add(name)
	}
}

// describeSelection describes a queue that was deleted during a scan as empty, because a short page would end the listing.
func (in *Inspector) describeSelection(selection *shardhost.QueueSelection) (infos []wire.QueueInfo) {
	for _, name := range selection.Names() {
		if at := in.Ledger.Queue(name); at != nil {
			infos = append(infos, in.describeQueue(at))
		} else {
			infos = append(infos, in.info(in.Queues.GetOrTemporary(name)))
		}
	}
	if selection.Request.Queue != "" && infos != nil {
		infos[0] = in.withPolicy(infos[0])
	}
	return infos
}

// hasRequestedState applies r.Paused and r.Stalled. A paused queue does not count as stalled.
func (in *Inspector) hasRequestedState(name string, r *wire.QueuesRequest) bool {
	if r.Stalled && (in.Stalls.Stall(name) == nil || in.isPaused(name)) {
		return false
	}
	return !r.Paused || in.isPaused(name)
}

func (in *Inspector) exists(name string) bool {
	if in.Ledger.Queue(name) != nil {
		return true
	}
	q := in.Queues.Lookup(name)
	return q != nil && (in.isListed(q) || in.Stores.IsOnRemote(name))
}

// withPolicy returns info with the options that a new subscription would inherit.
// Listeners have no such options.
func (in *Inspector) withPolicy(info wire.QueueInfo) wire.QueueInfo {
	if name, _ := scope.ParseSubscriber(info.Queue); name.Kind != scope.KindListener {
		sub := wire.Subscription{Queue: info.Queue}
		if name.Kind == scope.KindGroup {
			sub.Name = name.Member // a webhook has its own defaults, and the name of its default group identifies it
		}
		info.Effective = new(in.effectivePolicy(&sub))
	}
	return info
}

// isListed reports whether a queue without messages appears in listings. It does if it has a
// consumer, is paused, is bound to a topic, or was explicitly defined.
func (in *Inspector) isListed(q *queue.Queue) bool {
	if q.HasEnded() {
		return false
	}
	return len(q.Consumers) > 0 || q.IsPaused() || q.OwnOptions().Defined || in.Bindings.IsBound(q) || q.Jobs != nil && q.Jobs.Definition != nil && q.Jobs.Name != protocol.DefaultQueue
}

// describeQueue describes a ledger queue, even if the shard has no state for it yet.
func (in *Inspector) describeQueue(at *ledger.Queue) wire.QueueInfo {
	if q := in.Queues.Lookup(at.Name); q != nil {
		q.Link(at)
		return in.info(q)
	}
	info := in.info(&queue.Queue{Name: at.Name, Stored: at})
	info.Consumers = in.Queues.Routes.ConsumerCount(at.Name)
	options := in.Queues.Routes.Options(at.Name) // a queue with options of its own always has state
	info.RateLimits = wire.RateLimits{AllExecutions: in.Queues.SharedRates(at.Name)}
	if !in.Queues.SharesConcurrency() {
		info.GroupConcurrency = options.GroupConcurrency
	}
	if options.Type == protocol.TypeFIFO {
		info.Type = options.Type
	}
	return info
}

// info describes the queue for listings.
func (in *Inspector) info(q *queue.Queue) wire.QueueInfo {
	i := wire.QueueInfo{
		Queue: q.Name, InFlight: int64(q.InFlight()), Delayed: int64(q.Delayed), Consumers: q.ConsumerCount(),
		PrefetchAllowance: q.PrefetchAllowance(),
		InHandover:        q.InHandover() + int64(q.Scheduling) + in.Queues.Remote.OutboxLen(q), RateLimits: q.Limiter.Limits(), Incompatible: q.Refusals().Status(),
	}
	if q.Jobs != nil {
		i.Named, i.Unserved = q.Jobs.Name, q.Jobs.Unserved()
	}
	if q.IsFIFO() {
		i.Type, i.Groups, i.HeldGroups, i.BlockedGroups = q.GroupCounts()
	}
	i.Ready, i.OldestReadyMs = q.ReadyCount(), in.oldestReady(q).Milliseconds()
	if in.Queues.Owns(q) && in.Stores.IsOnRemote(q.Name) {
		i.Counters = ledger.PublicCounters(in.Queues.Counters(q.Name))
	} else if q.Stored != nil {
		i.Counters = ledger.PublicCounters(q.Stored.Counters.All())
	}
	i.WaitsFor = q.WaitsFor()
	in.Bindings.Describe(q, &i)
	if q.IsPaused() {
		in.Pauses.Describe(&i)
	} else {
		i.Stall = in.Stalls.Stall(q.Name)
	}
	if q.Stored != nil {
		i.Bytes = q.Stored.Bytes
	}
	return i
}

// oldestReady returns how long q's oldest message has been ready, in the shard or on a remote broker.
func (in *Inspector) oldestReady(q *queue.Queue) time.Duration {
	oldest := q.OldestReady()
	for _, r := range in.Stores.Remotes {
		if since := in.DepthCache.Get(r.ID, q.Name).BacklogSince; since > 0 {
			oldest = max(oldest, q.LastDispatch.EstimateRemoteAge(in.Clock.Now, since))
		}
	}
	return oldest
}

// DescribeEntry returns the delivery state of the message with the given key.
func (in *Inspector) DescribeEntry(key ledger.Key) wire.EntryState {
	e := in.Stores.Entry(key)
	if e == nil {
		return wire.EntryState{}
	}
	state := wire.EntryState{State: entryStateNames[queue.StateOf(e)], Requeued: in.Tracker.Requeues(e), Consumers: len(in.Queues.Of(e).Consumers)}
	if at, ok := delivery.DeliveryOf(e); ok {
		if delivery.HandlerFinished(e) {
			state.State = wire.StateDeciding
		}
		if at.Consumer != nil {
			state.Worker, state.WorkerID = at.Consumer.Worker.Name, at.Consumer.Worker.ID
			state.Since = time.Unix(0, in.Clock.Wall-(in.Clock.Now-at.Started)).UTC()
		}
	}
	if queue.StateOf(e) == queue.StatePaused {
		state.Due = time.Unix(0, e.Due).UTC()
		if e.Unique {
			state.State = wire.StateDelayed
		}
	}
	if e.Decided {
		state.State = wire.StateInHandover
	}
	return state
}

var entryStateNames = map[queue.State]string{
	queue.StateReady: wire.StateReady, queue.StatePrefetched: wire.StateReady, queue.StateInFlight: wire.StateInFlight,
	queue.StateLoading: wire.StateReady, queue.StateRecovering: wire.StateRecovering, queue.StatePaused: wire.StatePaused,
	queue.StateSettled: wire.StateEnded, queue.StateUnreadable: wire.StateUnreadable, queue.StateOrphaned: wire.StateDeciding,
	queue.StateAwaitingKey: wire.StateAwaitingKey, queue.StateJoining: wire.StateReady,
}
