//go:build sim

package sim

import (
	"context"
	"encoding/json"
	"fmt"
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
}

// deploy starts a worker. The worker is pending until it has subscribed to all queues.
func (l *workload) deploy() *worker {
	running, terminate := context.WithCancel(l.Context())
	k := &worker{l: l, host: l.newHost(fmt.Sprint("worker-", len(l.workers))), terminate: terminate}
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
	options := func(more ...client.WorkOption) []client.WorkOption {
		return append(more, client.MaxRetries(maxAttempts), client.Backoff(backoff), client.Timeout(handlerTimeout))
	}
	handleRoute := func(ctx context.Context, d *client.Delivery) error {
		return k.handle(ctx, scope.ScopedName(d.Execution, d.Route), d)
	}
	step(func() (any, error) { return c.Work(ctx, mainExecution, "fifo", handleRoute, options(client.FIFO())...) })
	for _, name := range []string{"standard", "scratch"} {
		step(func() (any, error) { return c.Work(ctx, mainExecution, name, handleRoute, options()...) })
	}
	for _, name := range stages {
		step(func() (any, error) { return c.WorkAll(ctx, name, handleRoute, options()...) })
	}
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

// handle follows the message's script and records the run.
func (k *worker) handle(ctx context.Context, queue string, d *client.Delivery) error {
	if err := k.alive.Err(); err != nil {
		return err
	}
	run := &model.Run{Interval: model.Since(time.Now()), Worker: k.host.name, MessageID: d.ID, Generation: d.Generation, Attempt: d.Attempt}
	k.l.update(queue, d.Data, func(m *model.Message) { m.Runs = append(m.Runs, run) })
	var s script
	json.Unmarshal(d.Data, &s) // update has reported a corrupt payload
	outcome, err := s.outcome(d)
	select {
	case <-time.After(s.Duration):
	case <-ctx.Done():
		outcome, err = protocol.Cancelled, ctx.Err()
	case <-k.alive.Done():
		outcome, err = protocol.Cancelled, k.alive.Err()
	}
	k.l.locked(func() { run.End, run.Outcome = time.Now(), outcome })
	return err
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
