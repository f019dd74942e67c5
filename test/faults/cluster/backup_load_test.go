//go:build integration

package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

const (
	backupExecution = "backup"
	backupRoutes    = 6  // enough to use several streams of each service
	maxCirculating  = 60 // messages that fail forever on the original mesh
)

var errAttemptFails = errors.New("this attempt fails on purpose")

// backupLoad keeps messages moving between the ledgers of a mesh. Every message is retried,
// dead-lettered and redriven before it can succeed.
type backupLoad struct {
	t      *testing.T
	mesh   *harness.Mesh
	client *client.Client
	ctx    context.Context
	stop   func()
	tasks  sync.WaitGroup

	mu        sync.Mutex
	confirmed []string
	handled   map[string]bool
}

// startBackupLoad starts workers and redrives. A message for which circulates returns true never succeeds.
func startBackupLoad(t *testing.T, m *harness.Mesh, circulates func(body string) bool) *backupLoad {
	ctx, cancel := context.WithCancel(t.Context())
	l := &backupLoad{t: t, mesh: m, client: m.Connect(), ctx: ctx, handled: map[string]bool{}}
	l.stop = func() { cancel(); l.tasks.Wait() }
	t.Cleanup(l.stop)
	for route := range backupRoutes {
		harness.Work(t, l.client, harness.ExecutionInShard(backupExecution, route), "r", func(_ context.Context, d *client.Delivery) error {
			if d.Generation == 0 || circulates(string(d.Data)) {
				return errAttemptFails
			}
			l.mu.Lock()
			defer l.mu.Unlock()
			l.handled[string(d.Data)] = true
			return nil
		}, client.MaxRetries(2), client.Backoff(5*time.Millisecond), client.Concurrency(4))
	}
	l.every(40*time.Millisecond, func(int) { m.TryRedrive(wire.DLQOpRequest{All: true}) })
	return l
}

// startSourceLoad publishes until the load stops. Its first messages circulate, so that no backup can
// pass its check only because they were handled.
func startSourceLoad(t *testing.T, m *harness.Mesh) *backupLoad {
	l := startBackupLoad(t, m, func(body string) bool { return strings.HasPrefix(body, "circulating") })
	for n := range maxCirculating {
		l.mustPublish("circulating", n)
	}
	l.every(20*time.Millisecond, func(n int) { l.publish("old", n) })
	return l
}

func (l *backupLoad) every(interval time.Duration, step func(n int)) {
	l.tasks.Go(func() {
		for n := 0; l.ctx.Err() == nil; n++ {
			step(n)
			harness.Wait(l.t, interval)
		}
	})
}

func (l *backupLoad) publish(prefix string, n int) error {
	body := fmt.Sprint(prefix, "-", n)
	_, err := l.client.Publish(l.ctx, client.Queue(harness.ExecutionInShard(backupExecution, n%backupRoutes), "r"), []byte(body))
	if err == nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.confirmed = append(l.confirmed, body)
	}
	return err
}

func (l *backupLoad) mustPublish(prefix string, n int) {
	l.t.Helper()
	if err := l.publish(prefix, n); err != nil {
		l.t.Fatal(err)
	}
}

func (l *backupLoad) confirmedIDs() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.confirmed)
}

func (l *backupLoad) unhandled(bodies []string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(bodies), func(body string) bool { return l.handled[body] })
}

// backUp takes a backup and returns the messages that it must contain: those confirmed before it
// began and not handled before it ended.
func (l *backupLoad) backUp(file string) (pending []string) {
	l.t.Helper()
	confirmed := l.confirmedIDs()
	runOK(l.t, l.mesh, "backup", file)
	return l.unhandled(confirmed)
}

// checkRestored verifies that a restored mesh delivers the pending messages, loses no new message on
// its way through the retry and dlq services, and has balanced counters.
func checkRestored(t *testing.T, m *harness.Mesh, pending []string) {
	t.Helper()
	deregisterWorkers(t, m)
	l := startBackupLoad(t, m, func(string) bool { return false })
	for n := range 3 * backupRoutes {
		l.mustPublish("new", n)
	}
	missing := slices.Concat(pending, l.confirmedIDs())
	defer func() {
		if len(missing) > 0 {
			t.Errorf("got no successful delivery of %v, want one of each", missing)
		}
	}()
	harness.Await(t, "all messages are handled", func() bool {
		missing = l.unhandled(missing)
		return len(missing) == 0
	})
	l.stop()
	m.Balanced()
}

// deregisterWorkers removes the workers of the original mesh. The routers would otherwise hold the
// restored messages back for 15 s, in case those workers are still handling them.
func deregisterWorkers(t *testing.T, m *harness.Mesh) {
	t.Helper()
	nc := jslogtest.Connect(t, m.URL)
	workers, err := admin.AllWorkers(meshtest.Context(t), nc, wire.WorkersRequest{})
	for _, w := range workers {
		if err == nil && len(w.Subscriptions) > 0 {
			_, err = mesh.Request[protocol.Empty](meshtest.Context(t), nc, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: w.ID})
		}
	}
	if err != nil {
		t.Fatal(err)
	}
}
