package dlq_test

import (
	"sync/atomic"
	"testing"

	"github.com/waybill-mq/waybill/internal/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestMove_KeepsDeadLettersUntilRouterStoresThem(t *testing.T) {
	const n = 30
	m := startMesh(t)
	m.HandOver(newTestDeadLetters(n, 3)...)
	meshtest.Eventually(t, "the dead letters", func() bool { return count(t, m) == n })
	var accepts atomic.Bool
	for _, verb := range []string{shardhost.VerbMoveCount, shardhost.VerbMove} {
		meshtest.Respond(t, m.Conn, protocol.SubjectRouterShard+"*."+verb, func(shardhost.MoveStep) (shardhost.MoveResult, error) {
			return shardhost.MoveResult{Done: true}, nil
		})
	}
	meshtest.Respond(t, m.Conn, protocol.SubjectRouterShard+"*."+shardhost.VerbDLQMove, func(shardhost.DLQMoveRequest) (shardhost.DLQMoveReply, error) {
		if !accepts.Load() {
			return shardhost.DLQMoveReply{}, protocol.Errorf(protocol.CodeUnavailable, "the broker is full")
		}
		return shardhost.DLQMoveReply{Stored: true}, nil
	})

	task := request[protocol.Task](t, m, protocol.SubjectTaskMove, protocol.BrokerMoveRequest{Pattern: queueOf(1), To: "remote"})
	awaitTask(t, m, task.ID, func(now protocol.Task) bool { return now.Reason == "waiting: the broker is full" })
	meshtest.Eventually(t, "the refused dead letters to be listed again", func() bool { return count(t, m) == n })
	accepts.Store(true)
	if task = awaitTask(t, m, task.ID, isCompleted); task.Total != n/3 || task.Done != n/3 || count(t, m) != n-n/3 {
		t.Errorf("got %+v and %d remaining dead letters, want %d of %d to be moved", task, count(t, m), n/3, n)
	}
}
