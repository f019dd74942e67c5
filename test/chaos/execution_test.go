//go:build integration

package chaos_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// Executions are closed or purged under load while the mesh is killed. No publish may be accepted
// after a confirmed close, earlier messages must be handled or purged, and no queue may remain.
func TestExecutionClose_SurvivesMeshKill(t *testing.T) {
	t.Parallel()
	const executions, kills = 12, 3
	m := harness.Start(t)
	c := m.Connect()
	var load sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	defer func() { stop(); load.Wait() }()
	finished := make([]*closingExecution, executions)
	for i := range finished {
		x := &closingExecution{t: t, mesh: m, client: c, id: fmt.Sprintf("run-%d", i), purge: i%2 == 1, handled: map[string]int{}}
		finished[i] = x
		x.work()
		load.Go(func() { x.publish(ctx) })
	}
	harness.Await(t, "publishes to every execution", func() bool {
		for _, x := range finished {
			if x.confirmedCount() < 30 {
				return false
			}
		}
		return true
	})
	for i, x := range finished {
		load.Go(func() { x.close(ctx) })
		if i%(executions/kills) == 0 {
			m.Kill()
			m.Restart()
		}
	}
	for _, x := range finished {
		x.awaitDeleted()
		x.check()
	}
	m.Balanced()
}

// closingExecution is an execution that receives publishes until it is closed.
type closingExecution struct {
	t      *testing.T
	mesh   *harness.Mesh
	client *client.Client
	id     string
	purge  bool

	mu        sync.Mutex
	confirmed []string
	handled   map[string]int
	closed    bool // the close was confirmed
}

func (x *closingExecution) confirmedCount() int {
	x.mu.Lock()
	defer x.mu.Unlock()
	return len(x.confirmed)
}

func (x *closingExecution) work() {
	x.t.Helper()
	_, err := x.client.Work(x.t.Context(), x.id, "r", func(_ context.Context, d *client.Delivery) error {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.handled[d.ID]++
		if d.Attempt == 1 && len(x.handled)%7 == 0 {
			return errScripted
		}
		return nil
	}, client.Backoff(100*time.Millisecond))
	if err != nil {
		x.t.Fatal(err)
	}
}

// publish publishes until it gets EXECUTION_CLOSED.
func (x *closingExecution) publish(ctx context.Context) {
	for ctx.Err() == nil {
		x.mu.Lock()
		closed := x.closed
		x.mu.Unlock()
		receipt, err := x.client.Publish(ctx, client.Queue(x.id, "r"), []byte("x"))
		if protocol.CodeOf(err) == protocol.CodeExecutionClosed {
			return
		}
		if err != nil {
			pause(ctx, retryInterval)
			continue
		}
		if closed {
			x.t.Errorf("%s accepted a publish after it was closed", x.id)
			return
		}
		x.mu.Lock()
		x.confirmed = append(x.confirmed, receipt.MessageID)
		x.mu.Unlock()
		pause(ctx, time.Millisecond)
	}
}

// close retries closing the execution until it succeeds.
func (x *closingExecution) close(ctx context.Context) {
	for ctx.Err() == nil {
		if _, err := x.mesh.TryClose(x.id, x.purge); err == nil {
			x.mu.Lock()
			x.closed = true
			x.mu.Unlock()
			return
		}
		pause(ctx, retryInterval)
	}
}

func (x *closingExecution) awaitDeleted() {
	x.t.Helper()
	harness.Await(x.t, x.id+" to be deleted", func() bool {
		closed, err := x.mesh.TryClose(x.id, x.purge)
		return err == nil && closed.State == protocol.ExecutionDeleted
	})
	var left map[string]protocol.QueueInfo
	defer func() {
		if len(left) > 0 {
			x.t.Errorf("%s has %+v", x.id, left)
		}
	}()
	harness.Await(x.t, x.id+" to have no queues", func() bool {
		left = x.mesh.Queues(x.id)
		return len(left) == 0
	})
	if letters := x.mesh.DeadLetters(""); len(letters) > 0 {
		x.t.Errorf("dead letters are left: %+v", letters)
	}
}

// check verifies that every confirmed message was handled, unless the execution was purged.
func (x *closingExecution) check() {
	x.t.Helper()
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, id := range x.confirmed {
		if !x.purge && x.handled[id] == 0 {
			x.t.Errorf("%s: confirmed message %s was not handled", x.id, id)
		}
	}
}
