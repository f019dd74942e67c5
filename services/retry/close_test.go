package retry_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardhost/shardhosttest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// sendClose tells a shard whether an execution (one run of a pipeline) is open, closed or purged,
// as the registry service does.
func sendClose(t *testing.T, m *shardhosttest.Mesh, name string, q wire.CloseRequest) wire.CloseReply {
	t.Helper()
	return request[wire.CloseReply](t, m, wire.SubjectRetryShard+name+"."+wire.VerbClose, q)
}

// Purging an execution drops its delayed messages and later arrivals, even after a restart. Other
// executions are unaffected.
func TestPurge_DropsDelayedMessages(t *testing.T) {
	m := shardhosttest.Start(t)
	m.StartRouter(2)
	s := start(t, m, "one")
	ok := func(d time.Duration) []shardhosttest.TestMessage {
		var parcels []shardhosttest.TestMessage
		for range 20 {
			parcels = append(parcels, newDelayedMessage("retry-00", "/queue/e1/route.a", d), newDelayedMessage("retry-00", "/queue/e1/route.b", d))
		}
		return parcels
	}
	m.HandOver(append(ok(time.Hour), newDelayedMessage("retry-00", "/queue/e11/route.a", time.Hour))...)
	closed := wire.CloseRequest{Execution: "e1", State: wire.ExecutionClosed}
	if r := sendClose(t, m, "retry-00", closed); r.Live != 40 || r.Queues != 2 {
		t.Errorf("closed: got %+v, want 40 messages in 2 queues", r)
	}
	purged := wire.CloseRequest{Execution: "e1", State: wire.ExecutionPurged}
	meshtest.Eventually(t, "all is dropped", func() bool { return sendClose(t, m, "retry-00", purged).Live == 0 })
	m.HandOver(ok(0)...) // accepted, and dropped
	meshtest.Eventually(t, "late arrivals are dropped", func() bool { return sendClose(t, m, "retry-00", purged).Live == 0 })
	stop(t, s)
	start(t, m, "one")
	m.HandOver(ok(0)...)
	meshtest.Eventually(t, "arrivals after a restart are dropped", func() bool { return sendClose(t, m, "retry-00", closed).Live == 0 })
	meshtest.Eventually(t, "all are counted", func() bool {
		return request[wire.Stats](t, m, wire.OpStats.Subject, protocol.Empty{}).Counters[wire.CountDiscarded] == 120
	})
	if left := listAll(t, m, wire.DelayedListRequest{}); len(left) != 1 || left[0].Execution != "e11" {
		t.Errorf("got delayed messages %+v, want only the one of e11", left)
	}
	meshtest.Eventually(t, "the execution's queues are deleted", func() bool {
		return sendClose(t, m, "retry-00", wire.CloseRequest{Execution: "e1", State: wire.ExecutionClosed, Delete: true}).Queues == 0
	})
	sendClose(t, m, "retry-00", wire.CloseRequest{Execution: "e1", State: wire.ExecutionOpen})
	again := newDelayedMessage("retry-00", "/queue/e1/route.a", 0)
	m.HandOver(again)
	if got := m.Await(1); got[0].Message.ID != again.Message.ID {
		t.Errorf("got message %s, want the one handed over after reopening", got[0].Message.ID)
	}
}

func TestTombstone_Expires(t *testing.T) {
	m := shardhosttest.Start(t)
	m.StartRouter(2)
	start(t, m, "one")
	sendClose(t, m, "retry-00", wire.CloseRequest{
		Execution: "e1", State: wire.ExecutionPurged, Until: time.Now().Add(300 * time.Millisecond).UnixNano(),
	})
	meshtest.Eventually(t, "delayed messages are accepted again", func() bool {
		m.HandOver(newDelayedMessage(shardmap.Name("retry", 0), "/queue/e1/route.a", time.Hour))
		return len(listAll(t, m, wire.DelayedListRequest{})) > 0
	})
}
