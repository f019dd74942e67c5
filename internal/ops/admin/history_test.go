package admin

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestHistory_ExplainsUnknownMessage(t *testing.T) {
	ctx, c := newClient(t)
	meshtest.Reply(t, c, wire.OpStorage.Subject, wire.Storage{})
	for _, service := range logServices {
		meshtest.Reply(t, c, wire.HistorySubject(service), wire.HistoryReply{Since: time.Now()})
	}
	_, err := History(ctx, c, "0198c5f2-7f5e-7c3a-9b1d-3f2a6c4e8d10")
	wantError(t, err, protocol.CodeNotFound, "the logs only go back to")
}

func TestHistory_PrefersNewestRecord(t *testing.T) {
	ctx, c := newClient(t)
	const id = "0198c5f2-7f5e-7c3a-9b1d-3f2a6c4e8d10"
	_, err := History(ctx, c, "nonsense")
	wantError(t, err, protocol.CodeInvalidArgs, "invalid message ID")
	_, err = History(ctx, c, id)
	wantError(t, err, protocol.CodeUnavailable, "")

	meshtest.Reply(t, c, wire.OpStorage.Subject, wire.Storage{})
	meshtest.Reply(t, c, wire.HistorySubject("dlq"), wire.HistoryReply{Since: time.Now()})
	_, err = History(ctx, c, id)
	wantError(t, err, protocol.CodeUnavailable, "the logs of router, retry could not be searched")

	meshtest.Reply(t, c, wire.HistorySubject("router"), wire.HistoryReply{
		Histories: []wire.History{{Queue: "a", Ledger: "router-00", Attempt: 2, Dest: "retry-00"}, {Queue: "b", Ledger: "router-00", Attempt: 1, Generation: 1}},
		Filtered:  []wire.FilteredSubscription{{Queue: "a", Subscription: "1"}, {Queue: "c", Subscription: "2"}},
	})
	history, err := History(ctx, c, id)
	noError(t, err)
	equal(t, "unchecked", history.Unchecked, []string{"retry"})
	equal(t, "state without the receiver's record", history.Queues[0].State, wire.StateInHandover)

	meshtest.Reply(t, c, wire.HistorySubject("retry"), wire.HistoryReply{
		Histories: []wire.History{{Queue: "a", Ledger: "retry-00", Attempt: 2}, {Queue: "b", Ledger: "retry-00", Attempt: 3}},
	})
	history, err = History(ctx, c, id)
	noError(t, err)
	equal(t, "states", []string{history.Queues[0].State, history.Queues[1].State}, []string{wire.StateDelayed, wire.StateReady})
	if len(history.Filtered) != 1 || history.Filtered[0].Queue != "c" {
		t.Errorf("filtered: got %+v, want only the queue c, which the message did not reach", history.Filtered)
	}
}
