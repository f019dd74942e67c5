package registry

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/mesh"
)

// watch keeps the worker cache in sync with the bucket, which other registries also write. It calls
// first after each full read of the records.
func (s *Service) watch(ctx context.Context, first func()) {
	var (
		missing map[string]uint64
		started time.Time
	)
	f := mesh.Watcher{
		KV: s.store.kv, Keys: workerKey + ">",
		OnStart: func() { missing, started = s.cache.revisions(), time.Now() },
		OnEntry: func(ctx context.Context, entry jetstream.KeyValueEntry, initial bool) {
			delete(missing, idOf(entry.Key()))
			s.applyWorkerEntry(ctx, entry, initial)
		},
		OnSynced: func() {
			for id, revision := range missing {
				s.drop(id, revision)
			}
			s.cache.pruneTombstones(started)
			s.watching.Store(true)
			first()
		},
		OnError: func(err error) {
			if s.watching.Swap(false) {
				s.log.Warn("failed to watch worker records; retrying", "error", err)
			}
		},
	}
	f.Run(ctx)
}

// applyWorkerEntry applies a bucket entry to the cache. It purges leftover records of removed
// workers that it finds during the initial read.
func (s *Service) applyWorkerEntry(ctx context.Context, entry jetstream.KeyValueEntry, initial bool) {
	id := idOf(entry.Key())
	if entry.Operation() != jetstream.KeyValuePut {
		s.drop(id, entry.Revision())
		return
	}
	doc, err := readWorker(entry)
	if err != nil {
		s.log.Warn("invalid worker record", "worker", id, "error", err)
		return
	}
	if s.cache.apply(doc) {
		s.updatePresence(doc)
	}
	s.removeStaleRegistration(ctx, doc)
	if doc.Removed && initial {
		s.purgeRecord(ctx, doc)
	}
}

// removeStaleRegistration removes the worker again if a registration from before the deregistration
// in doc was stored afterwards.
func (s *Service) removeStaleRegistration(ctx context.Context, doc *workerDoc) {
	s.cache.recordDeregistration(doc.ID, doc.LastRegistration)
	late := s.cache.worker(doc.ID)
	if late == nil || !s.cache.isDeregistered(late.ID, late.Revision) {
		return
	}
	if _, err := s.removeWorker(ctx, late, doc.LastRegistration); err != nil && !errors.Is(err, errRevisionConflict) {
		s.log.Warn("failed to remove deregistered worker; it will expire after the keepalive timeout", "worker", late.ID, "error", err)
	}
}

// drop removes a worker whose record was deleted.
func (s *Service) drop(id string, revision uint64) {
	if s.cache.drop(id, revision) {
		s.presence.remove(id)
		s.confirmed.remove(id)
	}
}
