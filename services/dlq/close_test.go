package dlq_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardhost/shardhosttest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// sendClose sends an execution's state to every shard, as the registry does, and returns the number
// of its remaining dead letters.
func sendClose(t *testing.T, m *shardhosttest.Mesh, q wire.CloseRequest) (left int64) {
	t.Helper()
	for i := range 4 {
		left += request[wire.CloseReply](t, m, wire.SubjectDLQShard+shardmap.Name("dlq", i)+"."+wire.VerbClose, q).Live
	}
	return left
}

// Dead letters of a closed execution stay in the DLQ whether the redrive selects a message, a queue
// or everything.
func TestRedrive_SkipsClosedExecutions(t *testing.T) {
	m := startMesh(t)
	letters := newTestDeadLetters(60, 3)
	m.HandOver(letters...)
	if left := sendClose(t, m, wire.CloseRequest{Execution: "e1", State: wire.ExecutionClosed}); left != 20 {
		t.Errorf("execution has %d dead letters, want 20", left)
	}
	for _, q := range []wire.DLQOpRequest{{Queue: queueOf(1)}, {MessageID: letters[1].Message.ID.String()}} {
		_, err := mesh.Request[wire.DLQOpReply](meshtest.Context(t), m.Conn, wire.OpDLQRedrive.Subject, q)
		if protocol.CodeOf(err) != protocol.CodeExecutionClosed {
			t.Errorf("redriving %+v: got %v, want EXECUTION_CLOSED", q, err)
		}
	}
	all := request[wire.DLQOpReply](t, m, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{All: true})
	if all.Count != 40 || all.Refused != 20 {
		t.Errorf("redriving all: got %+v, want 40, and 20 refused", all)
	}
	m.Await(40)
	if got := listAll(t, m, "", 50); len(got) != 20 {
		t.Errorf("%d dead letters remain, want 20", len(got))
	}
	sendClose(t, m, wire.CloseRequest{Execution: "e1", State: wire.ExecutionOpen})
	if n := applyOp(t, m, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{All: true}); n != 20 {
		t.Errorf("reopened: redrove %d, want 20", n)
	}
	m.Await(60)
}

// Purging an execution also drops dead letters that arrive later.
func TestPurge_DropsDeadLetters(t *testing.T) {
	m := startMesh(t)
	m.HandOver(newTestDeadLetters(30, 3)...)
	purged := wire.CloseRequest{Execution: "e1", State: wire.ExecutionPurged}
	meshtest.Eventually(t, "the execution's dead letters are dropped", func() bool { return sendClose(t, m, purged) == 0 })
	m.HandOver(newTestDeadLetter(queueOf(1), time.Hour), newTestDeadLetter(queueOf(2), time.Hour))
	meshtest.Eventually(t, "late arrivals are dropped", func() bool { return sendClose(t, m, purged) == 0 })
	if got := count(t, m); got != 21 {
		t.Errorf("got %d dead letters, want the 21 of other executions", got)
	}
	meshtest.Eventually(t, "discards are counted", func() bool {
		return request[wire.Stats](t, m, wire.OpStats.Subject, protocol.Empty{}).Counters[wire.CountDiscarded] == 11
	})
}
