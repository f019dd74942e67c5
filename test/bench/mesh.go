package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	meshTopic = "bench"
	// spreadExecutions is the number of executions over which numbered queues are spread.
	spreadExecutions = 16
	// maxQueuesPerWorker limits the queues per client, because a real deployment with thousands of
	// queues has several workers.
	maxQueuesPerWorker = 2500
)

// meshBroker is the mesh used through its SDK.
type meshBroker struct {
	url          string // one per node, separated by commas
	logins       logins
	routePrefix  string // separates the queues of several meshBrokers on one mesh
	admin        *nats.Conn
	producer     *client.Client
	publisher    *client.Publisher
	workers      []*client.Client
	destinations []client.Destination  // by queue number; queue 0 accepts publishes without a worker
	failure      atomic.Pointer[error] // first asynchronous error
	isRemote     bool                  // the queues are on a remote broker
	published    atomic.Int64          // messages, including their expected follow-ups
}

// onMesh adapts a scenario that uses the SDK directly.
func onMesh(run func(context.Context, *measurement, *meshBroker) ([]float64, error)) func(context.Context, *measurement) ([]float64, error) {
	return func(ctx context.Context, m *measurement) ([]float64, error) {
		mesh, ok := m.broker.(*meshBroker)
		if !ok {
			return nil, fmt.Errorf("%s is not a mesh", m.system.name)
		}
		return run(ctx, m, mesh)
	}
}

func connectMesh(ctx context.Context, url string) (broker, error) {
	return connectMeshAs(ctx, url, logins{})
}

func connectRemoteMesh(ctx context.Context, url string) (broker, error) {
	b, err := connectMesh(ctx, url)
	if mesh, ok := b.(*meshBroker); ok {
		mesh.isRemote = true
	}
	return b, err
}

func connectMeshAs(ctx context.Context, url string, l logins) (broker, error) {
	b := &meshBroker{url: url, logins: l}
	if err := b.start(ctx); err != nil {
		return nil, errors.Join(err, b.close(ctx))
	}
	return b, nil
}

func (b *meshBroker) start(ctx context.Context) error {
	options, err := b.logins.service.NATS()
	if err != nil {
		return err
	}
	if b.admin, err = nats.Connect(b.url, options...); err != nil {
		return err
	}
	if b.producer, err = client.Connect(ctx, b.url, client.Name("bench/producer"), client.Auth(b.logins.producer)); err != nil {
		return err
	}
	b.setQueues(1)
	return b.setWindow(window)
}

// setQueues makes the queues numbered below n available to publish.
func (b *meshBroker) setQueues(n int) {
	b.destinations = make([]client.Destination, n)
	for queue := range n {
		b.destinations[queue] = client.Queue(executionOf(queue), b.routePrefix+route(queue))
	}
}

// setWindow replaces the publisher. Closing the producer also closes the previous one.
func (b *meshBroker) setWindow(n int) (err error) {
	b.publisher, err = b.producer.NewPublisher(client.MaxPending(n))
	return err
}

func (b *meshBroker) fail(err error) {
	if err != nil {
		b.failure.CompareAndSwap(nil, &err)
	}
}

func (b *meshBroker) work(ctx context.Context, w work) error {
	if w.observers > 0 {
		return b.observe(ctx, w)
	}
	b.setQueues(w.queues)
	for first := 0; first < w.queues; first += maxQueuesPerWorker {
		c, err := client.Connect(ctx, b.url, client.Name("bench/worker"), client.Auth(b.logins.worker))
		if err != nil {
			return err
		}
		b.workers = append(b.workers, c)
		if err := b.workOn(ctx, c, w, first, min(first+maxQueuesPerWorker, w.queues)); err != nil {
			return err
		}
	}
	return nil
}

// workAll starts a worker for a route of all executions, on a client of its own.
func (b *meshBroker) workAll(ctx context.Context, route string, concurrency int, handle client.Handler, opts ...client.WorkOption) error {
	c, err := client.Connect(ctx, b.url, client.Name("bench/worker"), client.Auth(b.logins.worker))
	if err != nil {
		return err
	}
	b.workers = append(b.workers, c)
	_, err = c.WorkAll(ctx, route, handle, append(opts, client.Concurrency(concurrency))...)
	return err
}

// executionOf returns the execution of a queue. Consecutive executions are in consecutive router shards, both
// with a cluster's default number of shards and with spreadExecutions shards.
func executionOf(queue int) string { return spreadIDs()[queue%spreadExecutions] }

var spreadIDs = sync.OnceValue(func() (ids []string) {
	for i := 0; len(ids) < spreadExecutions; i++ {
		id := "bench" + strconv.Itoa(i)
		if shardmap.ExecutionIndex(id, spreadExecutions) == len(ids) && shardmap.ExecutionIndex(id, layout.ClusterShards) == len(ids)%layout.ClusterShards {
			ids = append(ids, id)
		}
	}
	return ids
})

func route(queue int) string { return fmt.Sprintf("q%05d", queue) }

var (
	errFailed = errors.New("retry requested by the scenario")
	errDead   = client.Reject(errors.New("rejected by the scenario"))
)

// handler adapts w to an SDK handler.
func handler(w work) client.Handler {
	return func(_ context.Context, d *client.Delivery) error {
		switch w.handle(d.Data) {
		case failed:
			return errFailed
		case dead:
			return errDead
		default:
			return nil
		}
	}
}

// observe starts all observers (durable subscribers) of the topic on one client.
func (b *meshBroker) observe(ctx context.Context, w work) error {
	b.destinations = []client.Destination{client.Topic(meshTopic)}
	c, err := client.Connect(ctx, b.url, client.Name("bench/observer"), client.Auth(b.logins.worker))
	if err != nil {
		return err
	}
	b.workers = append(b.workers, c)
	for i := range w.observers {
		opts := []client.WorkOption{client.ObserverID(fmt.Sprint("observer-", i)), client.Concurrency(maxInFlight / w.observers)}
		if w.filter != "" {
			opts = append(opts, client.Filter(w.filter))
		}
		if _, err := c.Observe(ctx, meshTopic, handler(w), opts...); err != nil {
			return err
		}
	}
	return nil
}

// workOn concurrently starts a worker on each queue numbered from first up to, but excluding, end.
func (b *meshBroker) workOn(ctx context.Context, c *client.Client, w work, first, end int) error {
	handle := handler(w)
	var registering errgroup.Group
	for queue := first; queue < end; queue++ {
		opts := []client.WorkOption{client.Concurrency(max(16, maxInFlight/w.queues))}
		if w.backoff != nil {
			opts = append(opts, client.Backoff(w.backoff(queue)))
		}
		registering.Go(func() error {
			_, err := c.Work(ctx, executionOf(queue), b.routePrefix+route(queue), handle, opts...)
			return err
		})
	}
	return registering.Wait()
}

func (b *meshBroker) publish(ctx context.Context, queue int, payload []byte) error {
	b.published.Add(1)
	m := client.Message{To: b.destinations[queue], Data: payload}
	return b.publisher.PublishFunc(ctx, m, func(_ *client.Receipt, err error) { b.fail(err) })
}

// publishBlocking sends a message to queue 0 and waits for its confirmation.
func (b *meshBroker) publishBlocking(ctx context.Context, payload []byte) error {
	b.published.Add(1)
	_, err := b.producer.Publish(ctx, b.destinations[0], payload)
	return err
}

func (b *meshBroker) flush(ctx context.Context) error { return b.publisher.Flush(ctx) }

// remaining sums the message counts of the services. A message that is being transferred from one
// service to another is counted by both.
func (b *meshBroker) remaining(ctx context.Context) (unsettled, dead int64, err error) {
	if b.isRemote {
		return b.unacknowledged(ctx)
	}
	stats, err := b.stats(ctx)
	for _, s := range stats {
		if s.Service == "dlq" {
			dead += int64(s.Gauges["messages_dead"])
		}
		for _, gauge := range []string{"messages_ready", "messages_in_flight", "messages_delayed", "messages_in_handover"} {
			unsettled += int64(s.Gauges[gauge])
		}
	}
	return unsettled, dead, err
}

// unacknowledged is like remaining, but subtracts the acknowledgments from the publishes. The gauges of a remote queue
// come from a depth that the router polls every few seconds, so a measurement would include the wait for the next poll.
func (b *meshBroker) unacknowledged(ctx context.Context) (unsettled, dead int64, err error) {
	stats, err := b.stats(ctx)
	unsettled = b.published.Load()
	for _, s := range stats {
		if s.Service == "router" {
			unsettled -= int64(s.Counters[wire.CountAcknowledged])
			dead += int64(s.Counters[wire.CountDeadLettered])
		}
	}
	return unsettled, dead, err
}

// minRouterShare is the fraction of all deliveries below which a router does not count as carrying load.
const minRouterShare = 0.15

// checkRouterLoad returns an error unless the router of every node has made minRouterShare of the deliveries.
func (b *meshBroker) checkRouterLoad(ctx context.Context) error {
	stats, err := b.stats(ctx)
	if err != nil {
		return err
	}
	return checkDeliveryShares(slices.DeleteFunc(stats, func(s wire.Stats) bool { return s.Service != "router" }))
}

func checkDeliveryShares(routers []wire.Stats) error {
	var total uint64
	delivered := make([]uint64, len(routers))
	for i, s := range routers {
		for _, counters := range s.Routes {
			delivered[i] += counters[wire.CountDelivered]
		}
		total += delivered[i]
	}
	if total == 0 || float64(slices.Min(delivered)) < minRouterShare*float64(total) {
		return fmt.Errorf("the routers made %v deliveries, want at least %.0f%% from each", delivered, 100*minRouterShare)
	}
	return nil
}

// storageServices lists the services that store messages.
var storageServices = []string{"router", "retry", "dlq"}

// stats returns the statistics of every instance of the storage services.
func (b *meshBroker) stats(ctx context.Context) ([]wire.Stats, error) {
	inbox, err := b.admin.SubscribeSync(b.admin.NewInbox())
	if err != nil {
		return nil, err
	}
	defer inbox.Unsubscribe()
	if err := b.admin.PublishRequest(wire.OpStats.Subject, inbox.Subject, []byte("{}")); err != nil {
		return nil, err
	}
	var all []wire.Stats
	for nodes := strings.Count(b.url, ",") + 1; len(all) < nodes*len(storageServices); {
		msg, err := inbox.NextMsgWithContext(ctx)
		if err != nil {
			return nil, err
		}
		if msg.Header.Get(protocol.HeaderServiceErrorCode) != "" {
			return nil, fmt.Errorf("a service failed to report its statistics: %s", msg.Data)
		}
		var s wire.Stats
		if err := json.Unmarshal(msg.Data, &s); err != nil {
			return nil, err
		}
		if slices.Contains(storageServices, s.Service) {
			all = append(all, s)
		}
	}
	return all, nil
}

func (b *meshBroker) redrive(ctx context.Context) error {
	request, err := json.Marshal(wire.DLQOpRequest{All: true})
	if err != nil {
		return err
	}
	reply, err := b.admin.RequestWithContext(ctx, wire.OpDLQRedrive.Subject, request)
	if err != nil {
		return err
	}
	if reply.Header.Get(protocol.HeaderServiceErrorCode) != "" {
		return fmt.Errorf("redrive failed: %s", reply.Data)
	}
	return nil
}

// closeTimeout limits how long an idle client may take to close.
const closeTimeout = 10 * time.Second

func (b *meshBroker) close(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	var closing errgroup.Group
	for _, c := range append(b.workers, b.producer) {
		if c != nil {
			closing.Go(func() error { return c.Close(ctx) })
		}
	}
	err := closing.Wait()
	if b.admin != nil {
		b.admin.Close()
	}
	if failure := b.failure.Load(); failure != nil {
		err = errors.Join(err, fmt.Errorf("the mesh reported: %w", *failure))
	}
	return err
}
