package dlq_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardhost/shardhosttest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func awaitTask(t *testing.T, m *shardhosttest.Mesh, id string, is func(wire.Task) bool) (task wire.Task) {
	t.Helper()
	meshtest.Eventually(t, "the task to make progress", func() bool {
		task = request[wire.Task](t, m, wire.OpTaskShow.Subject, wire.TaskRequest{ID: id})
		return is(task)
	})
	return task
}

func isCompleted(t wire.Task) bool { return t.State == wire.TaskCompleted }

func TestTasks_OverlapWithoutDuplicates(t *testing.T) {
	t.Parallel()
	const n = 600
	in := startIncident(t, n)
	var tasks []wire.Task
	for _, selector := range []wire.DLQSelector{{}, {Error: "503"}, {Queue: queueOf(1)}, {}} {
		tasks = append(tasks, request[wire.Task](t, in.Mesh, wire.OpTaskRedrive.Subject, wire.TaskStartRequest{Selector: selector, All: true, Rate: 1000}))
	}
	var done int64
	for _, task := range tasks {
		done += awaitTask(t, in.Mesh, task.ID, isCompleted).Done
	}
	distinct := map[protocol.MessageID]bool{}
	for _, a := range in.Await(n) {
		distinct[a.Message.ID] = true
	}
	if done != n || len(distinct) != n {
		t.Errorf("the tasks report %d messages and redrove %d distinct ones, want %d", done, len(distinct), n)
	}
}

// The later dead letters have older failure times, as with a slow clock. Some reach
// shards that the task has not visited yet, or that were empty at its start.
func TestTask_IgnoresLaterArrivalsAfterFailover(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	m.StartRouter(4)
	first := start(t, m, "one")
	m.HandOver(newTestDeadLetters(10, 2)...)
	task := request[wire.Task](t, m, wire.OpTaskDiscard.Subject, wire.TaskStartRequest{All: true, Rate: 0.001})
	awaitTask(t, m, task.ID, func(now wire.Task) bool { return now.Done == 1 })
	var later []shardhosttest.TestMessage
	for i := range 20 {
		later = append(later, newTestDeadLetter(queueOf(i), time.Duration(i%3)*time.Second))
	}
	m.HandOver(later...)
	stop(t, first)
	start(t, m, "two")
	if got := request[wire.Task](t, m, wire.OpTaskShow.Subject, wire.TaskRequest{ID: task.ID}); got.State != wire.TaskRunning {
		t.Errorf("got %+v after the failover, want a running task", got)
	}
	request[wire.Task](t, m, wire.OpTaskResume.Subject, wire.TaskResumeRequest{ID: task.ID, Rate: 1000})
	if got := awaitTask(t, m, task.ID, isCompleted); got.Done != 10 || got.Unconfirmed != 0 || count(t, m) != 20 {
		t.Errorf("got %+v and %d remaining dead letters, want 10 discarded and 20 remaining", got, count(t, m))
	}
}

func TestTask_RefusesSnapshotOfAnotherMesh(t *testing.T) {
	original, other := startIncident(t, 5), startIncident(t, 5)
	counted := request[wire.Task](t, original.Mesh, wire.OpTaskDiscard.Subject, wire.TaskStartRequest{All: true, DryRun: true})
	_, err := mesh.Call(meshtest.Context(t), other.Conn, wire.OpTaskDiscard, wire.TaskStartRequest{All: true, Snapshot: counted.Snapshot})
	if left := count(t, other.Mesh); protocol.CodeOf(err) != protocol.CodeInvalidArgs || left != 5 {
		t.Errorf("got %v and %d remaining dead letters, want INVALID_ARGS and 5", err, left)
	}
}

func TestTask_WithSnapshotAffectsOnlyCountedDeadLetters(t *testing.T) {
	for name, op := range map[string]string{"redrive": wire.OpTaskRedrive.Subject, "discard": wire.OpTaskDiscard.Subject} {
		t.Run(name, func(t *testing.T) {
			in := startIncident(t, 5)
			q := wire.TaskStartRequest{All: true, DryRun: true}
			counted := request[wire.Task](t, in.Mesh, op, q)
			var later []shardhosttest.TestMessage
			for i := range 40 { // their failure times are older than the count, as with a slow clock
				later = append(later, newTestDeadLetter(queueOf(i), time.Duration(i%3)*time.Second))
			}
			in.HandOver(later...)
			for _, invalid := range []wire.TaskStartRequest{{All: true, Snapshot: "x"}, {Selector: wire.DLQSelector{Error: "503"}, Snapshot: counted.Snapshot}} {
				if _, err := mesh.Request[wire.Task](meshtest.Context(t), in.Conn, op, invalid); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
					t.Errorf("%+v: got %v, want INVALID_ARGS", invalid, err)
				}
			}
			q.DryRun, q.Snapshot = false, counted.Snapshot
			got := awaitTask(t, in.Mesh, request[wire.Task](t, in.Mesh, op, q).ID, isCompleted)
			if counted.Total != 5 || got.Total != 5 || got.Done != 5 || count(t, in.Mesh) != 40 {
				t.Errorf("got %+v and %d remaining dead letters, want 5 of 5, and 40", got, count(t, in.Mesh))
			}
		})
	}
}
