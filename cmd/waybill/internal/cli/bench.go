package cli

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/gateway/diagnose"
)

type benchCmd struct {
	Duration time.Duration `default:"6s" help:"Total duration, 1s to 1m. The first quarter measures latency, the rest throughput. Default 6s." placeholder:"TIME"`
	Size     int           `default:"128" help:"Payload size in bytes. Default 128." placeholder:"BYTES"`
	Routes   int           `name:"queues" default:"16" help:"Number of queues to spread the messages over. Default 16." placeholder:"N"`
}

// benchResult is the result of a benchmark. Latencies are measured with one message at a time, from
// the publish until the message is stored and until a handler receives it.
type benchResult struct {
	SizeBytes      int     `json:"size_bytes"`
	Routes         int     `json:"routes"`
	Durability     string  `json:"durability"`
	LatencySamples int     `json:"latency_samples"`
	StoredMs       latency `json:"stored_ms"`
	HandledMs      latency `json:"handled_ms"`
	Messages       int64   `json:"messages"`
	Seconds        float64 `json:"seconds"`
	PerSecond      float64 `json:"per_second"` // messages published, stored, handled and acknowledged per second
}

type latency struct {
	Median float64 `json:"median"`
	P99    float64 `json:"p99"`
	Max    float64 `json:"max"`
}

const (
	maxBenchTime    = time.Minute
	benchBatch      = 512             // messages per PublishMany call
	benchPublishers = 8               // goroutines that publish batches concurrently
	benchTimeout    = 2 * time.Minute // generous, so that slow machines can be measured
	benchHandlers   = 256             // concurrent handlers per route
)

func (c *benchCmd) Run(a *app) error {
	if c.Duration < time.Second || c.Duration > maxBenchTime || c.Size < 16 || c.Size > protocol.DefaultMaxPayload || c.Routes < 1 || c.Routes > 256 {
		return protocol.Errorf(protocol.CodeInvalidArgs, "flag out of range: --duration must be 1s to %v, --size 16 to %d, and --queues 1 to 256", maxBenchTime, protocol.DefaultMaxPayload)
	}
	nc, err := a.connect()
	if err != nil {
		return err
	}
	defer nc.Close()
	executions := make([]string, c.Routes) // one per queue, because an execution uses only one shard
	for i := range executions {
		executions[i] = diagnose.NewExecution()
	}
	a.hintf("publishing and handling test messages for %v", c.Duration)
	m, err := c.measure(a, executions)
	cleanupCtx, cancel := context.WithTimeout(context.WithoutCancel(a.ctx), requestTimeout)
	defer cancel()
	_, cleanupErr := mesh.FanOut(executions, func(id string) (struct{}, error) { return struct{}{}, diagnose.Remove(cleanupCtx, nc, id) })
	if err := errors.Join(err, cleanupErr); err != nil {
		return err
	}
	return a.show(m, func() { m.report(a) })
}

func (m *benchResult) report(a *app) {
	g := newGrid("", "MEDIAN", "P99", "MAX")
	g.row("latency until stored", msText(m.StoredMs.Median), msText(m.StoredMs.P99), msText(m.StoredMs.Max))
	g.row("latency until handled", msText(m.HandledMs.Median), msText(m.HandledMs.P99), msText(m.HandledMs.Max))
	g.write(a.stdout)
	a.printf("%v messages/s published, stored (%s) and handled: %v of %s in %.1f s over %s",
		count(math.Round(m.PerSecond)), m.Durability, count(m.Messages), byteSize(int64(m.SizeBytes)), m.Seconds, plural(int64(m.Routes), "route", "routes"))
}

func msText(ms float64) string { return fmt.Sprintf("%.2f ms", ms) }

// bench is a running measurement.
type bench struct {
	c                *client.Client
	routes           []client.Destination
	body             []byte
	handled          atomic.Int64
	arrived          chan time.Time // arrival times during the latency phase
	measuringLatency atomic.Bool
}

func (c *benchCmd) measure(a *app, executions []string) (m *benchResult, err error) {
	cl, err := a.client(client.Name("waybill-bench"), client.DrainTimeout(time.Second))
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, cl.Close(context.WithoutCancel(a.ctx))) }()
	b := &bench{c: cl, body: make([]byte, c.Size), arrived: make(chan time.Time, 1)}
	for _, execution := range executions {
		if err := b.work(a.ctx, execution); err != nil {
			return nil, err
		}
	}
	m = &benchResult{SizeBytes: c.Size, Routes: c.Routes}
	if err := b.latencies(a.ctx, c.Duration/4, m); err != nil {
		return nil, err
	}
	return m, b.throughput(a.ctx, c.Duration-c.Duration/4, m)
}

func (b *bench) work(ctx context.Context, execution string) error {
	const route = "bench"
	b.routes = append(b.routes, client.Queue(execution, route))
	_, err := b.c.Work(ctx, execution, route, func(context.Context, *client.Delivery) error {
		if b.measuringLatency.Load() {
			select {
			case b.arrived <- time.Now():
			default: // the latency phase has stopped waiting
			}
		}
		b.handled.Add(1)
		return nil
	}, client.Concurrency(benchHandlers))
	return err
}

// latencies measures latency by publishing one message at a time.
func (b *bench) latencies(ctx context.Context, within time.Duration, m *benchResult) error {
	b.measuringLatency.Store(true)
	defer b.measuringLatency.Store(false)
	var stored, handled []float64
	end := time.Now().Add(within)
	limitedCtx, cancel := context.WithDeadline(ctx, end.Add(benchTimeout))
	defer cancel()
	for time.Now().Before(end) {
		began := time.Now()
		receipt, err := b.c.Publish(limitedCtx, b.routes[len(stored)%len(b.routes)], b.body)
		if err != nil {
			return err
		}
		stored, m.Durability = append(stored, sinceMs(began, time.Now())), receipt.Durability
		select {
		case at := <-b.arrived:
			handled = append(handled, sinceMs(began, at))
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(benchTimeout):
			return protocol.Errorf(protocol.CodeTimeout, "a message was stored but not handled within %v", benchTimeout)
		}
	}
	m.LatencySamples, m.StoredMs, m.HandledMs = len(stored), latencyOf(stored), latencyOf(handled)
	return nil
}

func sinceMs(began, at time.Time) float64 { return float64(at.Sub(began).Microseconds()) / 1000 }

func latencyOf(ms []float64) latency {
	slices.Sort(ms)
	return latency{Median: ms[len(ms)/2], P99: ms[len(ms)*99/100], Max: ms[len(ms)-1]}
}

// throughput publishes as fast as possible and measures the time until all messages are handled.
func (b *bench) throughput(ctx context.Context, within time.Duration, m *benchResult) error {
	began, before := time.Now(), b.handled.Load()
	end := began.Add(within)
	limitedCtx, cancel := context.WithDeadline(ctx, end.Add(benchTimeout))
	defer cancel()
	var publishing sync.WaitGroup
	errs := make([]error, benchPublishers)
	var published atomic.Int64
	for i := range benchPublishers {
		publishing.Go(func() {
			for n := i; time.Now().Before(end) && errs[i] == nil; n += benchPublishers {
				batch := make([]client.Message, benchBatch)
				for k := range batch {
					batch[k] = client.Message{To: b.routes[(n+k)%len(b.routes)], Data: b.body}
				}
				_, errs[i] = b.c.PublishMany(limitedCtx, batch)
				published.Add(benchBatch)
			}
		})
	}
	publishing.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	m.Messages = published.Load()
	if err := b.await(ctx, before+m.Messages); err != nil {
		return err
	}
	m.Seconds = time.Since(began).Seconds()
	m.PerSecond = float64(m.Messages) / m.Seconds
	return nil
}

// await waits until n messages have been handled.
func (b *bench) await(ctx context.Context, n int64) error {
	deadline := time.Now().Add(benchTimeout)
	for b.handled.Load() < n {
		if !time.Now().Before(deadline) {
			return protocol.Errorf(protocol.CodeTimeout, "%s stored but not handled within %v", plural(n-b.handled.Load(), "message was", "messages were"), benchTimeout)
		}
		if !mesh.Sleep(ctx, time.Millisecond) {
			return ctx.Err()
		}
	}
	return nil
}
