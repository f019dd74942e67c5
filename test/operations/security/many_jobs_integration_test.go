//go:build integration

package security_test

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

const manyJobs = 500

// largeApplication is one process of an application in which each of manyJobs jobs has its own queue.
type largeApplication struct {
	*app.App

	jobs []*app.Job[struct{}]
}

// newLargeApplication declares the jobs with the numbers from first on.
func newLargeApplication(t *testing.T, m *secured.Mesh, auth *natsauth.Options, first int, opts ...client.QueueOption) largeApplication {
	t.Helper()
	a := largeApplication{App: app.New("customer-portal")}
	a.Address, a.Auth = m.NATS(), auth
	t.Cleanup(func() { check(t, a.Close(context.Background())) })
	for i := range manyJobs {
		a.jobs = append(a.jobs, app.NewJob[struct{}](a.App, "send_monthly_invoice_"+strconv.Itoa(first+i), opts...))
	}
	return a
}

// work starts a worker with the default concurrency, and returns once it is ready.
func (a largeApplication) work(t *testing.T, handler func()) {
	t.Helper()
	for _, job := range a.jobs {
		job.Work(func(context.Context, struct{}) error {
			handler()
			return nil
		})
	}
	ctx, stop := context.WithCancel(context.Background())
	ready, stopped, start := make(chan struct{}), make(chan error, 1), time.Now()
	go func() { stopped <- a.Run(ctx, app.WithoutSignals(), app.OnReady(func() { close(ready) })) }()
	select {
	case <-ready:
		t.Logf("a worker was ready after %v", time.Since(start))
	case err := <-stopped:
		stop()
		t.Fatalf("the worker stopped with %v, want it to become ready", err)
	}
	t.Cleanup(func() {
		stop()
		check(t, <-stopped)
	})
}

func (a largeApplication) enqueueEach(t *testing.T) {
	t.Helper()
	start := time.Now()
	for _, job := range a.jobs {
		_, err := job.Enqueue(t.Context(), struct{}{})
		check(t, err)
	}
	t.Logf("one enqueue per job took %v", time.Since(start))
}

func TestApplication_500JobsFitTheDefaultLimitsAndShareOneConcurrency(t *testing.T) {
	m, own := secured.Start(t), wire.Restrictions{Applications: []string{"customer-portal"}}
	producer, worker := m.AddUser(t, "web", wire.RoleProducer, own), m.AddUser(t, "jobs", wire.RoleWorker, own)
	var started atomic.Int64
	release := make(chan struct{})
	handler := func() {
		started.Add(1)
		select {
		case <-release:
		case <-t.Context().Done():
		}
	}
	wantStarted := func(n int64) {
		t.Helper()
		meshtest.Eventually(t, strconv.FormatInt(n, 10)+" handlers", func() bool { return started.Load() == n })
	}
	newLargeApplication(t, m, &producer.Auth, 0).enqueueEach(t) // creates the queues
	for workers := range int64(3) {
		newLargeApplication(t, m, &worker.Auth, 0).work(t, handler)
		wantStarted(10 * (workers + 1))
	}
	// The next version renames half of the jobs, and changes the options of the others.
	options := []client.QueueOption{client.MaxRetries(5), client.Timeout(time.Minute), client.RateLimit("100/1s")}
	newLargeApplication(t, m, &worker.Auth, manyJobs/2, options...).work(t, handler)
	wantStarted(40)
	close(release)
	wantStarted(manyJobs)
	newLargeApplication(t, m, &producer.Auth, manyJobs/2, options...).enqueueEach(t)
	wantStarted(2 * manyJobs)
}

func TestApplication_MoreWorkersRunMoreJobsOfOneQueue(t *testing.T) {
	m := secured.Start(t)
	var started atomic.Int64
	job := newLargeApplication(t, m, &m.Admin.Auth, 0).jobs[0]
	for range 50 {
		_, err := job.Enqueue(t.Context(), struct{}{})
		check(t, err)
	}
	for workers := range int64(4) {
		newLargeApplication(t, m, &m.Admin.Auth, 0).work(t, func() {
			started.Add(1)
			<-t.Context().Done()
		})
		meshtest.Eventually(t, "ten handlers per worker", func() bool { return started.Load() == 10*(workers+1) })
	}
}
