package result

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
)

func TestWatcher_ReceivesOnlyKeptSmallSuccess(t *testing.T) {
	f := newFixture(t)
	q := f.define("r", time.Hour, 0)
	stage := func(id protocol.MessageID, output []byte) {
		f.table.Succeeded(delivery.Ack{Entry: &ledger.Entry{ID: id}, Queue: q, Result: output, ResultSize: len(output)})
	}
	watch := func(id protocol.MessageID) *watcher {
		w := &watcher{changed: make(chan struct{}, 1)}
		f.table.watches.add(id, w)
		return w
	}
	repeated, large, cancelled := f.newID(), f.newID(), f.newID()
	f.table.Cancelled(q.Name, cancelled)
	stage(large, make([]byte, maxPassedOutput+1))
	stage(repeated, []byte("first"))
	stage(repeated, []byte("second"))
	late, others := watch(repeated), []*watcher{watch(large), watch(cancelled)}
	if late.success.Load() != nil {
		t.Fatal("got a success before its commit")
	}
	f.commit()
	if s := late.success.Load(); s == nil || s.State != protocol.MessageSucceeded || string(s.Result) != "first" || len(late.changed) != 1 {
		t.Errorf("got the status %+v and %d signals, want the first result and one signal", s, len(late.changed))
	}
	for i, w := range others {
		if s := w.success.Load(); s != nil || len(w.changed) != 1 {
			t.Errorf("watcher %d: got the status %+v and %d signals, want only a signal", i, s, len(w.changed))
		}
	}
}
