package ledger_test

import (
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

func TestPreload_IsContinuedByOpen(t *testing.T) {
	for _, purges := range []string{"nothing", "the preloaded frames", "later frames too"} {
		t.Run(purges, func(t *testing.T) {
			nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
			jslogtest.MakeStream(t, nc)
			newest := func() uint64 {
				frame, err := jslog.NewestOf(t.Context(), nc, jslogtest.StreamName, ">")
				if err != nil {
					t.Fatal(err)
				}
				return frame.Seq
			}
			l := openLedger(t, nc, "test-00")
			old := l.publish(3, "q")
			preloaded := newest()
			preload, err := ledger.NewPreload(t.Context(), nc, jslogtest.StreamName, "test-00", nil)
			if err != nil || newest() != preloaded {
				t.Fatalf("got %v and the sequence %d, want a preload that writes nothing after %d", err, newest(), preloaded)
			}
			l.do(func(led *ledger.Ledger) { led.Settle(old[1], ledger.Acknowledged, nil) })
			want := []ledger.Key{old[0].Key, old[2].Key, l.publish(1, "q")[0].Key}

			var first uint64
			switch purges {
			case "the preloaded frames": // a replay would now find the log corrupt
				first = preloaded + 1
			case "later frames too":
				first = newest() + 1
				l.Compact(first)
				meshtest.Eventually(t, "the entries are rewritten", func() bool {
					frame, err := jslog.NewestOf(t.Context(), nc, jslogtest.StreamName, ">")
					return err == nil && ledger.LowWatermarkSeq(frame.Data) >= first
				})
			}
			if first > 0 {
				if err := jslog.Purge(t.Context(), nc, jslogtest.StreamName, first); err != nil {
					t.Fatal(err)
				}
			}
			var got []ledger.Key
			openLedger(t, nc, "test-00", func(o *ledger.Options) { o.Preload = preload }).do(func(led *ledger.Ledger) {
				for e := range led.Entries() {
					got = append(got, e.Key)
				}
			})
			if !slices.Equal(got, want) {
				t.Errorf("got the entries %v, want %v", got, want)
			}
		})
	}
}
