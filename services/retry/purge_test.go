package retry_test

import (
	"maps"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/shardhost/shardhosttest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestHoldings_CountPurgeAndForgetOneExecution(t *testing.T) {
	t.Parallel()
	const subject = wire.SubjectRetryShard + "retry-00." + wire.VerbHoldings
	m := shardhosttest.Start(t)
	m.StartRouter(2)
	s := start(t, m, "one")
	for _, queue := range []string{"/queue/e1/a", "/queue/e1/a", "/queue/e1/b", "/queue/e11/a"} {
		m.HandOver(newDelayedMessage("retry-00", queue, time.Hour))
	}
	check := func(q wire.HoldingsRequest, want map[string]wire.Holding) {
		t.Helper()
		q.Execution, q.Expires = "e1", time.Now().Add(time.Hour)
		if got := request[wire.HoldingsReply](t, m, subject, q).Routes; !maps.Equal(got, want) {
			t.Errorf("%+v: got %+v, want %+v", q, got, want)
		}
	}
	expired := wire.HoldingsRequest{Execution: "e1", Purge: true, Expires: time.Now().Add(-time.Second)}
	if _, err := mesh.Request[wire.HoldingsReply](meshtest.Context(t), m.Conn, subject, expired); protocol.CodeOf(err) != protocol.CodeUnavailable {
		t.Errorf("expired purge: got %v, want UNAVAILABLE", err)
	}
	for _, q := range []wire.HoldingsRequest{{}, {Confirm: true}, {Forget: true}} {
		check(q, map[string]wire.Holding{"a": {Stored: 2}, "b": {Stored: 1}})
	}
	purged := map[string]wire.Holding{"a": {Discarded: 2}, "b": {Discarded: 1}}
	check(wire.HoldingsRequest{Purge: true}, purged)
	stop(t, s)
	start(t, m, "one")
	check(wire.HoldingsRequest{}, purged)
	check(wire.HoldingsRequest{Forget: true}, nil)
	if left := listAll(t, m, wire.DelayedListRequest{}); len(left) != 1 || left[0].Execution != "e11" {
		t.Errorf("got delayed messages %+v, want only the one of e11", left)
	}
}

func TestHoldings_PurgeContinuesBeyondOneBatch(t *testing.T) {
	t.Parallel()
	const n = shardhost.StepSize + 1
	m := shardhosttest.Start(t)
	m.StartRouter(2)
	start(t, m, "one")
	var all []shardhosttest.TestMessage
	for range n {
		all = append(all, newDelayedMessage("retry-00", "/queue/e1/a", time.Hour))
	}
	m.HandOver(all...)
	purge := wire.HoldingsRequest{Execution: "e1", Purge: true, Expires: time.Now().Add(time.Hour)}
	if got := request[wire.HoldingsReply](t, m, wire.OwnerSubject("retry-00", wire.VerbHoldings), purge).Routes["a"]; got != (wire.Holding{Discarded: n}) {
		t.Errorf("got %+v, want %d discarded messages and no others", got, n)
	}
}
