// Package execution keeps the state of the executions that a router shard owns, and determines their outcomes.
//
// All queues of an execution are in one router shard, so at most one retry shard and one DLQ shard hold its other
// messages. The owner counts its own messages first, and queries those shards and the remote brokers only if the
// execution has used them. See docs/decisions/0046-executions-in-one-shard.md.
package execution

import (
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/execution/endjob"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
	"github.com/waybill-mq/waybill/services/router/internal/execution/join"
	"github.com/waybill-mq/waybill/services/router/internal/execution/room"
	"github.com/waybill-mq/waybill/services/router/internal/execution/signal"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/staging"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// maxEdgeBytes limits the encoded edges of a record, which must fit into one metadata entry.
const maxEdgeBytes = 8 << 10

// Table holds the executions of one shard. Methods that take a context wait for the shard's goroutine and must not be
// called on it. All other methods must.
type Table struct {
	Clock    *clock.Tick
	Log      *slog.Logger
	Ledger   *ledger.Ledger
	Stores   *stores.Set
	Queues   *queue.Table
	Joins    *join.Table
	Items    *item.Table
	Signals  *signal.Table
	EndJobs  *endjob.Table
	Room     *room.Scheduler
	History  *history.Archive
	Shard    Shard
	Lease    shardenv.Lease
	Services Services
	Stager   *staging.Stager
	Reader   *shardhost.Reader
	Parser   publish.Parser
	Quota    shardenv.Quota
	Users    shardenv.Users
	// MaxRoutes limits the routes of each execution.
	MaxRoutes int
	// SummaryBytes limits the memory of the summaries in the ledger, beyond which their skipped dead letters are deleted.
	SummaryBytes int64

	// active holds the executions that have queues or have not ended. Any other exists only in the ledger or the history.
	active        map[string]*run
	retention     retention
	byApplication applicationIndex
	checks        checks

	deadlines, timingSaves clock.Alarms[string] // by execution
	quietAt                int64                // see timingQuietDelay
}

// Shard is the part of a router shard that a Table controls.
type Shard interface {
	QueueControl
	// Call runs f on the shard's goroutine and waits until done is called.
	Call(ctx context.Context, f func(done func())) error
	// WatchHandlers makes the on_end jobs of an execution wait for the handlers that it is running now.
	WatchHandlers(execution string)
	// Cancel discards a message of a cancelled execution, if it can be discarded now.
	Cancel(e *broker.Entry, actor string)
	// CancelAbsent stages the result "cancelled" for a batch of the messages that the retry service has discarded with
	// their execution. It reports whether there were any.
	CancelAbsent(execution string) bool
}

// QueueControl is the part of a Shard that concerns the queues of an execution, and not their messages.
type QueueControl interface {
	// DeleteQueue deletes the shard's state for a queue. It returns false if the queue is still in use.
	DeleteQueue(name string) bool
	// DeleteIfUnused deletes a queue that has neither messages, consumers nor options.
	DeleteIfUnused(name string)
	// Unload frees the memory of an empty queue until its next message.
	Unload(name string)
	// SetEnded stops or restarts the use of a queue's remote brokers.
	SetEnded(q *queue.Queue, ended bool)
	// IsPaused reports whether an execution is paused, and ForgetPause ends that pause.
	IsPaused(execution string) bool
	ForgetPause(execution string)
	// HasUnstoredAcks reports whether acknowledgments of q wait for any reason.
	HasUnstoredAcks(q *queue.Queue) bool
	// Obstacle returns a predicate that explains why the ready messages of q are not handled, or "".
	Obstacle(q *queue.Queue) string
}

// run is the state of one execution. Its State is empty if it has queues but has not started.
type run struct {
	wire.ExecutionRecord
	checkState

	id       string
	queues   nameSet   // they have state in the shard, in its ledger or on a remote broker
	archived *archived // nil unless it is in the history
	reserved nameSet   // other queues that count as its routes; see Table.ReserveRoute

	version     uint64 // increases with each write of the record
	uncommitted int
	onCommit    []func()      // called when no write is uncommitted anymore
	changed     chan struct{} // closed when a waiting request should look again; nil if none waits
	waitedUntil int64         // when the last waiting request ends, as a clock.Clock value

	purging     bool // its cancellation is committed
	isResumed   bool // it is running again after a failure
	isLocal     bool // it has started under the shard's current owner
	cancelledBy string
	unpurged    []purgeCursor // see Table.purge
	skips       int           // requests in progress

	hasUnsavedTimings bool
	hasAllTimings     bool // the record can hold no timing of another route
}

// Open resumes the work of the shard's previous owner. It must be called after the messages are restored.
func (t *Table) Open() {
	t.retention.table = t
	t.checks.ctx, t.checks.cancel = context.WithCancel(context.Background()) //nolint:fatcontext // a table is opened once
	for at := range t.Ledger.Queues() {
		if at.OwnerState == nil { // otherwise the shard has tracked the queue while restoring its messages
			t.Track(at.Name)
		}
		if r := t.of(at.Name); r != nil && r.State == "" && (at.Live > 0 || ledger.TotalIn(at.Counters.All()) > 0) {
			t.Start(at.Name) // a crash can separate a message from the change of the record
		}
	}
	for key, value := range t.Ledger.AllMetadata() {
		if name, ok := broker.ParseQueueMetadataKey(key); ok && broker.RecordsQueue(value) {
			t.Track(name)
		}
		if id, ok := strings.CutPrefix(key, wire.ExecutionKeyPrefix); ok {
			t.restore(t.lookup(id), len(value))
		}
	}
	for _, r := range t.active {
		if r.State == "" && len(t.Ledger.RecordsOf(r.id, ledger.RecordOutbox)) > 0 {
			t.Start(r.queues[0])
		}
		r.isLocal = false
	}
	t.Ledger.Observe(waitObserver{t})
	t.auditItems()
	t.abandonDamagedJoins()
}

func (t *Table) restore(r *run, size int) {
	if r.State == protocol.ExecutionFailed && r.Summary == nil && t.Items.Failed(r.id) < r.FailedItems {
		t.resume(r) // a crash has separated a redrive from the change of the record
	}
	t.watchDeadline(r)
	if r.Summary != nil {
		t.retention.retain(r, size)
		t.markDoubtfulResult(r)
	}
	if r.Summary == nil || r.Elsewhere || len(r.queues) > 0 || t.hasWorkingRecords(r) || isDiagnostic(r.id) {
		t.touch(t.activate(r))
		t.byApplication.add(r)
		t.restoreReservations(r)
		t.restoreSchedule(r)
	} else {
		t.retention.offer(r)
	}
}

// SummaryUsage returns the memory and storage of the summaries in the ledger.
func (t *Table) SummaryUsage() wire.Usage { return t.retention.usage }

// Name returns the name of the shard. It is safe for concurrent use.
func (t *Table) Name() string { return t.Ledger.Name() }

// Close ends the queries in progress.
func (t *Table) Close() { t.checks.cancel() }

// lookup returns the state of an execution, without adding it to the active ones.
func (t *Table) lookup(id string) *run {
	if r := t.active[id]; r != nil {
		return r
	}
	return t.load(id)
}

// load returns the committed state of an execution, or its outline once its move to the history is staged.
func (t *Table) load(id string) *run {
	r := &run{id: id}
	if value := t.Ledger.Metadata(wire.ExecutionKeyPrefix + id); value != nil {
		if err := json.Unmarshal(value, &r.ExecutionRecord); err != nil {
			t.Log.Error("failed to read execution record", "execution", id, "error", err)
		}
	}
	if moved, ok := t.History.Find("", id); ok && (r.State == "" || r.Started == moved.Started) {
		return outlineOf(&moved)
	}
	r.purging = r.State == protocol.ExecutionCancelled
	return r
}

func (t *Table) activate(r *run) *run {
	if t.active == nil {
		t.active = make(map[string]*run)
	}
	t.active[r.id] = r
	return r
}

// of returns the active execution of a queue, or nil.
func (t *Table) of(queueName string) *run { return t.active[scope.ExecutionOf(queueName)] }

// Track adds a queue to its execution, if it belongs to one.
func (t *Table) Track(queueName string) {
	id := scope.ExecutionOf(queueName)
	if id == "" {
		return
	}
	r := t.activate(t.lookup(id))
	r.queues.add(queueName)
	r.reserved.remove(queueName)
	t.updateQueue(r, queueName)
	if r.isSealed() {
		t.touch(r)
	}
}

// updateQueue copies the state of r that deliveries depend on to one of its queues.
func (t *Table) updateQueue(r *run, name string) {
	if q := t.Queues.Lookup(name); q != nil {
		q.SetMayGetFinal(!r.isClosed() || r.Final != nil)
		q.SetHalt(r.halt())
		t.Shard.SetEnded(q, r.isSealed())
	}
}

// Untrack removes a queue from its execution, unless it still has state.
func (t *Table) Untrack(queueName string) {
	r := t.of(queueName)
	if r == nil || t.Queues.Lookup(queueName) != nil || t.Ledger.Queue(queueName) != nil || t.brokerOf(queueName) != "" {
		return
	}
	if r.queues.remove(queueName) {
		t.touch(r)
	}
	if t.Joins.HasHeld(queueName) {
		r.reserved.add(queueName)
	}
}

// QueuesOf returns the names of an execution's queues. The caller must not modify the slice.
func (t *Table) QueuesOf(id string) []string {
	if r := t.active[id]; r != nil {
		return r.queues
	}
	return nil
}

// Start records that a queue has a new message. That opens an execution, or resumes one that has failed.
func (t *Table) Start(queueName string) {
	r := t.of(queueName)
	switch {
	case r == nil:
	case r.State == "":
		t.open(r, scope.ApplicationOf(queueName))
		t.put(r)
	case r.State == protocol.ExecutionFailed && r.Summary == nil && !r.isOutOfQuota():
		t.resume(r)
	}
}

// Published is like Start for a client's message m. The first one determines the execution's user and trace.
func (t *Table) Published(queueName, user string, m *message.Message) {
	if r := t.of(queueName); r != nil && r.State == "" {
		r.User, r.TraceID = user, traceOf(m)
	}
	t.Start(queueName)
}

func (t *Table) nowMs() int64 { return t.Clock.Wall / int64(time.Millisecond) }

// CheckOpen returns EXECUTION_CLOSED or LIMIT_EXCEEDED unless a queue accepts a message. parent is the queue of the
// running handler that publishes the message, or "" for any other publisher.
func (t *Table) CheckOpen(queueName, parent string) error {
	id := scope.ExecutionOf(queueName)
	if id == "" {
		return nil
	}
	switch r := t.lookup(id); {
	case !r.isClosed(), scope.ExecutionOf(parent) == id && !r.isSealed():
		return t.checkRoutes(r, queueName)
	case r.State == protocol.ExecutionRunning:
		return protocol.Errorf(protocol.CodeExecutionClosed, "execution %s has all of its input, and accepts messages only from its running handlers: emit the message from a handler, or use another execution id", id)
	default:
		return protocol.Errorf(protocol.CodeExecutionClosed, "execution %s is closed (%s) and accepts no messages: use another execution id", id, r.State)
	}
}

// IsClosed reports whether a queue's execution has all of its input.
func (t *Table) IsClosed(queueName string) bool {
	r := t.of(queueName)
	return r != nil && r.isClosed()
}

// IsPurged reports whether a queue's execution is cancelled, so that its messages must be discarded.
func (t *Table) IsPurged(queueName string) bool {
	r := t.of(queueName)
	return r != nil && r.purging
}

// DiscardsMessages reports whether a queue's execution is cancelled, or has failed and cannot be resumed anymore.
func (t *Table) DiscardsMessages(queueName string) bool {
	r := t.of(queueName)
	return r != nil && r.discardsMessages()
}

func (r *run) discardsMessages() bool {
	return r.purging || r.Summary != nil && r.State == protocol.ExecutionFailed
}

// Link records that a handler of one queue has published to other queues of its execution.
func (t *Table) Link(from string, to ...string) {
	r := t.of(from)
	if r == nil {
		return
	}
	known := len(r.Edges)
	for _, name := range to {
		edge := [2]string{scope.Template(from), scope.Template(name)}
		if r.id == scope.ExecutionOf(name) && !slices.Contains(r.Edges, edge) && pairBytes(r.Edges) < maxEdgeBytes {
			r.Edges = append(r.Edges, edge)
		}
	}
	if len(r.Edges) > known {
		t.put(r)
	}
}

// pairBytes returns the encoded size of pairs of routes.
func pairBytes(pairs [][2]string) (size int) {
	for _, e := range pairs {
		size += len(e[0]) + len(e[1]) + len(`["",""],`)
	}
	return size
}

// EdgesOf returns the stored pairs of routes that Link has recorded. The caller must not modify the slice.
func (t *Table) EdgesOf(id string) [][2]string { return t.lookup(id).Edges }

// Abandon stages that a queue's execution cannot succeed, because messages are about to be removed unhandled.
func (t *Table) Abandon(queueName string) {
	if r := t.of(queueName); r != nil && !r.isSealed() && !r.Abandoned {
		t.open(r, scope.ApplicationOf(queueName))
		r.Abandoned = true
		t.put(r)
	}
}

// put stages r's record, or its deletion if r has no State. It returns the size of the record.
func (t *Table) put(r *run) int {
	var value []byte
	if r.State != "" {
		t.byApplication.add(r)
		value, _ = json.Marshal(&r.ExecutionRecord) //nolint:errchkjson // a record has only strings and integers
	}
	r.version++
	r.hasUnsavedTimings = false
	t.timingSaves.Remove(r.id)
	t.watchDeadline(r)
	if !t.isTracked(r) {
		t.Room.Forget(r.id)
	}
	t.stage(r, wire.ExecutionKeyPrefix+r.id, value)
	return len(value)
}

// flush commits the ledger's pending changes without delay, as if they were a write of r's record.
func (t *Table) flush(r *run) { t.stage(r, "barrier", nil) }

func (t *Table) stage(r *run, key string, value []byte) {
	t.activate(r)
	if err := t.Ledger.PutOwnedMetadata(message.PublisherHash(r.User), key, value, broker.OnCommit(func() { t.committed(r) })); err != nil {
		t.Log.Error("failed to persist execution record", "execution", r.id, "error", err)
		return
	}
	r.uncommitted++
}

func (t *Table) committed(r *run) {
	r.uncommitted--
	if r.uncommitted > 0 {
		return
	}
	r.purging = r.State == protocol.ExecutionCancelled
	for _, name := range r.queues {
		t.updateQueue(r, name)
	}
	waiting := r.onCommit
	r.onCommit = nil // a callback may wait for the next commit
	for _, f := range waiting {
		f()
	}
	t.touch(r)
}

// afterCommit calls f once r's record is committed.
func (r *run) afterCommit(f func()) {
	if r.uncommitted == 0 {
		f()
		return
	}
	r.onCommit = append(r.onCommit, f)
}

// notify wakes the waiting requests.
func (r *run) notify() {
	if r.changed != nil {
		close(r.changed)
		r.changed = nil
	}
}

func isDiagnostic(id string) bool { return strings.HasPrefix(id, scope.DiagnosisPrefix) }
