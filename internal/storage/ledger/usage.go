package ledger

import (
	"context"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// These constants estimate the bytes of memory per object, including the indexes of the service
// that owns the ledger. A message is charged for its most expensive state, because no quota is
// checked when it changes state. The TestMemory tests of the ledger and its owners compare each state with its charge.
const (
	memoryPerMessage = 512
	// MemoryPerPlainMessage applies instead to a message without a group, an expiry, a unique key or an execution.
	// Its most expensive state is a dead letter.
	MemoryPerPlainMessage = 320

	memoryPerDedupID = 128
	memoryPerTrace   = 128
	// MemoryPerQueue includes the counters.
	MemoryPerQueue = 1024
	// MemoryPerMetadata excludes the key and the value.
	MemoryPerMetadata = 320
)

const (
	// largeQueueDivisor selects the queues with at least 1/32 of a ledger's backlog.
	largeQueueDivisor = 32
	// reportThreshold is the change in live bytes that triggers an early load report.
	reportThreshold = 64 << 10
	// minReportInterval limits the rate of early load reports.
	minReportInterval = 20 * time.Millisecond
)

// isPlain reports whether a new entry has no group, expiry, unique key or execution, each of which needs
// additional indexes. The result is the same in each ledger through which the message passes.
func isPlain(m *message.Summary, meta *message.Meta) bool {
	return m.Group == 0 && meta.Group == 0 && m.Expiry == 0 && len(meta.Extra) == 0 && scope.ExecutionOf(meta.Queue) == ""
}

// EstimateUsage estimates the usage of messages whose headers and bodies total bytes. It assumes that none is plain,
// so the messages of jobs and topics can count less once they are committed.
func EstimateUsage(messages, bytes int64) wire.Usage { return usageOf(messages, 0, bytes) }

// usageOf is like EstimateUsage if plain of the messages are plain.
func usageOf(messages, plain, bytes int64) wire.Usage {
	return wire.Usage{Memory: (messages-plain)*memoryPerMessage + plain*MemoryPerPlainMessage, Storage: bytes + messages*weightEntry}
}

// usage returns the usage of the message e, multiplied by sign.
func (e *Entry) usage(sign int64) wire.Usage {
	if e.flags.has(flagPlain) {
		return usageOf(sign, sign, sign*int64(e.Size))
	}
	return EstimateUsage(sign, sign*int64(e.Size))
}

// Usage estimates the usage of the queue's committed messages. It returns zero if q is nil.
func (q *Queue) Usage() wire.Usage {
	if q == nil {
		return wire.Usage{}
	}
	return usageOf(q.Live, int64(q.plain), q.Bytes)
}

// Usage estimates the memory and storage of the ledger's live state at time now,
// in nanoseconds since the epoch.
func (l *Ledger) Usage(now int64) wire.Usage {
	// Expired deduplication IDs are deleted only by the next commit. If they counted toward the
	// quota, they could block the publish that would cause that commit.
	ids := l.dedup.size(now + l.clock.lead)
	return wire.Usage{
		Memory: usageOf(l.messages, l.plain, 0).Memory + l.results.count*memoryPerResult + l.records.memory + ids*memoryPerDedupID +
			int64(len(l.queues))*MemoryPerQueue + int64(l.traced.size)*memoryPerTrace + l.uniqueMemory + l.endJobMemory +
			int64(l.metadata.entries.Len())*MemoryPerMetadata + l.metadataBytes + l.charged.Memory,
		Storage: l.weight - l.records.keptStorage + ids*dedupEntryBytes + l.charged.Storage,
	}
}

// Charge adds state outside the log to Usage, and to the AccountUsage of owner. change can be negative. It is not stored, so the
// next owner of the ledger must repeat it.
func (l *Ledger) Charge(owner uint32, change wire.Usage) {
	l.charged = l.charged.Add(change)
	l.accounts.add(owner, change)
}

// RetainedBytes returns the size of the headers and bodies of the results and records.
func (l *Ledger) RetainedBytes() int64 { return l.retainedBytes }

// LargestQueues returns the usage of each queue that holds more than 1/32 of the
// ledger's messages or bytes.
func (l *Ledger) LargestQueues() map[string]wire.Usage {
	if l.messages == 0 {
		return nil
	}
	largest := map[string]wire.Usage{}
	for name, q := range l.queues {
		if q.Live*largeQueueDivisor > l.messages || q.Bytes*largeQueueDivisor > l.state.bytes {
			largest[name] = q.Usage()
		}
	}
	return largest
}

// LoadReporter schedules the load reports of one instance, from which routers compute quota usage.
// Besides the periodic report, it triggers a report in two cases. The first is a quickly changing
// backlog, because a burst can exhaust a small quota within one period. The second is the opening
// of any ledger, so that a restarted router learns the existing backlog immediately.
type LoadReporter struct{ changed chan struct{} }

// NewLoadReporter returns a reporter for Options.Reporter.
func NewLoadReporter() *LoadReporter { return &LoadReporter{changed: make(chan struct{}, 1)} }

// Trigger requests an early report.
func (r *LoadReporter) Trigger() { mesh.Notify(r.changed) }

// observe triggers a report if a ledger's live bytes differ enough from *reported.
func (r *LoadReporter) observe(live int64, reported *int64) {
	if r != nil && max(live-*reported, *reported-live) >= reportThreshold {
		*reported = live
		r.Trigger()
	}
}

// Run calls report at least every wire.LoadInterval until ctx ends.
func (r *LoadReporter) Run(ctx context.Context, nc *nats.Conn, log *slog.Logger, report func()) {
	if sub, err := nc.Subscribe(subjectOpened, func(*nats.Msg) { r.Trigger() }); err != nil {
		log.Warn("failed to subscribe to ledger events", "error", err)
	} else {
		defer func() { _ = sub.Unsubscribe() }() // fails only if the connection is closed
	}
	tick := time.NewTicker(wire.LoadInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-r.changed:
		case <-ctx.Done():
			return
		}
		began := time.Now()
		report()
		// A report scans every queue, so slow reports are made less often.
		mesh.Sleep(ctx, min(minReportInterval+4*time.Since(began), wire.LoadInterval))
	}
}
