package chaos_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/test/harness"
)

const (
	queues        = 7
	publishers    = 24
	workers       = 16 // concurrent handlers per queue
	maxRetries    = 3
	backoff       = 20 * time.Millisecond
	retryInterval = 20 * time.Millisecond // pause before retrying a failed request
)

// load simulates publishers, workers and an operator, and records their actions in an audit.
type load struct {
	t         *testing.T
	mesh      *harness.Mesh
	client    *client.Client
	audit     *harness.Audit
	execution string // the prefix of its executions
	decide    func(job, generation, attempt int) protocol.Outcome
	duration  func(job int) time.Duration

	jobs    atomic.Int64
	handled atomic.Int64

	redriven, discarded atomic.Int64 // messages affected by the operator

	stop         context.CancelFunc
	stopOperator context.CancelFunc
	operatorDone chan struct{} // closed when the operator has stopped
	running      sync.WaitGroup
}

// start runs the load until finish is called.
func (l *load) start() {
	l.t.Helper()
	l.client, l.audit = l.mesh.Connect(), harness.NewAudit()
	for i := range queues {
		l.work(i)
	}
	ctx, stop := context.WithCancel(l.t.Context())
	operating, rest := context.WithCancel(ctx)
	l.stop, l.stopOperator, l.operatorDone = stop, rest, make(chan struct{})
	for range publishers {
		l.running.Go(func() { l.publish(ctx) })
	}
	l.running.Go(func() {
		defer close(l.operatorDone)
		l.runOperator(operating)
	})
	l.t.Cleanup(func() { stop(); l.running.Wait() })
}

func (l *load) work(queue int) {
	l.t.Helper()
	_, err := l.client.Work(l.t.Context(), l.executionOf(queue), route(queue), l.handle,
		client.Concurrency(workers), client.MaxRetries(maxRetries), client.Backoff(backoff))
	if err != nil {
		l.t.Fatal(err)
	}
}

// awaitOperator waits until the operator, which every fault delays, has both redriven and discarded
// a message.
func (l *load) awaitOperator() {
	l.t.Helper()
	harness.Await(l.t, "the operator to redrive and discard a message", func() bool { return l.redriven.Load() > 0 && l.discarded.Load() > 0 })
}

// finish stops the operator before the publishers, so that some dead letters remain. It then waits
// for the mesh to settle and checks it against the audit.
func (l *load) finish() harness.AuditResult {
	l.t.Helper()
	l.stopOperator()
	harness.Receive(l.t, "the operator to stop", l.operatorDone)
	l.progress(100)
	l.stop()
	l.running.Wait()
	v := l.audit.Check(l.t, l.mesh, l.executions())
	l.mesh.Balanced()
	l.t.Logf("%+v", v)
	return v
}

// progress waits until n more deliveries have been handled.
func (l *load) progress(n int64) {
	l.t.Helper()
	target := l.handled.Load() + n
	harness.Await(l.t, fmt.Sprintf("%d more deliveries handled", n), func() bool { return l.handled.Load() >= target })
}

// fault calls inject, which must cause one fault and repair it, and waits until messages
// flow again.
func (l *load) fault(inject func()) {
	l.t.Helper()
	l.audit.Fault(func() {
		inject()
		l.progress(200)
	})
	l.progress(100)
}

// executionOf returns the execution of a queue. The queues are spread over as many shards as possible.
func (l *load) executionOf(queue int) string {
	const stride = 5 // reaches low and high router shards, and all retry and DLQ shards
	return harness.ExecutionInShard(l.execution+"-load", stride*queue)
}

// executions returns a pattern that matches the load's executions.
func (l *load) executions() string { return l.execution + "-load-*" }

func route(i int) string { return "step." + strconv.Itoa(i) }

// publish publishes jobs sequentially. Most are retried with a dedup id until confirmed. Every
// eighth is sent only once, so after an error it may or may not be stored.
func (l *load) publish(ctx context.Context) {
	for ctx.Err() == nil {
		job := int(l.jobs.Add(1))
		to := client.Queue(l.executionOf(job%queues), route(job%queues))
		data := []byte(strconv.Itoa(job))
		sent := time.Now()
		if job%8 == 0 {
			l.attempt(ctx, sent, to, data)
			continue
		}
		for !l.attempt(ctx, sent, to, data, client.DedupID(strconv.Itoa(job))) && ctx.Err() == nil {
			pause(ctx, retryInterval)
		}
	}
}

func (l *load) attempt(ctx context.Context, sent time.Time, to client.Destination, data []byte, opts ...client.PublishOption) (confirmed bool) {
	receipt, err := l.client.Publish(ctx, to, data, opts...)
	if err == nil {
		l.audit.Published(receipt.MessageID, sent)
		return true
	}
	switch code := protocol.CodeOf(err); {
	case errors.Is(err, context.Canceled), code == protocol.CodeUnavailable, code == protocol.CodeTimeout:
	default:
		l.t.Errorf("publish failed: %v", err)
	}
	return false
}

var errScripted = errors.New("scripted failure")

func (l *load) handle(ctx context.Context, d *client.Delivery) error {
	job, err := jobOf(d)
	if err != nil || d.Execution != l.executionOf(job%queues) {
		l.t.Errorf("%q was misrouted to %s of %s (%v)", d.Data, d.Route, d.Execution, err)
	}
	if l.duration != nil {
		pause(ctx, l.duration(job))
	}
	outcome := l.decide(job, d.Generation, d.Attempt)
	l.audit.RecordOutcome(d, outcome)
	l.handled.Add(1)
	return asError(outcome)
}

func jobOf(d *client.Delivery) (int, error) {
	job, err := strconv.Atoi(string(d.Data))
	if err == nil && d.Route != route(job%queues) {
		err = errors.New("it belongs to another route")
	}
	return job, err
}

func asError(o protocol.Outcome) error {
	switch o {
	case protocol.Failed:
		return errScripted
	case protocol.Rejected:
		return client.Reject(harness.ErrReject)
	default:
		return nil
	}
}

// runOperator cycles through the queues and redrives all dead letters, redrives one or discards one.
func (l *load) runOperator(ctx context.Context) {
	for turn := 0; ctx.Err() == nil; turn++ {
		pause(ctx, 2*retryInterval)
		queue := scope.ScopedName(l.executionOf(turn%queues), route(turn%queues))
		letters, err := l.mesh.OldestDeadLetters(queue, 20)
		if err != nil || len(letters) == 0 {
			continue
		}
		switch turn % 3 { // queues is not a multiple of 3, so each queue gets each operation
		case 0:
			l.redrive(wire.DLQOpRequest{Queue: queue})
		case 1:
			l.redrive(wire.DLQOpRequest{MessageID: letters[len(letters)/2].MessageID})
		case 2:
			l.discard(letters[0].MessageID)
		}
	}
}

func (l *load) redrive(what wire.DLQOpRequest) {
	if n, err := l.mesh.TryRedrive(what); err == nil { // the audit infers unconfirmed redrives from the deliveries
		l.redriven.Add(n)
	}
}

func (l *load) discard(id string) {
	l.audit.Discarding(id)
	if n, err := l.mesh.TryDiscard(wire.DLQOpRequest{MessageID: id}); err == nil && n == 1 {
		l.audit.Discarded(id)
		l.discarded.Add(1)
	}
}

func pause(ctx context.Context, d time.Duration) {
	if d <= 0 {
		return
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
