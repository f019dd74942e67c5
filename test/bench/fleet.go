package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	// fleetConcurrency is the number of workers that start or stop at once.
	fleetConcurrency = 16
	// workersPerJob is the number of workers per running job in the reconnect scenario.
	workersPerJob = 2
)

var (
	idleWorkerRows = []row{{"CPU of the nodes", "ms/s"}, {"CPU without workers", "ms/s"}}
	reconnectRows  = []row{{"until all are ready", "s"}, {"CPU of the nodes", "s"}}
)

// fleet is a set of workers with one connection each. Their handlers run until the fleet is closed.
type fleet struct {
	starts   atomic.Int64
	finished chan struct{}

	mu      sync.Mutex
	clients []*client.Client
	sockets []net.Conn
}

// onFleet adapts a scenario that uses a fleet, which is initially empty.
func onFleet(run func(context.Context, *measurement, *fleet) ([]float64, error)) func(context.Context, *measurement) ([]float64, error) {
	return func(ctx context.Context, m *measurement) ([]float64, error) {
		f := &fleet{finished: make(chan struct{})}
		values, err := run(ctx, m, f)
		return values, errors.Join(err, f.close(ctx))
	}
}

// start starts n workers. It spreads a large fleet over a keepalive interval, because simultaneous heartbeats cost
// the nodes less than those of independent workers.
func (f *fleet) start(ctx context.Context, url string, n int) error {
	pace := time.NewTicker(clientwire.KeepaliveInterval / 1000)
	defer pace.Stop()
	var workers errgroup.Group
	workers.SetLimit(fleetConcurrency)
	for i := range n {
		<-pace.C
		workers.Go(func() error { return f.add(ctx, url, i) })
	}
	return workers.Wait()
}

func (f *fleet) add(ctx context.Context, url string, i int) error {
	c, err := client.Connect(ctx, url, client.Name(fmt.Sprint("bench/worker-", i)),
		client.Logger(slog.New(slog.DiscardHandler)), client.NATS(nats.SetCustomDialer(f)))
	if err != nil {
		return err
	}
	f.mu.Lock()
	f.clients = append(f.clients, c)
	f.mu.Unlock()
	queue := i % spreadExecutions
	_, err = c.Work(ctx, executionOf(queue), route(queue), f.handle, client.Concurrency(1))
	return err
}

func (f *fleet) handle(ctx context.Context, _ *client.Delivery) error {
	f.starts.Add(1)
	select {
	case <-f.finished:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Dial implements nats.CustomDialer.
func (f *fleet) Dial(network, address string) (net.Conn, error) {
	socket, err := net.Dial(network, address)
	if err == nil {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.sockets = append(f.sockets, socket)
	}
	return socket, err
}

// disconnect closes all connections.
func (f *fleet) disconnect() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, socket := range f.sockets {
		_ = socket.Close()
	}
	f.sockets = nil
}

// isReady reports whether every worker has connected and registered since the last disconnect.
func (f *fleet) isReady() (bool, error) {
	f.mu.Lock()
	dialed := len(f.sockets)
	f.mu.Unlock()
	return dialed >= len(f.clients) && !slices.ContainsFunc(f.clients, func(c *client.Client) bool { return c.CheckReady() != nil }), nil
}

func (f *fleet) close(ctx context.Context) error {
	close(f.finished)
	var workers errgroup.Group
	workers.SetLimit(fleetConcurrency)
	for _, c := range f.clients {
		workers.Go(func() error { return c.Close(ctx) })
	}
	return workers.Wait()
}

// idleWorkers measures the CPU time of all nodes without workers, and then with workers that receive no messages.
func idleWorkers(ctx context.Context, m *measurement, f *fleet) ([]float64, error) {
	without, err := idleCPU(ctx, m, m.settings.FleetPeriod/3)
	if err != nil {
		return nil, err
	}
	if err := f.start(ctx, m.server.url, m.settings.Workers); err != nil {
		return nil, err
	}
	with, err := idleCPU(ctx, m, m.settings.FleetPeriod)
	return []float64{with, without}, err
}

// idleCPU lets the server settle, and returns its CPU milliseconds per second during the period.
func idleCPU(ctx context.Context, m *measurement, period time.Duration) (float64, error) {
	if err := sleep(ctx, period/6); err != nil {
		return 0, err
	}
	took, err := m.timed(ctx, func() (int, error) { return 0, sleep(ctx, period) })
	return 1000 * m.cost.Server.CPU.Seconds() / took.Seconds(), err
}

// reconnectWorkers closes the connections of all workers at once. It fails if a running job starts again.
func reconnectWorkers(ctx context.Context, m *measurement, f *fleet) ([]float64, error) {
	if err := f.start(ctx, m.server.url, m.settings.Workers); err != nil {
		return nil, err
	}
	running := m.settings.Workers / workersPerJob
	for i := range running {
		queue := i % spreadExecutions
		if _, err := f.clients[0].Publish(ctx, client.Queue(executionOf(queue), route(queue)), []byte("{}")); err != nil {
			return nil, err
		}
	}
	if err := poll(ctx, clusterPollInterval, func() (bool, error) { return f.starts.Load() >= int64(running), nil }); err != nil {
		return nil, fmt.Errorf("waiting for %d jobs to start: %w", running, err)
	}
	if err := sleep(ctx, m.settings.FleetPeriod/3); err != nil { // routers are more patient just after their start
		return nil, err
	}
	took, err := m.timed(ctx, func() (int, error) {
		f.disconnect()
		return 0, poll(ctx, clusterPollInterval, f.isReady)
	})
	err = errors.Join(err, sleep(ctx, m.settings.FleetPeriod/3))
	if repeats := f.starts.Load() - int64(running); repeats > 0 {
		err = errors.Join(err, fmt.Errorf("got %d repeats of %d running jobs, want none", repeats, running))
	}
	return []float64{took.Seconds(), m.cost.Server.CPU.Seconds()}, err
}
