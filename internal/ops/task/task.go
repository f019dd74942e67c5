// Package task runs bulk operations that outlive the client and the process that started them.
//
// A Manager stores each task in a Store and runs it in batches. It provides the rate limit, the
// message limit, progress, pause, resume and cancel. A Kind supplies the work of one batch.
//
// Only one Manager of a mesh may make progress. The Store ensures this by rejecting the writes of a
// Manager that has a successor, because every batch is preceded by a write. See
// docs/design/operations.md#tasks.
package task

import (
	"context"
	"crypto/rand"
	"math"
	"strings"

	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// Kind does the work of one kind of task. It must be safe for concurrent use by different tasks.
//
// If a method returns UNAVAILABLE, TIMEOUT or INTERNAL, the task waits, shows the error as its reason
// and tries again. Any other code fails the task.
type Kind interface {
	// Step processes at most limit messages, starting at cursor. A call with the same cursor may follow
	// a crash or an error, and must not process a message twice. Result.Count is also read if Step
	// returns an error.
	Step(ctx context.Context, t *wire.Task, cursor string, limit int) (Result, error)
	// Check returns an error if a Step is likely to fail now. Otherwise it returns the number of the
	// task's messages that have failed again. It is called periodically, after every error, and when a task that
	// is not running is read.
	Check(ctx context.Context, t *wire.Task) (failedAgain int64, err error)
}

// Result is the outcome of Kind.Step.
type Result struct {
	Count   int64  // messages that were processed
	Refused int64  // messages that were passed over because the operation is not allowed on them
	Next    string // cursor of the next step; empty if the task is complete
	// Exact reports that a step that failed has processed no more than Count messages. Otherwise the
	// rest of its limit is added to Task.Unconfirmed.
	Exact bool
}

// Store holds the encoded records of a Manager durably.
type Store interface {
	// Put queues a write without blocking. A nil value deletes the record. Writes take effect in
	// order. wait returns nil once the write is durable. It returns UNAVAILABLE or TIMEOUT only if ctx
	// has ended or the store has closed, and never nil if another Manager has taken over.
	Put(id string, value []byte) (wait func(ctx context.Context) error)
}

// Record is the stored form of a task.
type Record struct {
	kvdoc.Header

	Task wire.Task `json:"task"`
	// Trace is the trace context of the request that started the task. Each step runs in it.
	Trace tracing.Headers `json:"trace,omitempty"`
	// Cursor is the Kind's position.
	Cursor string `json:"cursor,omitempty"`
	// Reserved is the limit of the batch in progress. It is stored before the batch starts, so that a
	// successor can count the batch against Task.Limit without knowing its result.
	Reserved int64 `json:"reserved,omitempty"`
	// DoneAtResume and FailedAtResume are the task's counts when it was last resumed. Only later
	// messages count toward an automatic pause.
	DoneAtResume   int64 `json:"done_at_resume,omitempty"`
	FailedAtResume int64 `json:"failed_at_resume,omitempty"`
	// StoreID is the Options.StoreID of the manager that last wrote the record.
	StoreID string `json:"store_id,omitempty"`
}

// NewID returns a random task ID that is short enough to type.
func NewID() string { return strings.ToLower(rand.Text()[:10]) }

// minRate keeps the interval between two messages within the range of time.Duration.
const minRate = 0.001

// CheckSettings returns INVALID_ARGS unless the values are valid for the fields of a wire.Task
// with the same names.
func CheckSettings(limit int64, rate float64, maxFailedPercent int) error {
	switch {
	case limit < 0:
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid limit %d: must not be negative (0 is unlimited)", limit)
	case math.IsNaN(rate) || math.IsInf(rate, 0) || rate != 0 && rate < minRate:
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid rate %v: must be at least %v messages per second", rate, minRate)
	case maxFailedPercent < 0 || maxFailedPercent > 100:
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid percentage of failed messages %d: must be from 1 to 100 (100 never pauses the task)", maxFailedPercent)
	default:
		return nil
	}
}
