package registry

import (
	"context"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/mesh"
)

// watchExecutions keeps the cache of closed executions in sync with the bucket.
func (s *Service) watchExecutions(ctx context.Context) {
	var missing map[string]uint64
	f := mesh.Watcher{
		KV: s.store.kv, Keys: executionKey + ">",
		OnStart: func() {
			missing = map[string]uint64{}
			for _, doc := range s.closed.all() {
				missing[doc.Execution.Execution] = doc.revision
			}
		},
		OnEntry: func(_ context.Context, entry jetstream.KeyValueEntry, _ bool) {
			delete(missing, strings.TrimPrefix(entry.Key(), executionKey))
			s.applyExecutionEntry(entry)
		},
		OnSynced: func() {
			for id, revision := range missing {
				s.closed.update(id, revision, nil)
			}
		},
		OnError: func(err error) { s.log.Debug("failed to watch closed executions; retrying", "error", err) },
	}
	f.Run(ctx)
}

func (s *Service) applyExecutionEntry(entry jetstream.KeyValueEntry) {
	id := strings.TrimPrefix(entry.Key(), executionKey)
	if entry.Operation() != jetstream.KeyValuePut {
		s.closed.update(id, entry.Revision(), nil)
		return
	}
	doc, err := readExecution(entry)
	if err != nil {
		s.log.Warn("invalid execution record", "execution", id, "error", err)
		return
	}
	s.closed.update(id, doc.revision, doc)
}
