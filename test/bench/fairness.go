package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	tenantWaitRow = "longest wait of another tenant"
	tenantRateRow = "throughput meanwhile"
	groupedRow    = "drained with groups"
	ungroupedRow  = "drained without groups"

	// tenantProbes is the number of jobs of the second tenant whose wait is measured.
	tenantProbes = 20
	// tenantWorkers is the concurrency of the worker while they wait.
	tenantWorkers = 10
	// otherTenantShare is the number of jobs in a drained backlog per job of the second tenant.
	otherTenantShare = 100
)

var fairnessRows = []row{{tenantWaitRow, "jobs"}, {tenantRateRow, "%"}, {groupedRow, "/s"}, {ungroupedRow, "/s"}}

// fairness measures how long a tenant waits behind the backlog of another, in job durations. It also measures how
// fast empty handlers drain such a backlog, with and without groups.
func fairness(ctx context.Context, m *measurement, mesh *meshBroker) ([]float64, error) {
	values := make([]float64, len(fairnessRows))
	worker, err := client.Connect(ctx, mesh.url, client.Name("bench/worker"))
	if err != nil {
		return nil, err
	}
	mesh.workers = append(mesh.workers, worker)
	// The first queue also warms the mesh up.
	if values[0], values[1], err = (&tenantQueue{mesh: mesh, worker: worker, name: "waiting", field: "tenant"}).wait(ctx, &m.settings); err != nil {
		return nil, err
	}
	order := []int{0, 1, 1, 0, 1, 0, 0, 1} // a drain takes a second, and inherits the cleanup of the previous one
	for i, kind := range order {
		rate, err := (&tenantQueue{mesh: mesh, worker: worker, name: fmt.Sprint("drained", i), field: []string{"tenant", ""}[kind]}).drain(ctx, m)
		if err != nil {
			return nil, err
		}
		values[2+kind] += rate * 2 / float64(len(order))
	}
	return values, nil
}

// tenantQueue is a named queue whose jobs call the function of the same name.
type tenantQueue struct {
	mesh        *meshBroker
	worker      *client.Client
	name, field string // field is the group field, or empty
	handled     atomic.Int64
}

func tenantJob(tenant string) []byte {
	return fmt.Appendf(nil, `{"tenant":%q,"data":%q}`, tenant, strings.Repeat("x", 100))
}

// fill defines the queue and stores n jobs, of which the last others belong to a second tenant.
func (q *tenantQueue) fill(ctx context.Context, n, others int) error {
	options := protocol.QueueOptions{Type: protocol.TypeConcurrent, GroupField: q.field, QueueConcurrency: protocol.MaxConcurrency}
	if _, err := q.mesh.producer.Define(ctx, q.name, client.Options(options)); err != nil {
		return err
	}
	q.mesh.destinations = []client.Destination{client.Job(q.name, protocol.DefaultNamespace, q.name)}
	for _, job := range slices.Concat(slices.Repeat([][]byte{tenantJob("busy")}, n-others), slices.Repeat([][]byte{tenantJob("idle")}, others)) {
		if err := q.mesh.publish(ctx, 0, job); err != nil {
			return err
		}
	}
	return q.mesh.flush(ctx)
}

func (q *tenantQueue) work(ctx context.Context, concurrency int, handle func(group string)) error {
	_, err := q.worker.Handle(ctx, protocol.DefaultNamespace, q.name, func(ctx context.Context, _ []byte) ([]byte, error) {
		handle(client.JobFromContext(ctx).Group)
		q.handled.Add(1)
		return nil, nil
	}, client.Concurrency(concurrency))
	return err
}

func (q *tenantQueue) awaitHandled(ctx context.Context, n int) error {
	return poll(ctx, pollInterval, func() (bool, error) { return q.handled.Load() >= int64(n), nil })
}

// wait returns the longest time from the publish of a second tenant's job to its start, in job durations. It also
// returns the throughput meanwhile, as a percentage of that of handlers that never wait for a job.
func (q *tenantQueue) wait(ctx context.Context, s *settings) (longest, throughput float64, err error) {
	if err := q.fill(ctx, s.TenantBacklog, 0); err != nil {
		return 0, 0, err
	}
	measuring, stop := context.WithCancel(ctx)
	defer stop()
	started := make(chan time.Time, tenantProbes)
	err = q.work(ctx, tenantWorkers, func(group string) {
		if group == "idle" {
			started <- time.Now()
		}
		_ = sleep(measuring, s.ShortestJob) // the rest of the backlog is drained at once
	})
	if err != nil {
		return 0, 0, err
	}
	began := time.Now()
	for range tenantProbes {
		if err := sleep(ctx, s.ShortestJob*4/3); err != nil {
			return 0, 0, err
		}
		published := time.Now()
		if _, err := q.mesh.producer.Enqueue(ctx, q.name, q.name, tenantJob("idle")); err != nil {
			return 0, 0, err
		}
		select {
		case at := <-started:
			longest = max(longest, float64(at.Sub(published))/float64(s.ShortestJob))
		case <-ctx.Done():
			return 0, 0, context.Cause(ctx)
		}
	}
	throughput = 100 * float64(q.handled.Load()) * float64(s.ShortestJob) / float64(tenantWorkers*time.Since(began))
	stop()
	return longest, throughput, q.awaitHandled(ctx, s.TenantBacklog+tenantProbes)
}

// drain returns the jobs per second at which a stored backlog is handled.
func (q *tenantQueue) drain(ctx context.Context, m *measurement) (float64, error) {
	n := m.settings.TenantBacklog
	if err := q.fill(ctx, n, n/otherTenantShare); err != nil {
		return 0, err
	}
	took, err := m.timed(ctx, func() (int, error) {
		if err := q.work(ctx, window, func(string) {}); err != nil {
			return 0, err
		}
		return n, q.awaitHandled(ctx, n)
	})
	return float64(n) / took.Seconds(), err
}
