package ledger_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
)

func TestHistories_AreBoundedAndRestoredByLoad(t *testing.T) {
	t.Parallel()
	const entries, maxBytes = 1600, 9 << 20 // their histories take 14 MB
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	all, meta := l.publish(entries, "q"), message.Meta{Queue: "q", Attempt: 2}
	for range message.MaxEvents {
		meta.AddEvent(message.Event{Kind: message.EventAttempt, Error: strings.Repeat("x", message.MaxEventError)})
	}
	l.do(func(led *ledger.Ledger) {
		for _, e := range all {
			led.UpdateMeta(e, meta, nil)
		}
	})
	l.until(t, "the updates", func() bool { return l.commits(ledger.KindUpdate) == entries })

	check := func(when string, wantEvents int) {
		l.do(func(led *ledger.Ledger) {
			size := 0
			for e := range led.Entries() {
				size += len(led.Meta(e).History)
			}
			if size > maxBytes {
				t.Errorf("%s: got %d bytes of histories in memory, want at most %d", when, size, maxBytes)
			}
			first := led.Entry(all[0].Key)
			events, omitted := message.HistoryOf(new(message.Message), new(led.Meta(first)))
			if len(events) != wantEvents || int(omitted) != message.MaxEvents-wantEvents {
				t.Errorf("%s: got %d events and %d omitted, want %d of %d", when, len(events), omitted, wantEvents, message.MaxEvents)
			}
			if wantEvents == 0 && led.Message(first) != nil {
				t.Errorf("%s: got a cached message, want none, so that the next delivery loads the history", when)
			}
		})
	}
	check("after the updates", 0)
	l.stop()
	l = openLedger(t, nc, "test-00")
	check("after a replay", 0)
	l.do(func(led *ledger.Ledger) { led.Load(led.Entry(all[0].Key)) })
	l.until(t, "the load", func() bool { return len(l.loaded) == 1 })
	check("after a load", message.MaxEvents)
}
