//go:build integration

package rabbitmq_test

import (
	"context"
	"regexp"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The time that a prefetched message waits in the router counts toward consumer_timeout. RabbitMQ then
// also requeues the messages whose handlers are running. The test reconfigures the shared broker, so it
// is not parallel.
func TestConsumerTimeout_DoesNotRepeatRunningHandler(t *testing.T) {
	p := startOn(t, live.SharedRabbitMQ(t))
	deliveries := p.workWithConsumerTimeout("aging", "r", client.FIFO())
	ids := []string{p.publish("aging", "r", "running"), p.publish("aging", "r", "prefetched")}
	for i, id := range ids {
		d := harness.Receive(t, "a delivery", deliveries)
		p.mesh.Process().AwaitOutput(regexp.MustCompile("consumer_timeout"))
		d.End <- nil
		if d.ID != id {
			t.Fatalf("delivery %d: got %s (%s), want %s", i+1, d.ID, d.Data, id)
		}
	}
	p.mesh.AwaitDead("aging", "r", 0)
	if c := p.mesh.Queue("aging", "r").Counters; c[wire.CountAcknowledged] != 2 || c[wire.CountSuperseded] != 0 {
		t.Errorf("got counters %v, want 2 acknowledged and none superseded", c)
	}
}

// workWithConsumerTimeout starts a worker whose queue times out only once. A channel keeps the
// consumer_timeout that applied when it was opened.
func (p *fixture) workWithConsumerTimeout(execution, route string, opts ...client.WorkOption) <-chan harness.ManualDelivery {
	p.Helper()
	set := func(ms int) {
		p.server.Control(p, "eval", "application:set_env(rabbit, consumer_timeout, "+strconv.Itoa(ms)+").")
	}
	set(1000)
	defer set(1800000)
	deliveries := p.work(execution, route, opts...)
	queue := "queue:" + execution + ":" + route
	p.awaitDepth(queue, 0)
	harness.Await(p, "the router to consume "+queue, func() bool {
		q, err := p.channel().QueueDeclarePassive(queue, true, false, false, false, nil)
		return err == nil && q.Consumers > 0
	})
	return deliveries
}

// The backlog takes 30 s to handle, so prefetched messages reach the timeout although every handler is short.
func TestSoakConsumerTimeout_ShortJobsRunOnce(t *testing.T) {
	t.Parallel()
	const jobs = 60
	p := startOn(t, live.StartRabbitMQ(t))
	p.server.Control(t, "eval", "application:set_env(rabbit, consumer_timeout, 8000), application:set_env(rabbit, channel_tick_interval, 2000).")
	for range jobs {
		p.publish("short", "r", "x")
	}
	var runs atomic.Int64
	harness.Work(t, p.client, "short", "r", func(context.Context, *client.Delivery) error {
		runs.Add(1)
		harness.Wait(t, time.Second)
		return nil
	}, client.Concurrency(2))
	harness.Await(t, "every job to be acknowledged", func() bool {
		q := p.mesh.Queue("short", "r")
		return q.Counters[wire.CountAcknowledged] >= jobs && q.Ready+q.InFlight == 0
	})
	if got := runs.Load(); got != jobs {
		t.Errorf("got %d runs, want %d", got, jobs)
	}
}
