package executions

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
)

// closedExecutions caches the records of closed executions.
type closedExecutions struct {
	mu   sync.Mutex
	docs map[string]*executionDoc
	// locks holds a channel for each execution that is being closed, reopened or finalized.
	locks map[string]chan struct{}
}

// lock acquires this registry's lock for an execution and returns the function that releases it.
// The lock keeps one operation's broadcasts from reaching the shards after a later operation has
// returned.
func (x *closedExecutions) lock(ctx context.Context, id string) (done func(), err error) {
	own := make(chan struct{})
	for {
		x.mu.Lock()
		other := x.locks[id]
		if other == nil {
			x.locks[id] = own
		}
		x.mu.Unlock()
		if other == nil {
			return func() { x.unlock(id, own) }, nil
		}
		select {
		case <-other:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (x *closedExecutions) unlock(id string, own chan struct{}) {
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.locks, id)
	close(own)
}

// update stores doc, or deletes the record if doc is nil, unless the cached record is newer.
func (x *closedExecutions) update(id string, revision uint64, doc *executionDoc) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if old := x.docs[id]; old != nil && old.revision > revision {
		return
	}
	if doc == nil {
		delete(x.docs, id)
		return
	}
	doc.revision = revision
	x.docs[id] = doc
}

// all returns the records, ordered by id.
func (x *closedExecutions) all() []*executionDoc {
	x.mu.Lock()
	defer x.mu.Unlock()
	return slices.SortedFunc(maps.Values(x.docs), func(a, b *executionDoc) int { return strings.Compare(a.Execution.Execution, b.Execution.Execution) })
}

// Watch keeps the cache of closed executions in sync with the bucket. Each full read also purges
// the delete markers that interrupted deletions have left.
func (m *Manager) Watch(ctx context.Context) {
	var missing map[string]uint64
	m.cursor.Watch(ctx, mesh.Watcher{
		OnStart: func() {
			missing = map[string]uint64{}
			for _, doc := range m.closed.all() {
				missing[doc.Execution.Execution] = doc.revision
			}
		},
		OnEntry: func(ctx context.Context, entry jetstream.KeyValueEntry, initial bool) {
			delete(missing, strings.TrimPrefix(entry.Key(), executionKey))
			m.applyEntry(entry)
			if initial && entry.Operation() != jetstream.KeyValuePut {
				_ = m.bucket.PurgeThrough(ctx, entry.Key(), entry.Revision()) // if this fails, the next full read repeats it
			}
		},
		OnSynced: func() {
			for id, revision := range missing {
				m.closed.update(id, revision, nil)
			}
		},
		OnError: func(err error) { m.log.Debug("failed to watch closed executions; retrying", "error", err) },
	})
}

func (m *Manager) applyEntry(entry jetstream.KeyValueEntry) {
	id := strings.TrimPrefix(entry.Key(), executionKey)
	if entry.Operation() != jetstream.KeyValuePut {
		m.closed.update(id, entry.Revision(), nil)
		return
	}
	doc := &executionDoc{}
	if err := kvdoc.Unmarshal(entry.Value(), doc); err != nil {
		m.log.Warn("invalid execution record", "execution", id, "error", err)
		return
	}
	m.closed.update(id, entry.Revision(), doc)
}
