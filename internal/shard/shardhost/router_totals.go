package shardhost

import (
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
)

// Totals sums the queues of one or more router shards.
type Totals struct {
	InFlight         int64
	Counters         Counts
	Depths           Depths
	Queues           int
	WithoutConsumers int // queues with messages and no consumer
	Paused           int // paused queues
	InHandover       int64
	Delayed          int64 // delayed messages that stay in the shard because they have a unique key
	Remote           RemoteTotals
	Stalled          time.Duration // the longest time for which the head of a queue has not changed
	Offline          time.Duration // the longest time for which a queue has received its topic for an offline subscriber
	StalledQueues    map[wire.StallCause]int64
	Runs             wire.RunsByApplication
	// MessagesRatio and BytesRatio are the highest fractions of the per-queue limits that any queue
	// uses.
	MessagesRatio, BytesRatio float64
	Largest                   wire.Usage // the largest backlog of a queue or topic
}

// AddBacklog records the size u of one backlog, keeping the maximum memory and storage in Largest.
func (t *Totals) AddBacklog(u wire.Usage) {
	t.Largest = wire.Usage{Memory: max(t.Largest.Memory, u.Memory), Storage: max(t.Largest.Storage, u.Storage)}
}

// Merge adds the totals of another shard. StalledQueues, Runs and Remote.Brokers of t must not be nil.
func (t *Totals) Merge(o *Totals) {
	t.Counters.Add(&o.Counters)
	t.Depths.Merge(o.Depths)
	t.Runs.Merge(o.Runs, wire.MaxStatsApplications)
	t.Queues += o.Queues
	t.Paused += o.Paused
	t.InFlight += o.InFlight
	t.InHandover += o.InHandover
	t.Delayed += o.Delayed
	t.Remote.merge(&o.Remote)
	t.WithoutConsumers += o.WithoutConsumers
	t.Stalled, t.Offline = max(t.Stalled, o.Stalled), max(t.Offline, o.Offline)
	for cause, n := range o.StalledQueues {
		t.StalledQueues[cause] += n
	}
	t.MessagesRatio, t.BytesRatio = max(t.MessagesRatio, o.MessagesRatio), max(t.BytesRatio, o.BytesRatio)
	t.AddBacklog(o.Largest)
}

// RemoteTotals sums the messages of a shard's remote queues.
type RemoteTotals struct {
	Live                 int64 // received by the shard and not settled
	Ready, Delayed, Dead int64
	Stalled              time.Duration
	Brokers              map[string]wire.BrokerStats // by broker id
	Backlog              map[string]int64            // ready and received messages, by queue
}

// merge adds the totals of another shard.
func (t *RemoteTotals) merge(o *RemoteTotals) {
	t.Live, t.Ready, t.Delayed, t.Dead = t.Live+o.Live, t.Ready+o.Ready, t.Delayed+o.Delayed, t.Dead+o.Dead
	for id, b := range o.Brokers {
		t.Brokers[id] = t.Brokers[id].Add(b)
	}
}
