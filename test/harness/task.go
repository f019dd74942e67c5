package harness

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
)

// StartTask starts a task and fails the test if that is not possible.
func (m *Mesh) StartTask(kind string, q wire.TaskStartRequest) wire.Task {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), Timeout)
	defer cancel()
	t, err := admin.StartTask(ctx, m.admin, kind, q)
	if err != nil {
		m.t.Fatalf("start %s task %+v: %v", kind, q, err)
	}
	return t
}

// AwaitTask waits until a task satisfies the predicate, and returns it.
func (m *Mesh) AwaitTask(id string, is func(wire.Task) bool) wire.Task {
	m.t.Helper()
	return requestUntil(m, mesh.Sender(wire.OpTaskShow), wire.TaskRequest{ID: id}, is)
}

// CheckRedriveAcrossKills dead-letters n messages in new executions, and redrives all dead letters with a task
// while it kills the dlq service five times. It fails the test if a message is lost or redriven twice.
// It returns the number of duplicate deliveries, which only a remote broker may cause.
func (m *Separate) CheckRedriveAcrossKills(prefix string, n int) (duplicates int) {
	t := m.t
	t.Helper()
	const kills, routes, seconds = 5, 8, 4 // each route has an execution in another shard
	var mu sync.Mutex
	redelivered := make(map[string]int, n) // by payload
	c := m.Connect()
	for route := range routes {
		Work(t, c, ExecutionInShard(prefix, route), "r", func(_ context.Context, d *client.Delivery) error {
			if d.Generation == 0 {
				return client.Reject(errors.New("not yet"))
			}
			if d.Generation > 1 {
				t.Errorf("message %s has generation %d, want 1", d.Data, d.Generation)
			}
			mu.Lock()
			defer mu.Unlock()
			redelivered[string(d.Data)]++
			return nil
		}, client.Concurrency(64))
	}
	var publishers sync.WaitGroup
	for first := range publishWindow {
		publishers.Go(func() {
			for i := first; i < n; i += publishWindow {
				if _, err := c.Publish(t.Context(), client.Queue(ExecutionInShard(prefix, i%routes), "r"), []byte(strconv.Itoa(i))); err != nil {
					t.Errorf("publish %d: %v", i, err)
					return
				}
			}
		})
	}
	publishers.Wait()
	for route := range routes {
		m.AwaitDead(ExecutionInShard(prefix, route), "r", int64((n+routes-1-route)/routes))
	}

	task := m.StartTask(wire.TaskRedrive, wire.TaskStartRequest{All: true, Rate: float64(n) / seconds})
	random := Random(t)
	for kill := range kills {
		task = m.AwaitTask(task.ID, func(now wire.Task) bool {
			return now.State != wire.TaskRunning || now.Done > task.Done+int64(n/(2*kills))
		})
		Wait(t, time.Duration(random.Int64N(int64(50*time.Millisecond)))) // the poll ends just after a batch
		t.Logf("kill %d: the task is %s after %d messages", kill+1, task.State, task.Done)
		m.killAndRestart("dlq")
	}
	task = m.AwaitTask(task.ID, func(now wire.Task) bool { return now.State != wire.TaskRunning })
	if task.State != wire.TaskCompleted || task.Total != int64(n) || task.Done+task.Unconfirmed != task.Total {
		t.Fatalf("got %+v, want a completed task that accounts for %d messages", task, n)
	}
	for route := range routes {
		m.AwaitDead(ExecutionInShard(prefix, route), "r", 0)
	}
	m.AwaitIdle(prefix+"-*", Timeout)
	mu.Lock()
	defer mu.Unlock()
	if len(redelivered) != n {
		t.Errorf("got %d redriven messages, want %d", len(redelivered), n)
	}
	for _, deliveries := range redelivered {
		duplicates += deliveries - 1
	}
	t.Logf("redrove %d messages (%d unconfirmed) with %d duplicates", len(redelivered), task.Unconfirmed, duplicates)
	return duplicates
}

// killAndRestart kills each instance of a service and starts it again.
func (m *Separate) killAndRestart(service string) {
	m.t.Helper()
	for _, i := range m.Instances() {
		if i.Service == service {
			i.Kill()
			i.Start()
		}
	}
}

// CheckRemoteRedrive runs CheckRedriveAcrossKills on a new mesh whose configuration key adapter has the
// given value. It redrives 10,000 dead letters in a soak run, and 400 otherwise.
func CheckRemoteRedrive(t *testing.T, adapter string) {
	t.Helper()
	n := 400
	if Soak(t) > 0 {
		n = 10_000
	}
	m := StartSeparate(t, nil)
	m.Apply("adapter: " + adapter + "\n")
	m.CheckRedriveAcrossKills("redrive-kills", n)
}

// publishWindow is the number of concurrent publishes with which CheckRedriveAcrossKills fills the queues.
const publishWindow = 64
