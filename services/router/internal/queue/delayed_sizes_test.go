package queue_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func TestDelayedSizes_FollowHandoversAndPolls(t *testing.T) {
	f, at := shardtest.New(t), &ledger.Queue{Name: "q"}
	at.Counters.Add(ledger.HandoversSent, 5)
	d, held, failure := &f.Queues.Delayed, int64(5), context.DeadlineExceeded
	d.Open(&f.Queues, slices.Values([]*ledger.Queue{at}), func(context.Context, wire.DelayedCountRequest) (wire.DelayedCountReply, error) {
		return wire.DelayedCountReply{Queues: map[string]wire.DelayedCount{"q": {Messages: held, Bytes: 10 * held}}}, failure
	})
	poll := func(what string, want int64, racing ...ledger.Commit) {
		t.Helper()
		f.Advance(time.Second)
		d.Tick()
		for _, c := range racing {
			c.Entries = []*ledger.Entry{{Queue: at, Size: 10}}
			d.Committed(&c)
		}
		f.RunPosted()
		messages, bytes := d.Of("q")
		shardtest.Equal(t, what, [2]int64{messages, bytes}, [2]int64{want, 10 * want})
		held = want
	}
	shardtest.Equal(t, "loading at first", d.IsLoading(), true)
	poll("during an outage", 0)
	shardtest.Equal(t, "loading during an outage", d.IsLoading(), false)
	held, failure = 5, nil
	poll("from the previous owner", 5)
	poll("after a delay", 6, ledger.Commit{Kind: ledger.KindDone, Peer: "retry-00"})
	poll("after a dead letter", 6, ledger.Commit{Kind: ledger.KindDone, Peer: "dlq-00"})
	poll("after a return", 5, ledger.Commit{Kind: ledger.KindAccept, Peer: "retry-00"})
	held = 0
	poll("after a cancellation", 0)
	shardtest.Equal(t, "deadline", d.NextDeadline(), clock.Never)
}
