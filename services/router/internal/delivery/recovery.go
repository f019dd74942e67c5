package delivery

import (
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

const inFlightRetryInterval = 500 * time.Millisecond

// pollBatch is the number of queues that one Tick polls. A shard ticks after every event, so polling all queues of
// a large shard would slow down each publish until the recovery ends.
const pollBatch = 1024

// Recovery prevents duplicate deliveries after a failover. Dispatches are not persisted, so a
// shard's new owner does not know which messages are in flight. It asks each worker for a report of
// its running deliveries and holds back the messages replayed from the log until the reports
// arrive. Newly published messages are not held back. A handler that is running during a restart
// therefore runs only once.
type Recovery struct {
	Clock   *clock.Tick
	Queues  *queue.Table
	Jobs    *queue.JobRouter
	Auditor *Auditor
	Conn    shardenv.Conn
	Reader  *shardhost.Reader
	Loader  shardhost.Loader

	began        int64
	waitingSince int64          // start of the period in which workers could report
	pending      []*queue.Queue // the queues that wait for the next pass
	unpolled     []*queue.Queue // the rest of the current pass
	nextPass     int64          // the earliest start of the next pass, if it needs several batches
	reported     map[*workers.Worker]bool
	retryAt      map[*workers.Worker]int64 // when to repeat the request
	scans        map[*queue.Queue]*jobScan
}

// Hold holds back e, an entry of q that was replayed from the log. It must be called before Begin.
func (rec *Recovery) Hold(q *queue.Queue, e *broker.Entry) {
	if !q.IsRecovering() {
		rec.pending = append(rec.pending, q)
	}
	q.HoldForRecovery(e)
}

// Begin starts the recovery of the entries that were passed to Hold.
func (rec *Recovery) Begin() {
	rec.began, rec.waitingSince = rec.Clock.Now, rec.Clock.Now
	rec.reported, rec.retryAt = make(map[*workers.Worker]bool), make(map[*workers.Worker]int64)
	rec.scans = make(map[*queue.Queue]*jobScan)
}

// Tick requests the missing reports and releases each queue whose workers have all reported.
func (rec *Recovery) Tick() {
	if !rec.isActive() {
		return
	}
	// A worker's time to report starts only once this router can ask it.
	if !rec.Queues.RegistryLoaded || !rec.Conn.IsConnected() {
		rec.waitingSince = rec.Clock.Now
	}
	for _, q := range rec.nextBatch() {
		claims := &rec.Auditor.Outcomes.claims
		if !rec.pollWorkers(q) {
			if until := rec.Clock.Now - maxClaimDelay; until >= rec.waitingSince {
				claims.applyUntil(q, until)
			}
			rec.pending = append(rec.pending, q)
			continue
		}
		claims.applyUntil(q, rec.Clock.Now)
		rec.Queues.Remote.TakeRecovered(q)
		q.FinishRecovery()
	}
	if !rec.isActive() {
		rec.pending, rec.unpolled, rec.reported, rec.retryAt, rec.scans = nil, nil, nil, nil, nil
	}
}

func (rec *Recovery) isActive() bool { return len(rec.pending)+len(rec.unpolled) > 0 }

// nextBatch removes and returns the queues to poll in this tick. The first pass waits until the workers are loaded.
// A pass that needs several batches is repeated only after a report or at the end of an inFlightRetryInterval.
func (rec *Recovery) nextBatch() []*queue.Queue {
	if len(rec.unpolled) == 0 && rec.Queues.RegistryLoaded && (len(rec.pending) <= pollBatch || rec.Clock.Now >= rec.nextPass) {
		rec.unpolled, rec.pending = rec.pending, rec.pending[:0]
		rec.nextPass = rec.nextRetry()
	}
	batch := rec.unpolled[:min(pollBatch, len(rec.unpolled))]
	rec.unpolled = rec.unpolled[len(batch):]
	return batch
}

// pollWorkers reports whether every worker of q has sent its in-flight report or exceeded its liveness timeout, and
// requests the missing reports. A queue without workers waits for the default timeout, because they may be about to
// reconnect.
func (rec *Recovery) pollWorkers(q *queue.Queue) bool {
	if !q.IsRecovering() {
		return true
	}
	polled := rec.Jobs.WorkersOf(q)
	waited := rec.Clock.Now - rec.waitingSince
	all := len(polled) > 0 || waited >= workers.Timeout
	for _, w := range polled {
		if rec.reported[w] || waited >= w.LivenessTimeout() || waited >= workers.Timeout && !rec.mayRunJobOf(q, w) {
			continue
		}
		all = false
		if rec.Clock.Now >= rec.retryAt[w] {
			rec.retryAt[w] = rec.Clock.Now + int64(inFlightRetryInterval)
			rec.Auditor.requestReport(w)
		}
	}
	return all
}

// mayRunJobOf reports whether w, one of the workers of q, may be running a recovered message. Every job worker is a worker
// of every named queue, so one with a long liveness timeout would otherwise stall the queues of unrelated functions.
func (rec *Recovery) mayRunJobOf(q *queue.Queue, w *workers.Worker) bool {
	if q.Jobs == nil {
		return true
	}
	scan := rec.scans[q]
	if scan == nil {
		scan = &jobScan{unread: slices.Collect(q.RecoveringEntries()), functions: make(map[clientwire.FunctionSpec]bool)}
		rec.scans[q] = scan
		rec.readNextBatch(scan)
	}
	if !scan.isComplete {
		return true
	}
	for f := range scan.functions {
		if rec.Jobs.MayRun(w, f) {
			return true
		}
	}
	return false
}

// jobScan collects the functions that the recovered jobs of a named queue call.
type jobScan struct {
	unread     []*broker.Entry
	functions  map[clientwire.FunctionSpec]bool
	hasFailed  bool // a job could not be read, so it may call any function
	isComplete bool
}

// scanBatchBytes is the size of the jobs that a jobScan reads at once.
const scanBatchBytes = 1 << 20

func (rec *Recovery) readNextBatch(scan *jobScan) {
	var batch []*broker.Entry
	for size := 0; len(scan.unread) > 0 && size < scanBatchBytes; scan.unread = scan.unread[1:] {
		if e := scan.unread[0]; queue.StateOf(e) == queue.StateRecovering {
			batch, size = append(batch, e), size+int(e.Size)
		}
	}
	if len(batch) == 0 {
		scan.isComplete = !scan.hasFailed
		return
	}
	rec.Reader.Load(rec.Loader, batch, func(_ int, _ *broker.Entry, m *broker.Message, _ broker.Meta, err error) {
		if m != nil {
			scan.functions[queue.FunctionOf(m)] = true
		}
		scan.hasFailed = scan.hasFailed || err != nil
	}, func() { rec.readNextBatch(scan) })
}

// HandleReport applies the in-flight report m from the worker with the given id. requested is the
// clock time at which the report was requested.
func (rec *Recovery) HandleReport(id string, requested int64, m *nats.Msg) {
	if requested < rec.began {
		return // this router requested it when it last owned the shard, and may have sent more deliveries since
	}
	if !rec.Queues.RegistryLoaded {
		return // a resumed job would keep the default options instead of those of its queue
	}
	if w := rec.Auditor.applyReport(id, requested, m); w != nil && rec.isActive() {
		rec.reported[w], rec.nextPass = true, rec.Clock.Now
	}
}

// NextDeadline returns when Tick must run next.
func (rec *Recovery) NextDeadline() int64 {
	switch {
	case !rec.isActive():
		return clock.Never
	case len(rec.unpolled) > 0:
		return rec.Clock.Now
	}
	return rec.nextRetry()
}

// nextRetry returns the end of the current inFlightRetryInterval.
func (rec *Recovery) nextRetry() int64 {
	return rec.Clock.Now + int64(inFlightRetryInterval) - (rec.Clock.Now-rec.waitingSince)%int64(inFlightRetryInterval)
}
