package dlq_test

import (
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestMove_KeepsDeadLettersUntilRouterStoresThem(t *testing.T) {
	const n = 30
	m := startMesh(t)
	m.HandOver(newTestDeadLetters(n, 3)...)
	meshtest.Eventually(t, "the dead letters", func() bool { return count(t, m) == n })
	var accepts atomic.Bool
	for _, verb := range []string{shardhost.VerbMoveCount, shardhost.VerbMove} {
		meshtest.Respond(t, m.Conn, wire.SubjectRouterShard+"*."+verb, func(shardhost.MoveStep) (shardhost.MoveResult, error) {
			return shardhost.MoveResult{Done: true}, nil
		})
	}
	meshtest.Respond(t, m.Conn, wire.SubjectRouterShard+"*."+shardhost.VerbDLQMove, func(shardhost.DLQMoveRequest) (shardhost.DLQMoveReply, error) {
		if !accepts.Load() {
			return shardhost.DLQMoveReply{}, protocol.Errorf(protocol.CodeUnavailable, "the broker is full")
		}
		return shardhost.DLQMoveReply{Stored: true}, nil
	})

	task := request[wire.Task](t, m, wire.OpTaskMove.Subject, wire.BrokerMoveRequest{Pattern: queueOf(1), To: "remote"})
	awaitTask(t, m, task.ID, func(now wire.Task) bool { return now.Reason == "waiting: the broker is full" })
	meshtest.Eventually(t, "the refused dead letters to be listed again", func() bool { return count(t, m) == n })
	accepts.Store(true)
	if task = awaitTask(t, m, task.ID, isCompleted); task.Total != n/3 || task.Done != n/3 || count(t, m) != n-n/3 {
		t.Errorf("got %+v and %d remaining dead letters, want %d of %d to be moved", task, count(t, m), n/3, n)
	}
}

func TestMove_OnlyAdminResumesIt(t *testing.T) {
	m, ctx := startMesh(t), meshtest.Context(t)
	js, err := jetstream.New(m.Conn)
	if err != nil {
		t.Fatal(err)
	}
	store, err := users.Open(ctx, js, nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, role := range []wire.Role{wire.RoleOperator, wire.RoleAdmin} {
		credential := wire.Credential{TokenHash: users.HashToken(users.NewToken())}
		if _, err := store.Add(ctx, wire.UserAddRequest{Name: string(role), Role: role, Credential: credential}); err != nil {
			t.Fatal(err)
		}
	}
	meshtest.Respond(t, m.Conn, wire.SubjectRouterShard+"*."+shardhost.VerbMoveCount, func(shardhost.MoveStep) (shardhost.MoveResult, error) {
		return shardhost.MoveResult{Queues: 1}, nil
	})
	meshtest.Respond(t, m.Conn, wire.SubjectRouterShard+"*."+shardhost.VerbMove, func(shardhost.MoveStep) (shardhost.MoveResult, error) {
		return shardhost.MoveResult{}, protocol.Errorf(protocol.CodeUnavailable, "the broker is full")
	})
	m.HandOver(newTestDeadLetters(2, 1)...)
	meshtest.Eventually(t, "the dead letters", func() bool { return count(t, m) == 2 })
	move := request[wire.Task](t, m, wire.OpTaskMove.Subject, wire.BrokerMoveRequest{Pattern: "/**", To: "remote"})
	discard := request[wire.Task](t, m, wire.OpTaskDiscard.Subject, wire.TaskStartRequest{All: true, Rate: 0.001})
	for _, c := range []struct {
		user, subject string
		task          wire.Task
		isForbidden   bool
	}{
		{"operator", wire.OpTaskResume.Subject, move, true}, // it could change the rate
		{"operator", wire.OpTaskPause.Subject, move, false},
		{"operator", wire.OpTaskResume.Subject, move, true},
		{"admin", wire.OpTaskResume.Subject, move, false},
		{"", wire.OpTaskResume.Subject, move, false},
		{"operator", wire.OpTaskCancel.Subject, move, false},
		{"operator", wire.OpTaskResume.Subject, discard, false},
	} {
		_, err := mesh.Request[wire.Task](mesh.WithUser(ctx, c.user), m.Conn, c.subject, wire.TaskRequest{ID: c.task.ID})
		if (err != nil) != c.isForbidden || c.isForbidden && protocol.CodeOf(err) != protocol.CodeForbidden {
			t.Errorf("%s of a %s by %q: got %v, want FORBIDDEN: %t", c.subject, c.task.Kind, c.user, err, c.isForbidden)
		}
	}
}
