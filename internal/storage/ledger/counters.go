package ledger

import "github.com/waybill-mq/waybill/internal/wire"

// Counter identifies a per-queue counter that is stored in the ledger and survives restarts. The
// values are stored on disk, so new counters must be added at the end.
type Counter uint8

// These are the counters of a queue. Package protocol defines their wire names.
const (
	Published Counter = iota // Ledger.Accept counts each stored publish.
	Deduplicated
	Delivered
	Acknowledged
	Filtered
	Failed
	Rejected
	Incomplete
	Retried
	DeadLettered
	Redriven
	Discarded
	Superseded
	Lost
	WorkerLost
	Refused
	HandoversReceived  // accepted from another ledger; counted by the ledger
	HandoversSent      // The ledger counts each message whose transfer to another ledger has started.
	Requeued           // deliveries that were snoozed or incompatible, or returned by a worker that shut down
	WrittenOff         // messages lost from a corrupt log or an external broker, whose loss an operator accepted
	Dropped            // messages with no consumer on a broker that stores nothing; also counted as Discarded
	Missed             // These topic messages were not stored for a durable subscriber whose retention had expired.
	Surplus            // messages found on an external broker that were never counted as published
	Unverified         // messages missing from an external broker that are not known to be lost
	UnverifiedAccepted // the part of Unverified that an operator has accepted
	Expired            // dead letters deleted by retention; also counted as Discarded
	// Moved counts the messages transferred between a ledger and a remote broker, or between router shards.
	// The router also counts each of them as HandoversSent and as HandoversReceived, because the message stays in its queue.
	Moved
	Replaced         // pending messages replaced by a newer one with the same unique key; also counted as Discarded
	ExpiredUnstarted // messages that expired before their first attempt; also counted as Discarded
	NumCounters
)

// numCommonCounters is the number of counters that a queue needs while all of its messages succeed.
const numCommonCounters = Acknowledged + 1

// QueueCounters holds the counters of a queue. A shard can have hundreds of thousands of queues, and most use only
// the common counters, so the others are allocated on first use. It must not be copied.
type QueueCounters struct {
	common [numCommonCounters]uint64
	rare   *[NumCounters - numCommonCounters]uint64
}

// Get returns the value of c.
func (qc *QueueCounters) Get(c Counter) uint64 { return qc.All()[c] }

// All returns a copy of every counter.
func (qc *QueueCounters) All() *[NumCounters]uint64 {
	var all [NumCounters]uint64
	copy(all[:], qc.common[:])
	if qc.rare != nil {
		copy(all[numCommonCounters:], qc.rare[:])
	}
	return &all
}

// Add adds n to c in memory. An owner of a ledger calls Ledger.Count instead, which also stores the change.
func (qc *QueueCounters) Add(c Counter, n uint64) {
	switch {
	case c < numCommonCounters:
		qc.common[c] += n
	case n > 0:
		if qc.rare == nil {
			qc.rare = new([NumCounters - numCommonCounters]uint64)
		}
		qc.rare[c-numCommonCounters] += n
	}
}

func (qc *QueueCounters) addAll(increments *counters) {
	for c, n := range increments {
		qc.Add(Counter(c), n)
	}
}

// String returns the counter's wire name.
func (c Counter) String() string {
	if c < NumCounters {
		return counterNames[c]
	}
	return "unknown"
}

var counterNames = [NumCounters]string{
	Published: wire.CountPublished, Deduplicated: wire.CountDeduplicated,
	Delivered: wire.CountDelivered, Acknowledged: wire.CountAcknowledged,
	Filtered: wire.CountFiltered, Failed: wire.CountFailed,
	Rejected: wire.CountRejected, Incomplete: wire.CountIncomplete,
	Retried: wire.CountRetried, DeadLettered: wire.CountDeadLettered,
	Redriven: wire.CountRedriven, Discarded: wire.CountDiscarded,
	Superseded: wire.CountSuperseded, Lost: wire.CountLost,
	WorkerLost: wire.CountWorkerLost, Refused: wire.CountRefused, Missed: wire.CountMissed,
	HandoversReceived: wire.CountHandoversReceived, HandoversSent: wire.CountHandoversSent,
	Requeued: wire.CountRequeued, WrittenOff: wire.CountWrittenOff,
	Dropped: wire.CountDropped, Expired: wire.CountExpired, Moved: wire.CountMoved,
	Replaced: wire.CountReplaced, ExpiredUnstarted: wire.CountExpiredUnstarted,
	Surplus: wire.CountSurplus, Unverified: wire.CountUnverified, UnverifiedAccepted: wire.CountUnverifiedAccepted,
}

// CountersByName returns the nonzero counters, keyed by wire name.
func CountersByName(c *[NumCounters]uint64) map[string]uint64 {
	named := make(map[string]uint64)
	for i, n := range c {
		if n > 0 {
			named[Counter(i).String()] = n
		}
	}
	return named
}

// PublicCounters is like CountersByName, but omits HandoversReceived, HandoversSent and Moved, which
// only describe internal transfers. It returns nil if all other counters are zero.
func PublicCounters(c *[NumCounters]uint64) map[string]uint64 {
	shown := *c
	shown[HandoversReceived], shown[HandoversSent], shown[Moved] = 0, 0, 0
	if shown == [NumCounters]uint64{} {
		return nil
	}
	return CountersByName(&shown)
}
