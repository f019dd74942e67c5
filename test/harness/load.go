package harness

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Load continuously publishes to one queue and handles the messages. It rejects one message in ten
// and fails every second message on its first attempt. Tests run it while injecting broker or
// network faults.
type Load struct {
	t         testing.TB
	mesh      *Mesh
	client    *client.Client
	execution string
	delay     time.Duration
	audit     *Audit

	failed             sync.Map // time of the first failure, by message ID
	published, handled atomic.Int64
	stop               context.CancelFunc
	running            sync.WaitGroup
}

const (
	loadRoute      = "tasks"
	loadPublishers = 4
)

// StartLoad starts a Load on the route "tasks" of an execution. The test fails if a retry arrives
// sooner than delay.
func StartLoad(t testing.TB, m *Mesh, execution string, delay time.Duration, opts ...client.WorkOption) *Load {
	t.Helper()
	l := &Load{t: t, mesh: m, client: m.Connect(), execution: execution, delay: delay, audit: NewAudit()}
	ctx, stop := context.WithCancel(t.Context())
	l.stop = stop
	Work(t, l.client, execution, loadRoute, l.handle, append(opts, client.Concurrency(50))...)
	for range loadPublishers {
		l.running.Go(func() { l.publish(ctx) })
	}
	t.Cleanup(l.end)
	return l
}

func (l *Load) publish(ctx context.Context) {
	for n := 0; ctx.Err() == nil; n++ {
		sent := time.Now()
		attemptCtx, cancel := context.WithTimeout(ctx, 5*time.Second)
		r, err := l.client.Publish(attemptCtx, client.Queue(l.execution, loadRoute), []byte(strconv.Itoa(n%10)))
		cancel()
		if err == nil {
			l.audit.Published(r.MessageID, sent)
			l.published.Add(1)
		}
	}
}

var errLoad = errors.New("not yet")

func (l *Load) handle(_ context.Context, d *client.Delivery) error {
	rejected, fails := d.Data[0] == '3', d.Data[0]%2 == 0 // payloads that are even digits fail their first attempt
	switch {
	case rejected:
		l.audit.RecordOutcome(d, protocol.Rejected)
		return client.Reject(errLoad)
	case fails && d.Attempt == 1:
		l.failed.LoadOrStore(d.ID, time.Now())
		l.audit.RecordOutcome(d, protocol.Failed)
		return errLoad
	case d.Attempt == 2:
		if at, known := l.failed.Load(d.ID); known && time.Since(at.(time.Time)) < l.delay {
			l.t.Errorf("%s was retried after %v, want at least %v", d.ID, time.Since(at.(time.Time)), l.delay)
		}
	}
	l.audit.RecordOutcome(d, protocol.Acknowledged)
	l.handled.Add(1)
	return nil
}

// Progress waits until n more publishes are confirmed and n/4 more messages are handled.
func (l *Load) Progress(n int64) {
	l.t.Helper()
	published, handled := l.published.Load()+n, l.handled.Load()+n/4
	AwaitWithin(l.t, 2*Timeout, "messages to flow", func() bool {
		return l.published.Load() >= published && l.handled.Load() >= handled
	})
}

// Fault calls inject, which must cause one fault and repair it, and waits until messages flow
// again. Finish accepts duplicate deliveries only of messages that existed during a call to Fault.
func (l *Load) Fault(inject func()) {
	l.t.Helper()
	l.audit.Fault(func() {
		inject()
		l.Progress(50)
	})
	l.Progress(50)
}

func (l *Load) end() {
	l.stop()
	l.running.Wait()
}

// Finish stops the load, waits until the mesh is idle and verifies that no message was lost.
func (l *Load) Finish() {
	l.t.Helper()
	l.end()
	l.audit.CheckAtLeastOnce(l.t, l.mesh, l.execution)
	l.mesh.NothingMissing()
}
