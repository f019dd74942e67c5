//go:build integration

package chaos_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

const shards = 16

// twoOfEach configures two instances of every service.
var twoOfEach = map[string]int{"registry": 2, "retry": 2, "dlq": 2, "router": 2, "gateway": 2}

// Instances are killed and restarted one at a time under load. No message may be lost, duplicated
// or misrouted, and a killed router's shards must fail over.
func TestInstanceKill_LosesNothing(t *testing.T) {
	t.Parallel()
	m := harness.StartSeparate(t, map[string]int{"registry": 2, "retry": 2, "dlq": 2, "router": 3, "gateway": 2})
	soak, began := harness.Soak(t), time.Now()
	for round := 1; ; round++ {
		l := &load{t: t, mesh: m.Mesh, execution: "kill-" + strconv.Itoa(round), decide: scriptedOutcome, duration: handlerDuration}
		l.start()
		for _, name := range []string{"router-1", "retry-1", "router-3", "dlq-2", "registry-1", "gateway-2", "router-2"} {
			l.progress(200)
			i := m.Instance(name)
			i.Kill()
			if i.Service == "router" {
				gone := awaitAllShards(t, l.client)
				t.Logf("shards failed over %v after %s was killed", gone.Round(time.Millisecond), name)
			}
			l.progress(200)
			i.Start()
		}
		m.AwaitReady()
		l.progress(500)
		l.awaitOperator()
		if v := l.finish(); v.Repeated > 0 || v.Dead == 0 || v.Redriven == 0 {
			t.Errorf("round %d: got duplicate deliveries, or the load skipped an operation: %+v", round, v)
		}
		l.client.Close(t.Context())
		if t.Failed() || time.Since(began) > soak {
			return
		}
	}
}

// awaitAllShards returns the time until every shard confirms a publish. A publish to a shard
// without an owner must fail instead of timing out, except for the few that NATS still routes to
// the killed router.
func awaitAllShards(t *testing.T, c *client.Client) time.Duration {
	t.Helper()
	began := time.Now()
	var publishing sync.WaitGroup
	for shard := range shards {
		publishing.Go(func() { awaitShard(t, c, shard, began) })
	}
	publishing.Wait()
	return time.Since(began)
}

func awaitShard(t *testing.T, c *client.Client, shard int, began time.Time) {
	t.Helper()
	const brief, patient, unanswered = 500 * time.Millisecond, harness.Timeout, 2
	to := client.Queue(probeIn(shard), "r")
	for lost := 0; t.Context().Err() == nil && time.Since(began) < harness.Timeout; {
		within := brief
		if lost >= unanswered {
			within = patient
		}
		ctx, cancel := context.WithTimeout(t.Context(), within)
		_, err := c.Publish(ctx, to, nil)
		cancel()
		if err == nil {
			return
		}
		if protocol.CodeOf(err) == protocol.CodeTimeout {
			lost++
		}
		if lost > unanswered {
			t.Errorf("shard %d: publishes keep timing out: %v", shard, err)
			return
		}
		pause(t.Context(), retryInterval)
	}
	t.Errorf("shard %d did not recover", shard)
}

// probeIn returns an execution in the given shard.
func probeIn(shard int) string { return harness.ExecutionInShard("probe", shard) }

// publishUntilStored retries a publish with a growing timeout, because the mesh may be either down
// or slow.
func publishUntilStored(t *testing.T, c *client.Client, to client.Destination, data []byte, opts ...client.PublishOption) {
	t.Helper()
	within := 500 * time.Millisecond
	harness.Await(t, "a publish to be confirmed", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), within)
		defer cancel()
		within += within / 2
		_, err := c.Publish(ctx, to, data, opts...)
		return err == nil
	})
}

// Every instance is restarted in turn under load. No message may be lost, duplicated or
// dead-lettered, and the totals reported by all instances must agree.
func TestRollingRestart_LosesNothing(t *testing.T) {
	m := harness.StartSeparate(t, twoOfEach)
	l := &load{
		t: t, mesh: m.Mesh, execution: "rolling", duration: handlerDuration,
		decide: func(job, _, attempt int) protocol.Outcome { return failedIf(job%50 == 1 && attempt == 1) },
	}
	l.start()
	for _, i := range m.Instances() {
		l.progress(100)
		began := time.Now()
		i.End()
		if i.Service == "router" {
			left := time.Since(began)
			t.Logf("%s stopped in %v; its shards failed over %v later", i.Name, left.Round(time.Millisecond), awaitAllShards(t, l.client).Round(time.Millisecond))
		}
		i.Start()
		if i.Name == "gateway-1" {
			m.HTTP = ""
		}
		m.AwaitReady()
	}
	l.progress(300)
	v := l.finish()
	if v.Dead+v.Discarded+v.Repeated != 0 {
		t.Errorf("got dead-lettered, discarded or duplicate messages: %+v", v)
	}
	m.FindGateways()
	checkTotals(t, m, v)
}

// checkTotals compares the metrics, queue listing and worker lists with the audit result.
func checkTotals(t *testing.T, m *harness.Separate, v harness.AuditResult) {
	t.Helper()
	published := v.Confirmed + v.Unconfirmed
	for _, q := range m.Queues("probe-*") {
		published += int(q.Counters[wire.CountPublished])
	}
	for range 2 { // once per gateway
		if n := int(m.Metric("waybill_published_total")); n != published {
			t.Errorf("metrics of %s: got %d published, want %d", m.HTTP, n, published)
		}
		m.NextGateway()
	}
	listed := m.ListQueues()
	seen := make(map[string]bool)
	acknowledged := 0
	for _, q := range listed {
		if seen[q.Queue] {
			t.Errorf("%s is listed twice", q.Queue)
		}
		seen[q.Queue] = true
		acknowledged += int(q.Counters[wire.CountAcknowledged])
	}
	if acknowledged != v.Acknowledged || len(listed) != queues+shards {
		t.Errorf("waybill queue ls lists %d queues with %d acknowledged, want %d with %d", len(listed), acknowledged, queues+shards, v.Acknowledged)
	}
	if lists := m.WorkerLists(20); len(lists) != 1 {
		t.Errorf("the registries do not agree on the workers: %v", lists)
	}
}

// NATS is killed and restarted twice. All services must reconnect, no message may be lost, and no
// worker may expire.
func TestServices_SurviveNATSRestart(t *testing.T) {
	t.Parallel()
	m := harness.StartSeparate(t, twoOfEach)
	l := &load{t: t, mesh: m.Mesh, execution: "nats", decide: scriptedOutcome, duration: handlerDuration}
	l.start()
	for range 2 {
		l.progress(300)
		m.KillNATS()
		m.RestartNATS()
	}
	m.AwaitReady()
	l.progress(300)
	l.finish()
	for _, i := range m.Instances() {
		if i.Ended() {
			t.Errorf("%s has ended", i.Name)
		}
		if i.Service == "registry" && workerExpiredLog.MatchString(i.Output()) {
			t.Errorf("%s expired a worker:\n%s", i.Name, i.Output())
		}
	}
}

// The registry and the only router are paused for longer than the keepalive timeout. They must not
// expire the worker, and its handler must run once.
func TestPausedServices_DoNotExpireWorkers(t *testing.T) {
	t.Parallel()
	m := harness.StartSeparate(t, nil)
	c := m.Connect()
	began, finish := make(chan struct{}, 10), make(chan struct{})
	if _, err := c.Work(t.Context(), "e", "r", func(ctx context.Context, _ *client.Delivery) error {
		began <- struct{}{}
		select {
		case <-finish:
			return nil
		case <-ctx.Done():
			return errors.New("cancelled")
		}
	}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Publish(t.Context(), client.Queue("e", "r"), nil); err != nil {
		t.Fatal(err)
	}
	harness.Receive(t, "the handler begins", began)
	registry, router := m.Instance("registry-1"), m.Instance("router-1")
	registry.Pause()
	router.Pause()
	harness.Wait(t, clientwire.KeepaliveTimeout+2*time.Second)
	registry.Resume()
	router.Resume()
	m.AwaitReady()
	publishUntilStored(t, c, client.Queue("e", "other"), nil)
	close(finish)
	harness.Await(t, "the message is settled", func() bool { return m.Queue("e", "r").Counters[wire.CountAcknowledged] == 1 })
	if q := m.Queue("e", "r"); len(began) != 0 || q.Counters[wire.CountWorkerLost] != 0 || workerExpiredLog.MatchString(registry.Output()) {
		t.Errorf("worker was expired: %+v\n%s", q, registry.Output())
	}
}
