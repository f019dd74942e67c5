package router

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// defaultQueueListLimit is the page size for a request without a limit.
const defaultQueueListLimit = 1000

// listQueues handles SubjectQueues for the shards that this router owns.
func (s *Service) listQueues(ctx context.Context, r protocol.QueuesRequest) (protocol.QueuesPage, error) {
	page, err := s.collectQueues(ctx, r)
	for attempts := 1; err == nil && attempts < emptyQueueAttempts && s.hasBrokers() && slices.ContainsFunc(page.Queues, appearsEmpty); attempts++ {
		select {
		case <-time.After(emptyQueueRetryDelay):
		case <-ctx.Done():
			return page, ctx.Err()
		}
		page, err = s.collectQueues(ctx, r)
	}
	return page, err
}

// A message in transit between a broker and its shard is counted in neither, so a queue that
// appears empty is queried again.
const (
	emptyQueueAttempts   = 3
	emptyQueueRetryDelay = 20 * time.Millisecond
)

func appearsEmpty(q protocol.QueueInfo) bool {
	return q.Consumers > 0 && q.Ready+q.InFlight+q.Delayed == 0 && q.PartialReason == ""
}

func (s *Service) collectQueues(ctx context.Context, r protocol.QueuesRequest) (protocol.QueuesPage, error) {
	page := protocol.QueuesPage{Instance: s.opts.Instance}
	found, err := queryAllShards(ctx, s, func(sh *shard) []protocol.QueueInfo { return sh.listQueues(r) })
	if err != nil {
		return page, err
	}
	page.ShardCoverage, page.Queues = s.shardCoverage(len(found)), slices.Concat(found...)
	slices.SortFunc(page.Queues, func(a, b protocol.QueueInfo) int { return cmp.Compare(a.Queue, b.Queue) })
	if limit := cmp.Or(max(r.Limit, 0), defaultQueueListLimit); len(page.Queues) > limit {
		page.Queues, page.More = page.Queues[:limit:limit], true
	}
	if err := s.addRemoteDepths(ctx, page.Queues); err != nil {
		return page, err
	}
	for i := range page.Queues {
		q := &page.Queues[i]
		q.Execution, q.Route, _ = scope.ParseScoped(q.Queue)
		q.Topic = scope.SubscribedTopic(q.Queue)
	}
	return page, nil
}

// shardCoverage reports how many of all shards a reply covers.
func (s *Service) shardCoverage(shards int) protocol.ShardCoverage {
	return protocol.ShardCoverage{Shards: shards, Total: len(s.shardRefs())}
}

// listQueues describes the shard's queues that match r.
func (sh *shard) listQueues(r protocol.QueuesRequest) []protocol.QueueInfo {
	if r.Queue != "" {
		if at := sh.ledger.Queue(r.Queue); at != nil {
			return []protocol.QueueInfo{sh.describeQueue(at)}
		}
		if q := sh.queues[r.Queue]; q != nil && (q.isListed() || sh.isOnRemote(r.Queue)) {
			return []protocol.QueueInfo{q.info()}
		}
		return nil
	}
	var infos []protocol.QueueInfo
	for at := range sh.ledger.Queues() {
		if shardhost.MatchesRequest(at.Name, &r) {
			infos = append(infos, sh.describeQueue(at))
		}
	}
	for name, q := range sh.queues {
		if sh.ledger.Queue(name) == nil && (q.isListed() || sh.isOnRemote(name)) && shardhost.MatchesRequest(name, &r) {
			infos = append(infos, q.info())
		}
	}
	return infos
}

// isListed reports whether a queue without messages appears in listings. It does if it has a
// consumer, a topic binding or an explicit definition.
func (q *queue) isListed() bool {
	return len(q.consumers) > 0 || q.binding != nil || q.jobs != nil && q.jobs.definition != nil && q.jobs.name != protocol.DefaultQueue
}

// describeQueue describes a ledger queue, even if the shard has no state for it yet.
func (sh *shard) describeQueue(at *ledger.Queue) protocol.QueueInfo {
	if q := sh.queues[at.Name]; q != nil {
		q.ledger, at.OwnerState = at, q
		return q.info()
	}
	return (&queue{name: at.Name, ledger: at}).info()
}

// queryAllShards runs f on each shard that this router owns and returns the results. It omits a
// shard that closes meanwhile, because the next owner reports on it.
func queryAllShards[R any](ctx context.Context, s *Service, f func(sh *shard) R) ([]R, error) {
	type result struct{ r R }
	results := make(chan result, len(s.shardRefs()))
	var all []R
	for _, at := range s.shardRefs() {
		o := at.owned.Load()
		if o == nil || !o.running.Send(funcEvent(func(sh *shard) { results <- result{f(sh)} })) {
			continue
		}
		select {
		case a := <-results:
			all = append(all, a.r)
		case <-o.running.Done():
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return all, nil
}

// stats handles SubjectStats.
func (s *Service) stats(ctx context.Context, _ protocol.Empty) (protocol.Stats, error) {
	found, err := queryAllShards(ctx, s, (*shard).sumTotals)
	if err != nil {
		return protocol.Stats{}, err
	}
	sum := Qreport_Totals{Remote: Qreport_RemoteTotals{Brokers: map[string]protocol.BrokerStats{}}}
	for _, t := range found {
		sum.Counters.Add(&t.Counters)
		sum.Queues += t.Queues
		sum.InHandover += t.InHandover
		sum.Remote.merge(&t.Remote)
		sum.WithoutConsumers += t.WithoutConsumers
		sum.Stalled = max(sum.Stalled, t.Stalled)
		sum.MessagesRatio, sum.BytesRatio = max(sum.MessagesRatio, t.MessagesRatio), max(sum.BytesRatio, t.BytesRatio)
		sum.AddBacklog(t.Largest)
	}
	sum.Counters.All[ledger.Superseded] += s.superseded.Load()
	sum.Counters.All[ledger.Refused] += s.refused.Load()
	load, held := s.ownLoad(), float64(s.inFlightCount())
	stats := protocol.Stats{
		ShardCoverage: s.shardCoverage(len(found)),
		Service:       serviceName, Instance: s.opts.Instance, Version: s.opts.Version,
		Counters: namedCounters(&sum.Counters), Routes: sum.Counters.ByRoute(),
		Gauges: map[string]float64{
			"shards": float64(len(found)), "queues": float64(sum.Queues), "workers": float64(len(s.workers.All())),
			"messages_ready": float64(load.Messages+sum.Remote.Live+sum.Remote.Ready) - float64(sum.InHandover) - held, "messages_in_flight": held,
			"messages_in_handover": float64(sum.InHandover), "stored_bytes": float64(load.Bytes),
			"queues_without_consumers": float64(sum.WithoutConsumers), "stalled_seconds": sum.Stalled.Seconds(),
		},
	}
	s.currentPlacement().addGauges(&stats, &sum.Remote)
	maps.Copy(stats.Gauges, s.limitGauges(sum.MessagesRatio, sum.BytesRatio))
	stats.Gauges["memory_quota_ratio"], stats.Gauges["storage_quota_ratio"] = s.quotas.Ratios(sum.Largest)
	if s.reserve.measured.Load() {
		stats.Gauges["disk_available_bytes"] = float64(s.reserve.headroom.Load())
	}
	return stats, nil
}

// namedCounters returns the router's counters by name. It includes zero counters, so that
// monitoring sees each series before its first increment.
func namedCounters(sum *shardhost.Counts) map[string]uint64 {
	all := make(map[string]uint64)
	for _, c := range []ledger.Counter{
		ledger.Published, ledger.Deduplicated, ledger.Refused, ledger.Delivered, ledger.Acknowledged, ledger.Filtered, ledger.Failed, ledger.Rejected,
		ledger.Incomplete, ledger.WorkerLost, ledger.Retried, ledger.DeadLettered, ledger.Superseded, ledger.Lost, ledger.Discarded, ledger.Requeued,
		ledger.Missed,
	} {
		all[c.String()] = 0
	}
	maps.Copy(all, sum.ByName())
	return all
}

type Qreport_Totals struct {
	Counters         shardhost.Counts
	Queues           int
	WithoutConsumers int // queues with messages and no consumer
	InHandover       int64
	Remote           Qreport_RemoteTotals
	Stalled          time.Duration
	// MessagesRatio and BytesRatio are the highest fractions of the per-queue limits that any queue
	// uses.
	MessagesRatio, BytesRatio float64
	Largest                   protocol.Usage // the largest backlog of a queue or topic
}

func (t *Qreport_Totals) AddBacklog(u protocol.Usage) {
	t.Largest = protocol.Usage{Memory: max(t.Largest.Memory, u.Memory), Storage: max(t.Largest.Storage, u.Storage)}
}

// stalledFor returns how long the same entry has been at the head of the queue, measured from the
// first call that observed it.
func (q *queue) stalledFor(now int64) time.Duration {
	e := q.ready.peek()
	if e == nil {
		q.head = 0
		return 0
	}
	if e.Key != q.head {
		q.head, q.headSince = e.Key, now
	}
	return time.Duration(now - q.headSince)
}

func (sh *shard) sumTotals() Qreport_Totals {
	t := Qreport_Totals{Counters: shardhost.LedgerCounts(sh.ledger), Remote: sh.sumRemoteTotals()}
	t.Stalled = t.Remote.Stalled
	for at := range sh.ledger.Queues() {
		if scope.IsDiagnostic(at.Name) {
			continue
		}
		t.MessagesRatio = max(t.MessagesRatio, Qlimits_Ratio(at.Live, sh.env.opts.Limits.QueueMessages))
		t.BytesRatio = max(t.BytesRatio, Qlimits_Ratio(at.Bytes, sh.env.opts.Limits.QueueBytes))
		t.AddBacklog(ledger.EstimateUsage(at.Live, at.Bytes).Add(sh.env.quotas.Reported(at.Name)))
		q, ok := at.OwnerState.(*queue)
		if !ok {
			q = sh.queues[at.Name]
		}
		t.addQueue(sh, q, at.Live)
	}
	for _, topic := range sh.topics {
		var held protocol.Usage
		for _, q := range topic.queues {
			held = held.Add(ledger.EstimateUsage(q.storedSize())).Add(sh.env.quotas.Reported(q.name))
		}
		t.AddBacklog(held)
	}
	for name := range t.Remote.Backlog {
		if sh.ledger.Queue(name) == nil {
			t.addQueue(sh, sh.queues[name], 0)
		}
	}
	return t
}

// addQueue adds a queue with live messages in the ledger. q is nil if the shard has no state for
// the queue yet.
func (t *Qreport_Totals) addQueue(sh *shard, q *queue, live int64) {
	t.Queues++
	if q == nil {
		return
	}
	t.InHandover += q.inHandover
	if len(q.consumers) == 0 && live+t.Remote.Backlog[q.name] > q.inHandover {
		t.WithoutConsumers++
	}
	t.Stalled = max(t.Stalled, q.stalledFor(sh.now))
}

// ready handles SubjectReady.
func (s *Service) ready(context.Context, protocol.Empty) (protocol.Ready, error) {
	_, notReady := s.leases.Ready()
	if !s.workers.loaded.Load() {
		notReady = append(notReady, "workers have not been loaded from the registry")
	}
	unavailable, warnings := s.currentPlacement().UnavailableBrokers()
	notReady = append(notReady, unavailable...)
	if !s.definitions.Loaded() {
		notReady = append(notReady, "queue definitions have not been loaded from the registry")
	}
	if !s.handoverTargets.Known() {
		notReady = append(notReady, "the retry and dlq services have not been started on this NATS")
	}
	return protocol.Ready{Service: serviceName, Instance: s.opts.Instance, Ready: len(notReady) == 0, NotReady: notReady, Warnings: warnings}, nil
}
