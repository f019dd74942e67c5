package ledger

import (
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
)

// A message enters a ledger by a publish or a handover (a transfer from another ledger). It leaves
// when it is settled (acknowledged, filtered or discarded) or decided (its handover to another
// ledger starts). Each transition is counted in the frame, or log message, that commits it. At
// every log position, the messages that entered therefore equal those that left plus those still
// owned.

// Audit is a snapshot of a ledger at one log position. It pairs the counters with entry counts
// obtained by scanning, so that they can be checked against each other.
type Audit struct {
	Seq          uint64 // sequence of the newest frame
	LowWatermark uint64 // sequence of the oldest frame that is still needed
	Queues       []QueueAudit
	Sending      []wire.AuditHandovers // per destination, the handovers that are not yet done
	Receiving    []wire.AuditHandovers // per sender, the handovers received
}

// QueueAudit holds the audit results of one queue.
type QueueAudit struct {
	Name       string
	Counters   [NumCounters]uint64
	Owned      int64 // messages whose handover has not started
	InHandover int64 // messages whose handover to another ledger has started but not finished
	// OnBroker indicates that the counters include messages on a remote broker. The ledger does not
	// know where a queue's messages are stored, so the service that owns the ledger sets this
	// field.
	OnBroker bool
}

// Audit scans all entries and returns a snapshot of the ledger.
func (l *Ledger) Audit() Audit {
	a := Audit{Seq: l.seq, Queues: make([]QueueAudit, 0, len(l.queues))}
	if f := l.frames.lowWatermark(); f != nil {
		a.LowWatermark = f.seq
	}
	all := l.countEntries()
	for name, q := range l.queues {
		h := all[q]
		a.Queues = append(a.Queues, QueueAudit{Name: name, Counters: *q.Counters.All(), Owned: h.owned, InHandover: h.inHandover})
	}
	outstanding := map[string][]uint64{}
	for e := range l.entries.all() {
		if e.Decided {
			outstanding[e.handover().dest] = append(outstanding[e.handover().dest], e.handover().number)
		}
	}
	for dest, t := range l.senders {
		a.Sending = append(a.Sending, wire.AuditHandovers{Ledger: dest, Below: t.last + 1, Spans: mergeSpans(outstanding[dest])})
	}
	for sender, w := range l.receivers {
		a.Receiving = append(a.Receiving, wire.AuditHandovers{Ledger: sender, Below: w.low, Spans: mergeSpans(slices.Collect(maps.Keys(w.seen)))})
	}
	return a
}

// mergeSpans sorts numbers and merges consecutive ones into spans.
func mergeSpans(numbers []uint64) []wire.AuditSpan {
	slices.Sort(numbers)
	var all []wire.AuditSpan
	for _, n := range numbers {
		if k := len(all); k > 0 && n <= all[k-1].Last+1 {
			all[k-1].Last = n
			continue
		}
		all = append(all, wire.AuditSpan{First: n, Last: n})
	}
	return all
}

type entryCounts struct{ owned, inHandover int64 }

func (s *state) countEntries() map[*Queue]entryCounts {
	all := map[*Queue]entryCounts{}
	for e := range s.entries.all() {
		h := all[e.Queue]
		if e.Decided {
			h.inHandover++
		} else {
			h.owned++
		}
		all[e.Queue] = h
	}
	return all
}

// TotalIn returns the number of messages that entered a queue according to its counters.
func TotalIn(c *[NumCounters]uint64) int64 {
	return int64(c[Published] + c[HandoversReceived] + c[Surplus])
}

// TotalOut returns the number of messages that left a queue according to its counters.
func TotalOut(c *[NumCounters]uint64) int64 {
	return int64(c[Acknowledged] + c[Filtered] + c[Discarded] + c[HandoversSent] + c[WrittenOff] + c[Unverified])
}

// writeOff rebalances the counters after recovery skipped corrupt records. It adjusts them so that,
// in each queue, the messages that entered again equal those that left plus those still stored.
func (l *Ledger) writeOff() {
	holdings := l.countEntries()
	for name, q := range l.queues {
		c := q.Counters.All()
		switch gap := TotalIn(c) - TotalOut(c) - holdings[q].owned; {
		case gap > 0:
			l.Count(name, WrittenOff, uint64(gap))
		case gap < 0 && c[HandoversReceived] > 0 && c[Published] == 0:
			l.Count(name, HandoversReceived, uint64(-gap))
		case gap < 0:
			l.Count(name, Published, uint64(-gap))
		}
	}
}
