//go:build integration

package chaos_test

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// scriptedHandler applies scriptedOutcome in a worker process.
var scriptedHandler = harness.RegisterHandler("life", func(ctx context.Context, d *client.Delivery) error {
	job, err := jobOf(d)
	if err != nil {
		panic(err)
	}
	pause(ctx, handlerDuration(job))
	return asError(scriptedOutcome(job, d.Generation, d.Attempt))
})

// Workers, and sometimes the mesh, are killed with messages in flight. A finished message runs
// again only if its outcome was lost, and an unfinished one is redelivered with the same attempt
// number.
func TestWorkerKill_ConsumesNoAttempt(t *testing.T) {
	t.Parallel()
	kills := 8
	if harness.Soak(t) > 0 {
		kills = 100
	}
	l := &load{t: t, mesh: harness.Start(t), execution: "workers", decide: scriptedOutcome, externalWorkers: true}
	l.start()
	procs := make([]*harness.Worker, queues)
	for i := range procs {
		procs[i] = l.spawn(route(i))
	}
	for i := range kills {
		l.progress(1 + rand.Int64N(300))
		victim := rand.IntN(queues)
		procs[victim].Kill()
		if i%4 == 3 {
			l.mesh.Kill()
			l.mesh.Restart()
		}
		procs[victim] = l.spawn(route(victim))
	}
	l.progress(500)
	l.awaitOperator()
	if v := l.finish(); v.Dead == 0 || v.Redriven == 0 {
		t.Errorf("load did not exercise dead-lettering and redrive: %+v", v)
	}
}

// spawn starts a worker process and records its events in the audit.
func (l *load) spawn(route string) *harness.Worker {
	l.t.Helper()
	w := harness.StartWorker(l.t, harness.WorkerSpec{
		URL: l.mesh.URL, Execution: l.execution, Route: route, Handler: scriptedHandler,
		Concurrency: workers, MaxRetries: maxRetries, Backoff: backoff,
	})
	var reading sync.WaitGroup
	reading.Go(func() {
		for e := range w.Events {
			l.audit.RecordEvent(e)
			if e.Outcome != "" {
				l.handled.Add(1)
			}
		}
	})
	l.t.Cleanup(func() { w.Kill(); reading.Wait() })
	return w
}
