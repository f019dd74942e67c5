package client

import (
	"context"
	"errors"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestHandlerParents_CancelAffectsOnlyItsDelivery(t *testing.T) {
	ps := newHandlerParents()
	defer ps.cancelAll(nil)
	finished, running, queued := &deliveryRecord{}, &deliveryRecord{}, &deliveryRecord{}
	ps.acquire(finished)
	ps.release(finished)
	parent := ps.acquire(running)
	ps.cancel(finished, ErrMessageCancelled)
	ps.cancel(queued, ErrMessageCancelled)
	if err := parent.ctx.Err(); err != nil {
		t.Fatalf("got %v after cancelling other deliveries, want no error", err)
	}
	if ps.acquire(queued) != nil {
		t.Error("a cancelled delivery may start, want it refused")
	}
	ps.cancel(running, ErrMessageCancelled)
	if cause := context.Cause(parent.ctx); !errors.Is(cause, ErrMessageCancelled) {
		t.Errorf("got cause %v, want %v", cause, ErrMessageCancelled)
	}
	ps.release(running)
	if err := ps.acquire(&deliveryRecord{}).ctx.Err(); err != nil {
		t.Errorf("the next delivery starts with %v, want no error", err)
	}
}

func TestHandlerParents_ReuseAllocatesNothing(t *testing.T) {
	ps, j := newHandlerParents(), &deliveryRecord{}
	defer ps.cancelAll(nil)
	if got := testing.AllocsPerRun(100, func() { ps.acquire(j); ps.release(j) }); got != 0 {
		t.Errorf("got %v allocations per delivery, want 0", got)
	}
}

func TestCancelSignal_BeforeDeliveryPreventsItsStart(t *testing.T) {
	m := newDeliveryTracker()
	m.findOrRevoke("key", "shard")
	if status, j := m.begin("key", "shard", 1, &Worker{}); status != statusFinished || j.outcome != protocol.Revoked {
		t.Errorf("got status %v and outcome %q, want a finished, revoked delivery", status, j.outcome)
	}
}
