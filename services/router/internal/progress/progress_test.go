package progress

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/progress"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/balance"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/placement/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/placement/reconcile"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

const name = "/queue/e/r"

// fixture is a shard that has one queue on a remote broker and initially holds none of its messages.
type fixture struct {
	*shardtest.Fixture

	broker   *shardtest.Broker
	accounts *reconcile.Accounts
	listed   []wire.QueueInfo // the queues whose messages the shard holds
	report   func() *progress.Report
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{Fixture: shardtest.New(t), broker: shardtest.NewBroker("b")}
	f.UseBroker(f.broker)
	f.broker.Store.Declared[name] = true
	exec := func(_ context.Context, run func()) error {
		run()
		return nil
	}
	f.accounts = &reconcile.Accounts{Log: f.Log, Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues, Exec: exec}
	f.accounts.Open()
	reporter := Reporter{
		Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues, Expect: f.accounts.Expect, Exec: exec,
		ListQueues: func(wire.QueuesRequest) []wire.QueueInfo { return f.listed },
	}
	f.report = func() *progress.Report {
		r, err := reporter.Report(t.Context(), progress.Request{Execution: "e"})
		if err != nil {
			t.Fatal(err)
		}
		return &r
	}
	return f
}

func (f *fixture) putMetadata(t *testing.T, key, value string) {
	t.Helper()
	if err := f.Ledger.PutMetadata(key, []byte(value), nil); err != nil {
		t.Fatal(err)
	}
	f.Ledger.Commit()
}

func TestReport_CountsMessagesThatBrokerOmits(t *testing.T) {
	f := newFixture(t)
	f.Ledger.Count(name, ledger.Published, 2)
	f.broker.Held = driver.Depth{Dead: 1}
	before := f.report()
	shardtest.Equal(t, "in handover", before.InHandover, 1)
	f.Ledger.Count(name, ledger.Acknowledged, 1)
	after := f.report()
	shardtest.Equal(t, "idle", after.IsIdle(), true)
	shardtest.Equal(t, "dead letters", after.DeadByQueue[name], 1)
	shardtest.Equal(t, "changes", after.Changes, before.Changes+1)
}

func TestReport_CountsMessagesDelayedInShard(t *testing.T) {
	f := newFixture(t)
	f.listed = []wire.QueueInfo{{Queue: name, Delayed: 1}, {Queue: "/queue/e/builtin", Delayed: 2}}
	r := f.report()
	shardtest.Equal(t, "delayed", r.Delayed, 3)
	shardtest.Equal(t, "idle", r.IsIdle(), false)
}

func TestReport_IsPartialDuringRedrive(t *testing.T) {
	f := newFixture(t)
	end := f.accounts.BeginAdminOp(name)
	shardtest.Equal(t, "idle during the operation", f.report().IsIdle(), false)
	end(false)
	shardtest.Equal(t, "idle afterwards", f.report().IsIdle(), true)
}

func TestReport_IsPartialAfterCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.putMetadata(t, broker.QueueMetadataKey("b", name), "{}")
		f.accounts.Open()
		shardtest.Equal(t, "idle after the crash", f.report().IsIdle(), false)
		<-time.After(balance.Window)
		shardtest.Equal(t, "idle later", f.report().IsIdle(), true)
	})
}

func TestReport_IsPartialUntilBrokerConnects(t *testing.T) {
	f := newFixture(t)
	f.Stores.Placement.Pending = make([]brokerpool.PendingBroker, 1)
	f.Stores.Placement.Pending[0].ID = "c"
	f.putMetadata(t, broker.QueueMetadataKey("c", "/queue/other/r"), "{}")
	shardtest.Equal(t, "idle without a queue on the broker", f.report().IsIdle(), true)
	f.putMetadata(t, broker.QueueMetadataKey("c", name), "{}")
	shardtest.Equal(t, "idle with a queue on the broker", f.report().IsIdle(), false)
}

func TestReport_WarnsOfMissingMessages(t *testing.T) {
	f := newFixture(t)
	f.Ledger.Count(name, ledger.Published, 1)
	f.putMetadata(t, "missing/"+name, "1")
	f.accounts.Open()
	if r := f.report(); r.IsIdle() || !strings.Contains(strings.Join(r.Warnings, ""), "waybill mesh reconcile") {
		t.Errorf("got %+v, want a pending message and a warning that names the remedy", r)
	}
}
