// Package endjob stores the on_end jobs of executions, and holds each one until the handlers of its execution have
// stopped (docs/design/runs.md#the-on_end-job).
//
// A held job is a ledger record in the commit of its outcome. One later commit replaces it with the job's message.
package endjob

import (
	"encoding/json"
	"log/slog"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

const (
	// retryDelay is the pause after a record could not be read.
	retryDelay = int64(time.Second)
	// maxReleasesPerTick keeps many jobs that are released together from delaying the shard's other work.
	maxReleasesPerTick = 256
	// recordRoute completes the name under which a held job is stored. It does not affect a queue of that name.
	recordRoute = "end"
)

// Table holds the on_end jobs of one shard. It must be used on the shard's goroutine.
type Table struct {
	Clock  *clock.Tick
	Log    *slog.Logger
	Ledger *ledger.Ledger
	Reader *shardhost.Reader
	Shard  Shard

	held    []*ledger.Entry // the committed records whose handlers may be running
	changes uint64          // Shard.HandlerChanges when held was last checked
	free    clock.Alarms[*ledger.Entry]
}

// Shard is the part of a router shard that a Table uses.
type Shard interface {
	// MayHaveHandlers reports whether a handler of an execution with an outcome may still be running.
	MayHaveHandlers(execution string) bool
	// HandlerChanges returns a number that increases whenever MayHaveHandlers may have become false for an execution.
	HandlerChanges() uint64
	// StoreJob stages m in the ledger, for a named queue of any shard.
	StoreJob(queueName string, m *message.Message) error
}

// Open finds the jobs that the shard's previous owner has held, and reports whether there are any.
func (t *Table) Open() bool {
	for e := range t.Ledger.Records() {
		if e.RecordKind() == ledger.RecordEndJob {
			t.held = append(t.held, e)
		}
	}
	return len(t.held) > 0
}

// Store stages the job of an outcome, and charges user while the job is held. It must be called within the
// Ledger.Atomically that stages the outcome.
func (t *Table) Store(execution, user, queueName string, job *message.Message) error {
	if !t.Shard.MayHaveHandlers(execution) || t.Ledger.Require(format.HeldEndings) != nil {
		return t.enqueue(queueName, job)
	}
	body, err := json.Marshal(wire.EndingMessage{Queue: queueName, Message: message.Encode(job)})
	if err != nil {
		return err
	}
	record := ledger.Record{Kind: ledger.RecordEndJob, Queue: scope.ScopedName(execution, recordRoute)}
	return t.Ledger.StoreRecord(record, &message.Message{ID: uuid.New(), Publisher: user, Body: body})
}

func (t *Table) enqueue(queueName string, job *message.Message) error {
	job.ID, job.PublishedAt = meshtime.NewID(time.Unix(0, t.Clock.Wall)), t.Clock.Wall
	return t.Shard.StoreJob(queueName, job)
}

// IsHolding reports whether an execution has a held job that is committed.
func (t *Table) IsHolding(execution string) bool {
	return len(t.Ledger.RecordsOf(execution, ledger.RecordEndJob)) > 0
}

// Committed must be called for each commit that concerns a record.
func (t *Table) Committed(c *ledger.Commit) {
	if e := c.Entries[0]; c.Kind == ledger.KindAccept && e.RecordKind() == ledger.RecordEndJob {
		t.Ledger.CacheRecord(e, c.Message)
		if !t.tryFree(e) {
			t.held = append(t.held, e)
		}
	}
}

// tryFree schedules the release of a held job and returns true, unless a handler may still be running.
func (t *Table) tryFree(e *ledger.Entry) bool {
	if t.Shard.MayHaveHandlers(scope.ExecutionOf(e.Queue.Name)) {
		return false
	}
	t.free.Set(e, t.Clock.Now)
	return true
}

// Tick releases the jobs whose handlers have stopped.
func (t *Table) Tick() {
	if changes := t.Shard.HandlerChanges(); changes != t.changes {
		t.changes, t.held = changes, slices.DeleteFunc(t.held, t.tryFree)
	}
	for range maxReleasesPerTick {
		e, isDue := t.free.TakeDue(t.Clock.Now)
		if !isDue {
			return
		}
		t.Reader.LoadOne(t.Ledger, e, func(m *message.Message, _ *message.Meta) { t.release(e, m) })
	}
}

// NextDeadline returns when Tick must run next.
func (t *Table) NextDeadline() int64 { return t.free.Next() }

// release replaces the record e with its job. content is nil if it could not be read.
func (t *Table) release(e *ledger.Entry, content *message.Message) {
	if content == nil {
		t.free.Set(e, t.Clock.Now+retryDelay)
		return
	}
	t.Ledger.Atomically(int(e.Size)+ledger.MaxMetadataSize, func() {
		if err := t.enqueueStored(content.Body); err != nil { // publish.Parser.ParseEnding rules this out
			t.Log.Error("failed to store the on_end job", "execution", scope.ExecutionOf(e.Queue.Name), "error", err)
		}
		t.Ledger.DeleteRecord(e)
	})
}

func (t *Table) enqueueStored(body []byte) error {
	var stored wire.EndingMessage
	if err := json.Unmarshal(body, &stored); err != nil {
		return err
	}
	job, err := message.Decode(stored.Message)
	if err != nil {
		return err
	}
	return t.enqueue(stored.Queue, job)
}
