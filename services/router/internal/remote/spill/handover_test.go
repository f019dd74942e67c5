package spill

import (
	"fmt"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/failure"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

// handoverRemote passes the failed messages of a fixture to a Handovers.
type handoverRemote struct {
	queue.Remote
	handovers *Handovers
}

func (r handoverRemote) HandOver(e *broker.Entry, meta broker.Meta) bool {
	return r.handovers.Start(e, meta)
}

func newHandovers(f *shardtest.Fixture) (*Handovers, *failure.Mover) {
	h := &Handovers{Ledger: handoverLedger{f.Ledger}, Stores: &f.Stores, Queues: &f.Queues, Backlog: &f.Backlog}
	f.Queues.Remote = handoverRemote{f.Queues.Remote, h}
	return h, &failure.Mover{
		Clock: &f.Clock, Stores: &f.Stores, Queues: &f.Queues, Backlog: &f.Backlog, Targets: &f.Fake.Targets, Executions: &f.Fake.Executions,
	}
}

type handoverLedger struct{ *shardtest.Ledger }

func (handoverLedger) IsDedupNearlyFull() bool { return false }

func TestHandovers_RecognizesRedeliveryAfterRefusedCopy(t *testing.T) {
	f, b := shardtest.New(t), shardtest.NewBroker("b")
	h, _ := newHandovers(f)
	b.Config.Capabilities.Delay = driver.DelayExact
	f.UseBroker(b)
	e, other := f.NewEntry(b.Store, "q", 0, "m"), f.NewEntry(b.Store, "q", 0, "other")
	shardtest.Equal(t, "transferred", h.Start(e, f.Stores.Of(e).Meta(e)), true)
	f.NewEntry(f.Builtin, "q", 0, "m").Queue.Counters.Add(ledger.HandoversReceived, 1) // as the commit does
	shardtest.Equal(t, "redelivery is recognized", h.SettleIfTransferred(e), true)
	shardtest.Equal(t, "another message is recognized", h.SettleIfTransferred(other), false)
}

func TestMover_CreatesNoHoldingQueueForClosedExecution(t *testing.T) {
	for _, c := range []struct {
		hasHoldingQueues bool
		queue            string
		wantTransfers    int
	}{{true, "closed", 1}, {true, "open", 0}, {false, "closed", 0}} {
		f, b := shardtest.New(t), shardtest.NewBroker("b")
		_, mover := newHandovers(f)
		b.Config.Capabilities.Delay, b.Config.HasHoldingQueues, f.Fake.Executions.Closed = driver.DelayExact, c.hasHoldingQueues, "closed"
		f.UseBroker(b)
		mover.DeferUntilDue(f.NewEntry(b.Store, c.queue, 0, "m"))
		shardtest.Equal(t, fmt.Sprintf("transfers of %+v", c), len(f.Ledger.Adopted), c.wantTransfers)
	}
}

func TestHandovers_SettlesTransferredMessageOnlyAfterCommit(t *testing.T) {
	f, b := shardtest.New(t), shardtest.NewBroker("b")
	h, mover := newHandovers(f)
	b.Config.Capabilities.Delay = driver.DelayMesh
	f.UseBroker(b)
	e := f.NewEntry(b.Store, "q", 0, "m")
	shardtest.Equal(t, "known before the transfer", h.SettleIfTransferred(e), false)
	mover.DeferUntilDue(e)
	shardtest.Equal(t, "broker before the commit", b.Store.Ops(), "")
	shardtest.Equal(t, "redelivery is recognized", h.SettleIfTransferred(e), true)
	transfer, ok := f.Ledger.Adopted[0].(*Handover)
	if !ok {
		t.Fatalf("got the tag %T, want a handover", f.Ledger.Adopted[0])
	}
	transfer.OnStored()
	shardtest.Equal(t, "broker after the commit", b.Store.Ops(), "transferred m")
}
