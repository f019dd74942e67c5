package wire

import (
	"cmp"
	"maps"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// QueuesRequest lists up to Limit queues (default 1,000) in name order, starting after After. It
// can select an execution, the subscribers of one Topic, the Subscribers of all topics, or one
// Queue. Each instance replies for the shards whose leases it holds.
type QueuesRequest struct {
	Topic       string `json:"topic,omitempty"`
	Subscribers bool   `json:"subscribers,omitempty"`
	Execution   string `json:"execution,omitempty"`
	Queue       string `json:"queue,omitempty"`
	After       string `json:"after,omitempty"`
	Limit       int    `json:"limit,omitempty"`
	// Paused lists only paused queues.
	Paused bool `json:"paused,omitempty"`
	// Stalled lists only stalled queues.
	Stalled bool `json:"stalled,omitempty"`
	// Route selects the queues of this route in all executions.
	Route string `json:"route,omitempty"`
	// Applications narrows the selection.
	Applications Applications `json:"applications,omitempty"`
}

// QueuesPage is one instance's reply to QueuesRequest.
type QueuesPage struct {
	ShardCoverage
	Instance string      `json:"instance"`
	Queues   []QueueInfo `json:"queues"`
	More     bool        `json:"more,omitempty"`
}

// QueueInfo is one service's view of a queue. Counts from different services can be summed.
type QueueInfo struct {
	Queue     string `json:"queue"` // full name, such as /queue/<execution>/<route>
	Execution string `json:"execution,omitempty"`
	Route     string `json:"route,omitempty"`
	Topic     string `json:"topic,omitempty"` // set for the queue of a topic subscriber
	// DetachedAt is when the queue of an observer (durable topic subscriber) or consumer group lost
	// its last consumer. Receiving reports whether the queue still receives its topic. Unless a
	// consumer returns, it stops at RetainedUntil.
	DetachedAt    time.Time `json:"detached_at,omitzero"`
	Receiving     bool      `json:"receiving,omitempty"`
	RetainedUntil time.Time `json:"retained_until,omitzero"`
	Ready         int64     `json:"ready"`     // stored and awaiting delivery
	InFlight      int64     `json:"in_flight"` // delivered and not yet settled
	Delayed       int64     `json:"delayed"`   // awaiting a retry or scheduled time
	Dead          int64     `json:"dead"`
	InHandover    int64     `json:"in_handover"` // being transferred to another service
	// OldestReadyMs is how long the oldest ready message has been ready: since it was published, became
	// due or was redriven. It is an estimate for messages that are still on a remote broker, and 0 if
	// no message is ready. To combine replies, use the maximum.
	OldestReadyMs int64 `json:"oldest_ready_ms,omitempty"`
	// PartialReason is set if a broker or service that may hold messages of the queue is unavailable.
	PartialReason string `json:"partial_reason,omitempty"`
	// Unknown is set if a service is unavailable. It lists the JSON names of the counts that are only lower bounds.
	Unknown   []string `json:"unknown,omitempty"`
	Bytes     int64    `json:"bytes"`
	Consumers int      `json:"consumers"`
	// PrefetchAllowance is the number of deliveries that the queue's busy consumers may receive beyond their concurrency.
	// A subscription to all executions shares its allowance among its queues.
	PrefetchAllowance int `json:"prefetch_allowance,omitempty"`
	// Paused reports that an operator has stopped the queue's deliveries, at PausedAt.
	Paused   bool      `json:"paused,omitempty"`
	PausedAt time.Time `json:"paused_at,omitzero"`
	PausedBy string    `json:"paused_by,omitempty"`
	// WaitsFor lists the routes of the same execution whose backlog pauses the queue's deliveries (backpressure).
	WaitsFor []string `json:"waits_for,omitempty"`
	// Stall is set while the queue has ready messages and idle workers but delivers nothing.
	Stall *QueueStall `json:"stall,omitempty"`
	// Incompatible is set while messages wait for a worker that can decode them.
	Incompatible *IncompatibleMessages `json:"incompatible,omitempty"`
	// Retention is how long an observer's or group's queue keeps receiving its topic without a
	// consumer. RetentionDefault reports that it follows neither from an option nor from a stable name.
	Retention        protocol.Retention `json:"retention,omitempty"`
	RetentionDefault bool               `json:"retention_default,omitempty"`
	// OfflineFilters lists the filters of a group's offline members. Messages that match only those wait in the queue.
	OfflineFilters []MemberFilter `json:"offline_filters,omitempty"`
	// Type is the queue's effective type; empty for TypeConcurrent.
	Type protocol.QueueType `json:"type,omitempty"`
	// Groups is the number of non-empty groups in a FIFO queue. HeldGroups counts those whose first
	// message awaits a retry, and BlockedGroups those blocked by a dead letter (DeadLetterBlock).
	Groups        int `json:"groups,omitempty"`
	HeldGroups    int `json:"held_groups,omitempty"`
	BlockedGroups int `json:"blocked_groups,omitempty"`
	// RateLimits holds the limits that are in effect. A limit that was removed is empty.
	RateLimits
	// Effective holds the options that are in effect. It is set only if the request names this one
	// queue. It is nil for a listener's queue.
	Effective *EffectivePolicy `json:"effective,omitempty"`
	// Named is the short name of a job queue, without /jobs/. Unserved lists up to 100 functions
	// that have jobs but no worker, those with the most jobs first.
	Named    string             `json:"named,omitempty"`
	Unserved []UnservedFunction `json:"unserved,omitempty"`
	// Counters holds the queue's totals since it was first used.
	Counters map[string]uint64 `json:"counters,omitempty"`
}

// UnknownCounts returns the JSON names of the counts of q that are only lower bounds.
func UnknownCounts(q *QueueInfo) []string {
	if q.PartialReason != "" && len(q.Unknown) == 0 { // only a broker is unavailable
		return []string{"ready", "delayed", "dead"}
	}
	return q.Unknown
}

// Counter names, as used in Stats, QueueInfo and /metrics (waybill_<name>_total).
const (
	CountPublished         = "published"
	CountDeduplicated      = "deduplicated"
	CountDelivered         = "delivered" // deliveries to a worker that have ended
	CountAcknowledged      = "acknowledged"
	CountFiltered          = "filtered"
	CountFailed            = "failed"
	CountRejected          = "rejected"
	CountIncomplete        = "incomplete"
	CountRetried           = "retried"
	CountDeadLettered      = "dead_lettered"
	CountRedriven          = "redriven"
	CountDiscarded         = "discarded"
	CountSuperseded        = "superseded" // outcomes ignored because the delivery had timed out or been reassigned
	CountLost              = "lost"       // outcomes that could not be recorded
	CountWorkerLost        = "worker_lost"
	CountMissed            = "missed" // topic messages not stored for an offline observer whose retention had expired
	CountRefused           = "refused"
	CountRequeued          = "requeued"           // deliveries that were snoozed or incompatible, or returned by a worker that was shutting down
	CountHandoversReceived = "handovers_received" // messages transferred in from another service
	CountHandoversSent     = "handovers_sent"     // messages committed for transfer to another service
	CountWrittenOff        = "written_off"        // messages lost from a corrupt log or a remote broker, and accepted by an operator
	CountDropped           = "dropped"            // discarded messages that a non-durable broker could not deliver in time

	CountSurplus            = "surplus"             // messages found on a remote broker that were not counted as published
	CountExpired            = "expired"             // dead letters deleted by retention; also counted as discarded
	CountExpiredUnstarted   = "expired_unstarted"   // messages that expired before their first attempt; also counted as discarded
	CountMoved              = "moved"               // messages transferred between a remote broker and the mesh, in either direction
	CountReplaced           = "replaced"            // pending messages replaced through their unique key; also counted as discarded
	CountUnverified         = "unverified"          // messages absent from a remote broker, possibly without loss
	CountUnverifiedAccepted = "unverified_accepted" // unverified messages that an operator has accepted
)

// CountFailovers counts how often a service's shards were taken over after a failure, a restart or
// a rebalance. It appears in Stats but not in QueueInfo.
const CountFailovers = "failovers"

// Stats is one instance's reply on OpStats.
type Stats struct {
	ShardCoverage
	Service  string             `json:"service"`
	Instance string             `json:"instance"`
	Version  string             `json:"version"`
	Counters map[string]uint64  `json:"counters"`
	Gauges   map[string]float64 `json:"gauges"`
	// Routes holds the queue counters, summed over all executions (pipeline runs). A key is a route
	// (a queue's name within an execution), <topic>::observer:<id>, <topic>::@<group> or
	// <topic>::listen. Routes beyond MaxStatsRoutes are summed under OtherRoutes.
	Routes map[string]map[string]uint64 `json:"routes,omitempty"`
	// Depths holds the current state of the instance's queues, with the same keys as Routes. It is nil
	// if the instance stores no messages, or has not polled the remote brokers of a new shard yet. A
	// registry lists the declared routes, with depths of zero.
	Depths map[string]RouteDepth `json:"depths,omitzero"`
	// RouteOwners holds a hash of the user toward whose share of the metric series each of Routes counts.
	RouteOwners map[string]uint32 `json:"route_owners,omitempty"`
	// Brokers holds a router's view of the remote brokers, by name. Their messages are also
	// included in Gauges.
	Brokers map[string]BrokerStats `json:"brokers,omitempty"`
	// StalledQueues holds the number of a router's stalled queues for every cause that it knows.
	StalledQueues map[StallCause]int64 `json:"stalled_queues,omitempty"`
	// Runs describes a router's executions. Applications beyond MaxStatsApplications are merged under OtherRoutes.
	Runs RunsByApplication `json:"runs,omitempty"`
}

// RouteDepth is one service's view of the queues that share a key in Stats.Routes. The fields sum
// those of QueueInfo, but use the last polled depths of remote brokers.
type RouteDepth struct {
	Ready     int64 `json:"ready,omitempty"`
	InFlight  int64 `json:"in_flight,omitempty"`
	Delayed   int64 `json:"delayed,omitempty"`
	Dead      int64 `json:"dead,omitempty"`
	Consumers int64 `json:"consumers,omitempty"`
	// PausedQueues is the number of paused queues, and PausedReady the part of Ready that is in them.
	PausedQueues int64 `json:"paused_queues,omitempty"`
	PausedReady  int64 `json:"paused_ready,omitempty"`
	// Incompatible is the number of messages that wait for a worker that can decode them.
	Incompatible int64 `json:"incompatible,omitempty"`
	// Backpressured is the part of Ready that waits for the backlog of a later route, or for room.
	Backpressured int64 `json:"backpressured,omitempty"`
	// OldestReadyMs is the maximum over the queues that are neither paused nor backpressured.
	OldestReadyMs int64 `json:"oldest_ready_ms,omitempty"`
}

// Add returns the combined state of the queues of d and other.
func (d RouteDepth) Add(other RouteDepth) RouteDepth {
	return RouteDepth{
		Ready: d.Ready + other.Ready, InFlight: d.InFlight + other.InFlight, Delayed: d.Delayed + other.Delayed, Dead: d.Dead + other.Dead,
		Consumers: d.Consumers + other.Consumers, PausedQueues: d.PausedQueues + other.PausedQueues, PausedReady: d.PausedReady + other.PausedReady,
		Incompatible:  d.Incompatible + other.Incompatible,
		Backpressured: d.Backpressured + other.Backpressured,
		OldestReadyMs: max(d.OldestReadyMs, other.OldestReadyMs),
	}
}

const (
	// MaxStatsRoutes is the maximum number of routes listed in Stats.Routes.
	MaxStatsRoutes = 1024
	// OtherRoutes is the key for routes beyond MaxStatsRoutes. It is not a valid route name.
	OtherRoutes = "(other)"
)

// Ready is one instance's reply on OpReady.
type Ready struct {
	Service       string   `json:"service"`
	Instance      string   `json:"instance"`
	Ready         bool     `json:"ready"`
	NotReady      []string `json:"not_ready,omitempty"` // reasons why the instance is not ready
	Warnings      []string `json:"warnings,omitempty"`  // problems that do not affect readiness
	Version       string   `json:"version,omitempty"`
	ShardCoverage          // the shards that the instance owns
}

// DiskSpace describes the storage of NATS. Sizes are in bytes.
type DiskSpace struct {
	Free  int64 `json:"free"`
	Total int64 `json:"total"`
	// Used is the size of the mesh's streams, counting one replica of each.
	Used int64 `json:"used,omitempty"`
	// Capacity is the size that the streams of a cluster may reach, and CapacityNode is the node whose disk determines
	// it. Both are empty if the other fields determine that size.
	Capacity     int64  `json:"capacity,omitempty"`
	CapacityNode string `json:"capacity_node,omitempty"`
	// Sync is DurabilityFsync or DurabilityInterval, or empty if the sync mode is unknown. In a cluster,
	// it is DurabilityFsync only if all connected nodes sync every write.
	Sync string `json:"sync,omitempty"`
}

// Usage is the estimated memory and storage of a backlog, in bytes.
type Usage struct {
	Memory  int64 `json:"memory"`
	Storage int64 `json:"storage"`
}

// Add returns the sum of u and other.
func (u Usage) Add(other Usage) Usage {
	return Usage{Memory: u.Memory + other.Memory, Storage: u.Storage + other.Storage}
}

// Sub returns u without other.
func (u Usage) Sub(other Usage) Usage {
	return Usage{Memory: u.Memory - other.Memory, Storage: u.Storage - other.Storage}
}

// VerbCountDelayed is sent by a router shard to its retry shard: DelayedCountRequest → DelayedCountReply.
const VerbCountDelayed = "count-delayed"

// DelayedCountRequest counts the messages of queues in a retry shard.
type DelayedCountRequest struct {
	Queues []string `json:"queues"`
}

// DelayedCountReply is the reply to DelayedCountRequest. It omits empty queues.
type DelayedCountReply struct {
	Queues map[string]DelayedCount `json:"queues,omitempty"`
}

// DelayedCount is the size of one queue in a retry shard.
type DelayedCount struct {
	Messages  int64 `json:"messages"`
	Bytes     int64 `json:"bytes"`
	Returning int64 `json:"returning,omitempty"` // the part of Messages that is in handover to the router shard
}

// ShardLoad is the backlog of one shard.
type ShardLoad struct {
	Usage Usage `json:"usage"`
	// Queues holds the largest queues of a retry or DLQ shard, by name.
	Queues map[string]Usage `json:"queues,omitempty"`
	// Publishers holds the backlogs of the shard's largest publishers, by a hash of their names.
	Publishers map[uint32]Usage `json:"publishers,omitempty"`
	// Runs describes the largest groups of a router shard's runs.
	Runs []RunLoad `json:"runs,omitempty"`
}

// RunLoad sums the runs of one user and application in a router shard.
type RunLoad struct {
	User        string `json:"user,omitempty"`
	Application string `json:"application,omitempty"`
	Failed      Usage  `json:"failed,omitzero"`
	Waiting     Usage  `json:"waiting,omitzero"`
	// Queued is the usage of the runs that have not failed, and have no acknowledged message yet.
	Queued  Usage    `json:"queued,omitzero"`
	Running RunClass `json:"running,omitzero"`
	// Owed is what the runs have added while their application was full, apart from the borrower. OwedByIdle is the same for
	// the runs that cannot use a loan now.
	Owed       Usage `json:"owed,omitzero"`
	OwedByIdle Usage `json:"owed_by_idle,omitzero"`
	// Claim is the first of the runs that need a loan, or nil.
	Claim *RunClaim `json:"claim,omitempty"`

	// Only 0.4.0 sets Throttled, for the runs that wait for a rate limit, and IsMoving.
	Throttled RunClass `json:"throttled,omitzero"`
	IsMoving  bool     `json:"is_moving,omitempty"`
}

// Total returns the usage of all runs of l.
func (l *RunLoad) Total() Usage {
	return l.Failed.Add(l.Waiting).Add(l.Queued).Add(l.Running.Usage).Add(l.Throttled.Usage)
}

// RunClass describes runs that compete for room.
type RunClass struct {
	Usage Usage `json:"usage,omitzero"`
	// First is set only by 0.4.0.
	First []RankedRun `json:"first,omitempty"`
}

// RunClaim identifies a run that needs a loan.
type RunClaim struct {
	ID      string `json:"id"`
	Started int64  `json:"started"`           // Unix milliseconds
	LentAt  int64  `json:"lent_at,omitempty"` // when its current loan began, likewise
}

// RankedRun identifies a run for which 0.4.0 leaves room.
type RankedRun struct {
	ID      string `json:"id"`
	Started int64  `json:"started"` // Unix milliseconds
	IsSmall bool   `json:"is_small,omitempty"`
	Usage   Usage  `json:"usage,omitzero"`
}

// Load gives the memory and storage usage of the shards that an instance owns.
type Load struct {
	Service  string `json:"service"`
	Instance string `json:"instance"`
	// MemoryLimit is the instance's memory limit in bytes, or 0 if it is unknown.
	MemoryLimit int64 `json:"memory_limit,omitempty"`
	// Shards holds the shards that the instance owns, by name.
	Shards map[string]ShardLoad `json:"shards,omitempty"`
}

// Add adds another shard's view of the same queue to sum.
func (sum *QueueInfo) Add(q *QueueInfo) {
	sum.Topic = cmp.Or(sum.Topic, q.Topic)
	if sum.DetachedAt.IsZero() {
		sum.DetachedAt = q.DetachedAt
	}
	sum.Receiving = sum.Receiving || q.Receiving
	sum.OfflineFilters = append(sum.OfflineFilters, q.OfflineFilters...)
	if q.Retention != "" {
		sum.Retention, sum.RetentionDefault = q.Retention, q.RetentionDefault
	}
	if sum.RetainedUntil.IsZero() {
		sum.RetainedUntil = q.RetainedUntil
	}
	sum.Ready += q.Ready
	sum.InFlight += q.InFlight
	sum.Delayed += q.Delayed
	sum.Dead += q.Dead
	sum.OldestReadyMs = max(sum.OldestReadyMs, q.OldestReadyMs)
	sum.PartialReason = cmp.Or(sum.PartialReason, q.PartialReason)
	sum.InHandover += q.InHandover
	sum.Bytes += q.Bytes
	sum.Consumers += q.Consumers
	sum.PrefetchAllowance += q.PrefetchAllowance
	if q.Paused {
		sum.Paused, sum.PausedAt, sum.PausedBy = true, q.PausedAt, q.PausedBy
	}
	sum.WaitsFor = append(sum.WaitsFor, q.WaitsFor...)
	sum.Stall = cmp.Or(sum.Stall, q.Stall)
	sum.Incompatible = cmp.Or(sum.Incompatible, q.Incompatible)
	sum.Type = cmp.Or(sum.Type, q.Type)
	sum.RateLimits = cmp.Or(sum.RateLimits, q.RateLimits)
	sum.Effective = cmp.Or(sum.Effective, q.Effective)
	sum.Groups += q.Groups
	sum.HeldGroups += q.HeldGroups
	sum.BlockedGroups += q.BlockedGroups
	sum.Named = cmp.Or(sum.Named, q.Named)
	sum.Unserved = append(sum.Unserved, q.Unserved...)
	counters := maps.Clone(sum.Counters)
	for name, n := range q.Counters {
		if counters == nil {
			counters = map[string]uint64{}
		}
		counters[name] += n
	}
	sum.Counters = counters
}

// VerbPermits is the verb with which one router shard requests the permits of SharedRates from another.
const VerbPermits = "permits"

// The verbs with which router shards exchange the permits of the concurrency limits in SharedRates. Neither has a reply.
const (
	VerbConcurrencyReport = "concurrency-report"
	VerbConcurrencyGrant  = "concurrency-grant"
)

// SharedRates holds the rate limits and concurrency limits of a stage or of */ROUTE, which apply to all executions together.
type SharedRates struct {
	RateLimit      protocol.RateLimit `json:"rate_limit,omitempty"`
	GroupRateLimit protocol.RateLimit `json:"group_rate_limit,omitempty"`
	// QueueConcurrency and GroupConcurrency are 0 below format.SharedConcurrency.
	QueueConcurrency int `json:"queue_concurrency,omitempty"`
	GroupConcurrency int `json:"group_concurrency,omitempty"`
}

// RateLimits holds the rate limits and group limits of a queue. They apply across all of its workers, and every
// attempt counts.
type RateLimits struct {
	// RateLimit limits the deliveries of this queue alone, and GroupRateLimit those of each of its message groups.
	RateLimit      protocol.RateLimit `json:"rate_limit,omitempty"`
	GroupRateLimit protocol.RateLimit `json:"group_rate_limit,omitempty"`
	// AllExecutions holds the limits that the queue shares with its route in the other executions.
	AllExecutions SharedRates `json:"all_executions,omitzero"`
	// GroupConcurrency limits the deliveries in flight of each message group of this queue alone.
	GroupConcurrency int `json:"group_concurrency,omitempty"`
}
