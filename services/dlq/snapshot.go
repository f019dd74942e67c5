package dlq

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/shard/snapshot"
	"github.com/waybill-mq/waybill/internal/wire"
)

// taskBounds identifies the dead letters that matched a selector at one time. It is the content of a task's snapshot.
type taskBounds struct {
	Cursor  string    `json:"cursor"` // bounds the DLQ shards
	At      time.Time `json:"at"`     // bounds the remote brokers
	Total   int64     `json:"total"`  // without Skipped
	Skipped int64     `json:"skipped"`
}

// selectionOf returns the parts of a request that must equal those of its dry run.
func selectionOf(kind string, q *wire.TaskStartRequest) []any { return []any{kind, &q.Selector} }

// snapshotOf returns the snapshot for the reply to the dry run q.
func (k deadLetterTasks) snapshotOf(ctx context.Context, kind string, q *wire.TaskStartRequest, bounds taskBounds) (string, error) {
	text, err := snapshot.Encode(selectionOf(kind, q), bounds)
	if err != nil {
		return "", err
	}
	return snapshot.Bind(ctx, k.s.host.Conn, text)
}

// boundsFor decodes the snapshot of q, or counts the dead letters now if q has none.
func (k deadLetterTasks) boundsFor(ctx context.Context, kind string, q *wire.TaskStartRequest) (s taskBounds, err error) {
	if q.Snapshot != "" {
		if s, err = snapshot.Decode[taskBounds](selectionOf(kind, q), q.Snapshot); err != nil {
			return s, err
		}
		return s, snapshot.CheckStorage(ctx, k.s.host.Conn, q.Snapshot)
	}
	// The bounds come first, so that the total is never less than what the task can affect.
	s.At = meshtime.Now()
	if s.Cursor, err = k.firstCursor(ctx, q.Selector); err != nil {
		return s, err
	}
	counted, err := k.count(ctx, wire.DLQCausesRequest{Selector: q.Selector, After: s.Cursor, CountSkipped: kind == wire.TaskRedrive})
	s.Total, s.Skipped = counted.Total-counted.Skipped, counted.Skipped
	return s, err
}
