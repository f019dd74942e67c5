package workers

import (
	"log/slog"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

func testWorkerCache(t *testing.T) *Cache {
	t.Helper()
	return NewView(Options{Log: slog.New(slog.DiscardHandler), Clock: clock.New(), ShardCount: func() int { return 4 }}).Workers
}

func workerRecord(revision uint64, subs ...string) wire.Worker {
	w := wire.Worker{ID: "w", KVRevision: revision}
	for _, queue := range subs {
		w.Subscriptions = append(w.Subscriptions, wire.Subscription{ID: queue, Queue: queue})
	}
	return w
}

func TestWorkerCache_KeepsHigherRevision(t *testing.T) {
	d := testWorkerCache(t)
	d.apply(workerRecord(5, "a", "b"))
	d.apply(workerRecord(4, "a"))
	if n := len(d.workers["w"].record.Subscriptions); n != 2 {
		t.Errorf("got %d subscriptions, want the 2 of the newer record", n)
	}
	gone := workerRecord(6)
	gone.Removed = true
	d.apply(gone)
	if d.Worker("w") != nil {
		t.Error("deregistered worker is still cached")
	}
}

func TestWorkerCache_RemovesUnlistedWorkers(t *testing.T) {
	d := testWorkerCache(t)
	d.apply(workerRecord(1, "a"))
	w := d.Worker("w")
	d.removeUnlisted(nil, d.changeSeq)
	if d.Worker("w") == nil {
		t.Error("recently seen worker was removed")
	}
	silent := d.opts.Clock.Now() - Timeout
	w.LastSeen.Store(silent)
	d.removeUnlisted(nil, d.changeSeq-1)
	if d.Worker("w") == nil {
		t.Error("worker that changed during the refresh was removed")
	}
	d.removeUnlisted(map[string]bool{"w": true}, d.changeSeq)
	if d.Worker("w") == nil {
		t.Error("listed worker was removed")
	}
	d.removeUnlisted(nil, d.changeSeq)
	if d.Worker("w") != nil {
		t.Error("unlisted, silent worker is still cached")
	}
}

func TestWorkerCache_IgnoresForgedDeliverySubjects(t *testing.T) {
	for _, subject := range []string{"wb.log.router.router-00", "$KV.WAYBILL_LEASES.router", clientwire.SubjectDeliver + "x wb.log.dlq.dlq-00"} {
		for _, w := range []wire.Worker{
			{ID: "frames", Frames: subject},
			{ID: "subscription", Subscriptions: []wire.Subscription{{Deliver: subject}}},
			{ID: "function", Functions: []clientwire.ServedFunction{{Deliver: subject}}},
		} {
			d := testWorkerCache(t)
			d.apply(w)
			if d.Worker(w.ID) != nil {
				t.Errorf("%s subject %q was accepted, want it ignored", w.ID, subject)
			}
		}
	}
}
