package queue_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/testkit/heaptest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func TestMemory_QueuedMessagesStayWithinCharge(t *testing.T) {
	const timerBytes = 20 // of a TTL
	forGrouped := ledger.EstimateUsage(1, 0).Memory - heaptest.TTLShare - timerBytes
	for _, c := range []struct {
		name         string
		subscription wire.Subscription
		groups       uint64 // 1 gives each message its own group
		limit        int64
	}{
		{"plain", wire.Subscription{Queue: "q"}, 0, ledger.MemoryPerPlainMessage - heaptest.PlainShare},
		{"grouped", wire.Subscription{Queue: "q"}, 1, forGrouped},
		{"FIFO", shardtest.FIFO("q", ""), 1, forGrouped},
	} {
		t.Run(c.name, func(t *testing.T) {
			f, entries := shardtest.New(t), make([]*broker.Entry, heaptest.Messages)
			f.Subscribe("w", c.subscription)
			for i := range entries {
				entries[i] = f.NewEntry(f.Builtin, "q", c.groups*uint64(i+1), "")
				entries[i].SetFailures(&message.Meta{FirstFailure: 1})
			}
			q, meter, holder := f.Queues.Lookup("q"), heaptest.Start(), []any{f, entries}
			for _, e := range entries {
				q.Add(e)
			}
			meter.Check(t, "ready", c.limit, holder)
			for _, e := range entries {
				q.Remove(e)
				q.MarkOutstanding(e)
				f.Backlog.Pause(e)
			}
			meter.Check(t, "delayed", c.limit, holder)
			for _, e := range entries {
				f.Backlog.Unlink(e)
				q.Add(e)
			}
			meter.Check(t, "ready again", c.limit, holder)
		})
	}
}
