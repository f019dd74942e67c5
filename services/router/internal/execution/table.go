// Package execution keeps the state of the executions that a router shard owns, and determines their outcomes.
//
// All queues of an execution are in one router shard, so at most one retry shard and one DLQ shard hold its other
// messages. The owner counts its own messages first, and queries those shards and the remote brokers only if the
// execution has used them. See docs/design/runs.md.
package execution

import (
	"encoding/json"
	"strings"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// Table holds the executions of one shard, and stages their records. Methods that take a context wait for the shard's
// goroutine and must not be called on it. All other methods must.
type Table struct {
	Env

	Meter   Meter
	Routes  RouteLimit
	Timings Timings

	// active and parking hold the executions that have queues or have not ended. Any other exists only in the ledger or the history.
	active        map[string]*run
	parking       parking
	byApplication applicationIndex

	checks    checks
	deadlines deadlines
	cleaner   cleaner
	retention retention

	counter  counter
	remains  remains
	reporter reporter
}

// Connect prepares t for use, once its Env is set.
func (t *Table) Connect() {
	t.active, t.parking = make(map[string]*run), parking{Env: &t.Env}
	t.Meter.table, t.Routes.table, t.Timings.table, t.deadlines.table, t.cleaner.table, t.retention.table = t, t, t, t, t, t
	t.checks.open(t.Clock, t.Stores)
	t.remains = remains{&t.Env, &t.retention.summaries}
	t.counter = counter{&t.Env, &t.remains}
	t.reporter = reporter{&t.Env, &t.counter, &t.remains, &t.retention}
}

// run is the state of one execution. Its State is empty if it has queues but has not started.
type run struct {
	wire.ExecutionRecord
	checkState
	cleanupState
	timingState
	waiters

	id       string
	queues   nameSet   // they have state in the shard, in its ledger or on a remote broker
	reserved nameSet   // other queues that count as its routes; see RouteLimit.Reserve
	archived *archived // nil unless it is in the history
	purge    *purge    // nil unless it has discarded messages under the shard's current owner

	version     uint64 // increases with each write of the record
	uncommitted int
	onCommit    []func() // called when no write is uncommitted anymore

	busyQueue      int   // the index in queues at which counter.isBusy has last found a message
	skips          int   // requests in progress
	redrivingUntil int64 // see Table.OnRemoteRedrive
	purging        bool  // its cancellation is committed
	isResumed      bool  // it is running again after a failure
	isLocal        bool  // it has started under the shard's current owner
}

// Open resumes the work of the shard's previous owner. It must be called after the messages are restored.
func (t *Table) Open() {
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
	t.deadlines.watch(r)
	if r.Summary != nil {
		t.retention.retain(r, size)
		t.markDoubtfulResult(r)
	}
	if r.Summary == nil || r.Elsewhere || len(r.queues) > 0 || t.remains.hasWorkingRecords(r) || isDiagnostic(r.id) {
		t.checks.touch(t.activate(r))
		t.byApplication.add(r)
		t.Routes.restore(r)
		t.Meter.restore(r)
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

// find returns an active execution, or nil. It first activates one that is parked.
func (t *Table) find(id string) *run {
	r := t.active[id]
	if r == nil && len(t.parking.runs) > 0 {
		if r = t.parking.take(id); r != nil {
			r.ExecutionRecord = t.load(id).ExecutionRecord
			t.checks.touch(t.activate(r))
		}
	}
	return r
}

// lookup is like find, but returns the stored state of any other execution, which it does not activate.
func (t *Table) lookup(id string) *run {
	if r := t.find(id); r != nil {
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
	t.active[r.id] = r
	return r
}

// of returns the active execution of a queue, or nil.
func (t *Table) of(queueName string) *run { return t.find(scope.ExecutionOf(queueName)) }

// put stages r's record, or its deletion if r has no State. It returns the size of the record.
func (t *Table) put(r *run) int {
	var value []byte
	if r.State != "" {
		t.byApplication.add(r)
		value, _ = json.Marshal(&r.ExecutionRecord) //nolint:errchkjson // a record has only strings and integers
	}
	r.version++
	t.Timings.markSaved(r)
	t.deadlines.watch(r)
	if !r.isTracked() {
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
	t.checks.touch(r)
}

// awaitCommit calls done once r's record is committed, which a check may have left to a later commit.
func (t *Table) awaitCommit(r *run, done func()) {
	if t.Ledger.IsPaused() { // the shard derives the same record again when it is resumed
		done()
		return
	}
	if r.uncommitted > 0 {
		t.Ledger.Flush()
	}
	r.afterCommit(done)
}

// afterCommit calls f once r's record is committed.
func (r *run) afterCommit(f func()) {
	if r.uncommitted == 0 {
		f()
		return
	}
	r.onCommit = append(r.onCommit, f)
}

func isDiagnostic(id string) bool { return strings.HasPrefix(id, scope.DiagnosisPrefix) }
