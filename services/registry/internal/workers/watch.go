package workers

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
)

// watch keeps the worker cache in sync with the bucket, which other registries also write. It
// invokes the callback "first" after each full read of the records.
func (d *Directory) watch(ctx context.Context, first func()) {
	var (
		missing map[string]uint64
		started time.Time
	)
	d.cursor.Watch(ctx, mesh.Watcher{
		OnStart: func() { missing, started = d.cache.revisions(), time.Now() },
		OnEntry: func(ctx context.Context, entry jetstream.KeyValueEntry, initial bool) {
			delete(missing, idOf(entry.Key()))
			d.applyWorkerEntry(ctx, entry, initial)
		},
		OnSynced: func() {
			for id, revision := range missing {
				d.drop(id, revision)
			}
			d.cache.pruneTombstones(started)
			d.watching.Store(true)
			mesh.Notify(d.feed.auditDue)
			first()
		},
		OnError: func(err error) {
			if d.watching.Swap(false) {
				d.log.Warn("failed to watch worker records; retrying", "error", err)
			}
		},
	})
}

// applyWorkerEntry applies a bucket entry to the cache. It purges leftover records of removed
// workers that it finds during the initial read.
func (d *Directory) applyWorkerEntry(ctx context.Context, entry jetstream.KeyValueEntry, initial bool) {
	id := idOf(entry.Key())
	if entry.Operation() != jetstream.KeyValuePut {
		d.drop(id, entry.Revision())
		return
	}
	if cached := d.cache.worker(id); initial && cached != nil && cached.KVRevision == entry.Revision() {
		d.removeStaleRegistration(ctx, cached)
		return // the periodic reread need not decode an unchanged record
	}
	doc, err := readWorker(entry)
	if err != nil {
		d.log.Warn("invalid worker record", "worker", id, "error", err)
		return
	}
	if d.cache.apply(doc) {
		d.updatePresence(doc)
	}
	d.removeStaleRegistration(ctx, doc)
	if doc.Removed && initial {
		d.purgeRecord(ctx, doc)
	}
}

// removeStaleRegistration handles a registration that was sent before the deregistration recorded
// in doc but stored after it. Such a registration restores the worker, so the worker is removed
// again.
func (d *Directory) removeStaleRegistration(ctx context.Context, doc *workerDoc) {
	d.cache.recordDeregistration(doc.ID, doc.LastRegistration)
	late := d.cache.worker(doc.ID)
	if late == nil || !d.cache.isDeregistered(late.ID, late.Revision) {
		return
	}
	if _, err := d.removeWorker(ctx, late, doc.LastRegistration); err != nil && !errors.Is(err, kvdoc.ErrConflict) {
		d.log.Warn("failed to remove deregistered worker; it will expire after the keepalive timeout", "worker", late.ID, "error", err)
	}
}

// drop removes a worker whose record was deleted.
func (d *Directory) drop(id string, revision uint64) {
	if d.cache.drop(id, revision) {
		d.presence.remove(id)
		d.confirmed.remove(id)
	}
}
