//go:build sim

package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/test/sim/model"
)

// worker is a process that serves all queues of a workload.
type worker struct {
	l         *workload
	host      *host
	terminate context.CancelFunc // begins a graceful shutdown
	alive     context.Context    // ends when the process is killed
	abort     context.CancelFunc
	retired   bool
	client    *client.Client // set before its first subscription
	refused   sync.Map       // see refuses
}

// deploy starts a worker. The worker is pending until it has subscribed to all queues.
func (l *workload) deploy() *worker {
	running, terminate := context.WithCancel(l.Context())
	k := &worker{l: l, host: l.newHost(fmt.Sprint("worker-", len(l.workers))), terminate: terminate}
	if l.tasks != nil {
		k.host = l.newDistantHost(k.host.name)
	}
	k.alive, k.abort = context.WithCancel(l.Context())
	l.workers = append(l.workers, k)
	l.pending.Add(1)
	var process sync.WaitGroup
	l.Cleanup(process.Wait)
	process.Go(func() {
		c := k.start(running)
		l.pending.Done()
		<-running.Done()
		if c != nil {
			start := time.Now()
			c.Close(context.Background())
			l.record(model.WorkerStop, k.host.name, start, 0)
			l.trace.addf("%s exited", k.host.name)
		}
	})
	return k
}

// start connects and subscribes, and repeats each step until it succeeds or ctx ends.
func (k *worker) start(ctx context.Context) (c *client.Client) {
	step := func(f func() (any, error)) {
		err := poll(func() (err error) {
			if ctx.Err() == nil {
				_, err = f()
			}
			return err
		})
		if err != nil {
			k.l.Errorf("%s did not start: %v", k.host.name, err)
			k.terminate()
		}
	}
	step(func() (_ any, err error) {
		c, err = k.l.dial(k.host, client.DrainTimeout(100*time.Millisecond))
		return c, err
	})
	k.client = c
	concurrency := protocol.DefaultConcurrency
	var common []client.WorkOption
	if k.l.tasks != nil {
		concurrency, common = distantConcurrency, []client.WorkOption{client.Concurrency(distantConcurrency)}
	}
	if k.l.tasks != nil {
		k.serveTasks(ctx, step)
	}
	options := func(more ...client.WorkOption) []client.WorkOption {
		more = append(more, common...)
		return append(more, client.MaxRetries(maxAttempts), client.Backoff(backoff), client.Timeout(handlerTimeout))
	}
	handleRoute := func(ctx context.Context, d *client.Delivery) error {
		return k.handle(ctx, scope.ScopedName(d.Execution, d.Route), d)
	}
	step(func() (any, error) { return c.Work(ctx, mainExecution, "fifo", handleRoute, options(client.FIFO())...) })
	step(func() (any, error) {
		return c.Work(ctx, mainExecution, "standard", k.l.limited(concurrency, handleRoute), options(keepResults)...)
	})
	step(func() (any, error) { return c.Work(ctx, mainExecution, "scratch", handleRoute, options()...) })
	step(func() (any, error) {
		return c.WorkAll(ctx, stages[0], k.l.limited(concurrency, handleRoute), options(keepResults)...)
	})
	step(func() (any, error) { return c.WorkAll(ctx, stages[1], handleRoute, options()...) })
	step(func() (any, error) {
		return c.Work(ctx, mainExecution, "tenants", handleRoute, options(client.Concurrent(), client.GroupField("tenant"), client.GroupConcurrency(tenantLimit))...)
	})
	step(func() (any, error) { return c.WorkAll(ctx, fifoStage, handleRoute, options(client.FIFO())...) })
	serveSteps := func(route string, more ...client.WorkOption) {
		more = append(more, client.MaxFailed(k.l.budgets[route]))
		step(func() (any, error) { return c.WorkAll(ctx, route, k.handleStep, options(more...)...) })
	}
	serveSteps(mapRoute)
	serveSteps(reduceRoute)
	serveSteps(orderedRoute, client.FIFO(), client.OnDeadLetter(protocol.DeadLetterBlock))
	step(func() (any, error) { return c.Handle(ctx, protocol.DefaultNamespace, endQueue, k.handleEndJob) })
	for _, group := range consumerGroups {
		handle := func(ctx context.Context, d *client.Delivery) error { return k.handle(ctx, groupQueue(group), d) }
		step(func() (any, error) {
			return c.Observe(ctx, topic, handle, options(client.ConsumerGroup(group), client.RetainForever())...)
		})
	}
	handleJob := func(ctx context.Context, _ []byte) ([]byte, error) {
		return nil, k.handle(ctx, scope.JobsQueue(jobQueue), client.JobFromContext(ctx))
	}
	step(func() (any, error) { return c.Handle(ctx, protocol.DefaultNamespace, jobQueue, handleJob) })
	k.l.trace.addf("%s started", k.host.name)
	return c
}

// serveTasks passes the subscription of each route of tasks to step.
func (k *worker) serveTasks(ctx context.Context, step func(func() (any, error))) {
	serve := func(route string, option client.WorkOption) {
		h := k.l.limited(distantConcurrency, k.l.tasks.handle)
		step(func() (any, error) {
			return k.client.WorkAll(ctx, route, h, option, client.Concurrency(distantConcurrency), client.Timeout(handlerTimeout))
		})
	}
	serve(ratedRoute, client.RateLimit(routeRate))
	for _, route := range pressuredRoutes {
		serve(route, client.Backpressure(true))
	}
}

// handle follows the message's script and records the run.
func (k *worker) handle(ctx context.Context, queue string, d *client.Delivery) error {
	if err := k.alive.Err(); err != nil {
		return err
	}
	var s script
	json.Unmarshal(d.Data, &s) // prepare has encoded it
	if !s.Portable && k.refuses(d) {
		return errUnknownField
	}
	run := &model.Run{Interval: model.Since(time.Now()), Worker: k.host.name, MessageID: d.ID, Generation: d.Generation, Attempt: d.Attempt}
	var message *model.Message
	k.l.update(queue, d.Data, func(m *model.Message) { message, m.Runs = m, append(m.Runs, run) })
	if message == nil {
		return nil // update has failed the test
	}
	if s.Publishes {
		k.l.publishFrom(ctx, k.client, message, route(d.Execution, stages[1]), script{Failures: 1})
	}
	d.SetResult(d.Data)
	outcome, err := s.outcome(d)
	select {
	case <-time.After(s.Duration):
	case <-ctx.Done():
		outcome, err = protocol.Cancelled, ctx.Err()
	case <-k.alive.Done():
		outcome, err = protocol.Cancelled, k.alive.Err()
	}
	if refusal := k.emit(d, message, s, outcome); refusal != nil {
		if outcome, err = protocol.Cancelled, ctx.Err(); err == nil {
			k.l.Errorf("emitting from %s: %v", d.Data, refusal)
		}
	}
	k.l.locked(func() { run.End, run.Outcome = time.Now(), outcome })
	return err
}

// refuses reports whether the worker hands d back as incompatible. It does so once for a fifth of the messages. The
// model records no run, so it reports any effect of a refusal on attempts, order or results. A distant worker refuses
// nothing, because a queue with refused messages gets no prefetch.
func (k *worker) refuses(d *client.Delivery) bool {
	if k.host.delay > 0 || crc32.ChecksumIEEE(append([]byte(k.host.name), d.Data...))%5 != 0 {
		return false
	}
	_, isRepeated := k.refused.LoadOrStore(d.ID, true)
	return !isRepeated
}

// emit emits the follow-ups of a run to the next stage. All runs with the same outcome emit the same payloads.
func (k *worker) emit(d *client.Delivery, parent *model.Message, s script, outcome protocol.Outcome) error {
	next, source := fifoStage, model.Dropped
	if d.Route == stages[0] {
		next = stages[1]
	}
	if outcome == protocol.Acknowledged {
		source = model.FollowUp
	}
	to := route(d.Execution, next)
	r := rand.New(rand.NewPCG(uint64(crc32.ChecksumIEEE(d.Data)), 0))
	for i := range s.Emits {
		child := randomStageScript(r, to, s.Healthy)
		child.Serial, child.Path = s.Serial, fmt.Sprintf("%s/%s-%d", s.Path, outcome, i)
		child.Duration = min(child.Duration, 2*time.Second)
		if next == fifoStage {
			child.Group = fmt.Sprintf("%d%s/%s", s.Serial, s.Path, outcome)
			child.Emits, child.Publishes, child.Delay = 0, false, 0
		}
		m, opts := prepare(to, child)
		if err := d.Emit(next, []byte(m.Payload), opts...); err != nil {
			return err
		}
		m.Source, m.Parent, m.Publish = source, parent, model.Interval{Start: parent.Publish.Start, End: time.Now()}
		k.l.expect(to, m)
	}
	return nil
}

// stop begins a graceful shutdown, which requeues the deliveries of slow handlers.
func (k *worker) stop() {
	k.l.trace.addf("stop %s", k.host.name)
	k.retired = true
	k.terminate()
}

func (k *worker) kill() {
	k.l.trace.addf("kill %s", k.host.name)
	k.l.record(model.WorkerFault, k.host.name, time.Now(), 0)
	k.retired = true
	k.host.cut(forever)
	k.abort()
	k.terminate()
}

// activeWorkers returns the workers that were neither stopped nor killed.
func (l *workload) activeWorkers() []*worker {
	return slices.DeleteFunc(slices.Clone(l.workers), func(k *worker) bool { return k.retired })
}
