package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	soakWorkers   = 3
	churnInterval = 2 * time.Second
	// maxSoakExecutions limits the running executions, so that a busy machine does not build up a backlog.
	maxSoakExecutions = 100
	// soakTimeout keeps a lost message from hanging the run. No execution is expected to take this long.
	soakTimeout = 3 * time.Minute
	// bulkyPayload makes the logs of delayed messages and dead letters reach their compaction thresholds within minutes.
	bulkyPayload = 160 << 10
	// failedRetention replaces the defaults for which a failed execution stays resumable (seven days) and then keeps its
	// input (24 hours). The soak would never reach those limits.
	failedRetention = 10 * time.Second
)

// Routes of the soak's pipelines.
const (
	routeSplit  = "split"  // emits two ordered messages to routeMap
	routeMap    = "map"    // emits to routeStore
	routeFlaky  = "flaky"  // emits to routeStore, but fails its first attempt
	routeReject = "reject" // dead-letters its message
	routeStore  = "store"
	routeIdle   = "idle" // has no worker
)

// soakShape is a kind of execution and its expected result.
type soakShape struct {
	route        string // receives the only input message
	size         int
	publish      []client.PublishOption
	hasFanIn     bool // the close adds a final stage
	state        protocol.ExecutionState
	acknowledged int64
}

// soakShapes is the mix of executions, which run in turn.
var soakShapes = []soakShape{
	{route: routeSplit, size: pipelinePayload, state: protocol.ExecutionSucceeded, acknowledged: 5},
	{route: routeMap, size: 128, state: protocol.ExecutionSucceeded, acknowledged: 2},
	{route: routeFlaky, size: 128, state: protocol.ExecutionSucceeded, acknowledged: 2},
	{route: routeReject, size: bulkyPayload, state: protocol.ExecutionFailed},
	{route: routeSplit, size: 128, hasFanIn: true, state: protocol.ExecutionSucceeded, acknowledged: 6},
	{route: routeFlaky, size: bulkyPayload, publish: []client.PublishOption{client.Delay(2 * time.Second)}, state: protocol.ExecutionSucceeded, acknowledged: 2},
	{route: routeMap, size: 128, publish: []client.PublishOption{client.DedupID("input")}, state: protocol.ExecutionSucceeded, acknowledged: 2},
	{route: routeIdle, size: 128, state: protocol.ExecutionCancelled},
}

// soakLoad runs mixed executions on workers that are constantly replaced.
type soakLoad struct {
	mesh          *meshBroker
	verified      atomic.Int64 // executions
	hasFirstEnded atomic.Bool
	// pause is read-locked by each running execution. Locking it waits for those and holds back new ones.
	pause sync.RWMutex
}

// soakID returns the id of an execution. It is long, so that the summaries reach their limit sooner.
func soakID(n int) string { return fmt.Sprintf("soak-%059d", n) }

// run starts up to rate executions per second until end. It verifies each, and that the mesh is empty afterwards.
func (l *soakLoad) run(ctx context.Context, rate int, end time.Time) error {
	var isOver atomic.Bool
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return l.churn(ctx, &isOver) })
	group.Go(func() error {
		defer isOver.Store(true)
		executions, running := errgroup.WithContext(ctx)
		executions.SetLimit(maxSoakExecutions)
		started := 0
		err := poll(running, time.Second/time.Duration(rate), func() (bool, error) {
			n := started
			started++
			executions.Go(func() error { return l.verify(running, n) })
			return time.Now().After(end), nil
		})
		if err := cmp.Or(executions.Wait(), err); err != nil {
			return err
		}
		draining, cancel := context.WithTimeout(ctx, soakTimeout)
		defer cancel()
		return awaitRemaining(draining, l.mesh, 0, 0)
	})
	return group.Wait()
}

// verify runs the execution with the given number and checks its result.
func (l *soakLoad) verify(ctx context.Context, n int) error {
	l.pause.RLock()
	defer l.pause.RUnlock()
	ctx, cancel := context.WithTimeout(ctx, soakTimeout)
	defer cancel()
	shape := &soakShapes[n%len(soakShapes)]
	status, err := shape.execute(ctx, l.mesh.producer, soakID(n))
	if err != nil {
		return fmt.Errorf("execution %d (%s): %w", n, shape.route, err)
	}
	if status.State != shape.state || status.Acknowledged != shape.acknowledged {
		return fmt.Errorf("execution %d: got %+v, want it %s with %d acknowledged messages", n, status, shape.state, shape.acknowledged)
	}
	l.verified.Add(1)
	if n == 0 {
		l.hasFirstEnded.Store(true)
	}
	return nil
}

// hasExpiredSummary reports whether the summary of the first execution is known to have expired.
func (l *soakLoad) hasExpiredSummary(ctx context.Context) bool {
	if !l.hasFirstEnded.Load() {
		return false
	}
	_, err := l.mesh.producer.ExecutionStatus(ctx, soakID(0))
	return protocol.CodeOf(err) == protocol.CodeNotFound
}

func (s *soakShape) execute(ctx context.Context, c *client.Client, id string) (status client.ExecutionStatus, err error) {
	queue, data := client.Queue(id, s.route), make([]byte, s.size)
	if s.state == protocol.ExecutionFailed {
		input := []client.Message{{To: queue, Data: data}}
		_, err = c.StartExecution(ctx, id, client.Start{Input: input, Resumable: failedRetention, Retention: failedRetention})
	} else {
		err = s.publishAndEnd(ctx, c, id, queue, data)
	}
	if err != nil {
		return status, err
	}
	return c.WaitExecution(ctx, id)
}

func (s *soakShape) publishAndEnd(ctx context.Context, c *client.Client, id string, queue client.Destination, data []byte) (err error) {
	if _, err := c.Publish(ctx, queue, data, s.publish...); err != nil {
		return err
	}
	switch {
	case s.state == protocol.ExecutionCancelled:
		_, err = c.CancelExecution(ctx, id)
	case s.hasFanIn:
		_, err = c.CloseExecutionWith(ctx, id, client.Ending{Final: &client.Message{To: client.Queue(id, routeStore)}})
	default:
		_, err = c.CloseExecution(ctx, id)
	}
	return err
}

// churn replaces the oldest worker at every churnInterval until isOver. Every fourth one loses its connection
// instead of shutting down.
func (l *soakLoad) churn(ctx context.Context, isOver *atomic.Bool) error {
	var workers [soakWorkers]*soakWorker
	defer func() {
		for _, w := range workers {
			w.stop(ctx, false)
		}
	}()
	n := 0
	return poll(ctx, churnInterval, func() (bool, error) {
		n++
		workers[n%soakWorkers].stop(ctx, n%4 == 0)
		workers[n%soakWorkers] = &soakWorker{}
		return isOver.Load(), workers[n%soakWorkers].start(ctx, l.mesh.url, fmt.Sprint("soak/worker-", n))
	})
}

// soakWorker is a client that serves every route of the soak, over a connection that can be cut.
type soakWorker struct {
	client *client.Client
	dial   func(network, address string) (net.Conn, error)
	cut    context.CancelFunc
}

// Dial implements nats.CustomDialer.
func (w *soakWorker) Dial(network, address string) (net.Conn, error) { return w.dial(network, address) }

func (w *soakWorker) start(ctx context.Context, url, name string) (err error) {
	ctx, w.cut = context.WithCancel(ctx)
	w.dial = func(network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		if err == nil {
			context.AfterFunc(ctx, func() { _ = conn.Close() })
		}
		return conn, err
	}
	w.client, err = client.Connect(ctx, url, client.Name(name), client.Logger(slog.New(slog.DiscardHandler)), client.NATS(nats.SetCustomDialer(w)))
	if err != nil {
		return err
	}
	for _, route := range []string{routeSplit, routeMap, routeFlaky, routeReject, routeStore} {
		opts := []client.WorkOption{client.Concurrency(pipelineHandlers), client.Backoff(200 * time.Millisecond), client.MaxRetries(10)}
		if route == routeMap {
			opts = append(opts, client.FIFO())
		}
		if _, err := w.client.WorkAll(ctx, route, handleSoak, opts...); err != nil {
			return err
		}
	}
	return nil
}

// stop ends the worker, which may be nil. The mesh must redeliver any message that it leaves unfinished.
func (w *soakWorker) stop(ctx context.Context, crash bool) {
	if w == nil {
		return
	}
	defer w.cut()
	ctx, cancel := context.WithTimeout(ctx, churnInterval)
	defer cancel()
	if crash {
		w.cut()
		<-ctx.Done()
	}
	if w.client != nil {
		_ = w.client.Close(ctx)
	}
}

func handleSoak(_ context.Context, d *client.Delivery) error {
	switch d.Route {
	case routeSplit:
		return errors.Join(d.Emit(routeMap, d.Data), d.Emit(routeMap, d.Data))
	case routeMap:
		return d.Emit(routeStore, d.Data)
	case routeFlaky:
		if err := d.Emit(routeStore, nil); err != nil || d.Attempt > 1 {
			return err
		}
		return errFailed
	case routeReject:
		return errDead
	default:
		return nil
	}
}
