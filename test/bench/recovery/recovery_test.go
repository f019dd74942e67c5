//go:build integration

// Package recovery_test measures how long the mesh takes to recover from a fault.
// Run it with `make bench-recovery`.
package recovery_test

import (
	"context"
	"crypto/rand"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

const shards = 16

func TestMain(m *testing.M) { harness.Main(m) }

// BenchmarkRecovery has one sub-benchmark per broker. Failover is timed from the fault.
// A broker restart is timed from the moment the broker accepts connections.
func BenchmarkRecovery(b *testing.B) {
	type instance = harness.Instance
	b.Run("builtin/router-killed", func(b *testing.B) { failover(b, (*instance).Kill, (*instance).Start) })
	b.Run("builtin/router-frozen", func(b *testing.B) { failover(b, (*instance).Pause, (*instance).Resume) })
	b.Run("builtin/router-stopped", func(b *testing.B) { failover(b, (*instance).End, (*instance).Start) })
	b.Run("builtin/mesh-killed", func(b *testing.B) {
		m := harness.Start(b)
		measure(b, m, func(p *probe) time.Duration {
			m.Kill()
			began := time.Now()
			m.Restart()
			return p.await(began)
		})
	})
	b.Run("rabbitmq/broker-killed", func(b *testing.B) {
		server := live.StartRabbitMQ(b)
		restart(b, server, harness.OnRabbitMQ(b, server.VirtualHost(b)))
	})
	b.Run("artemis/broker-killed", func(b *testing.B) {
		server := live.StartArtemis(b)
		restart(b, server, harness.OnArtemis(b, server.URL()))
	})
	b.Run("pulsar/broker-killed", func(b *testing.B) {
		server := live.StartPulsar(b)
		restart(b, server, harness.OnPulsar(b, server, server.Namespace(b), 1))
	})
}

func failover(b *testing.B, fail, restore func(*harness.Instance)) {
	m := harness.StartSeparate(b, map[string]int{"router": 2})
	router := m.Instance("router-1")
	measure(b, m.Mesh, func(p *probe) time.Duration {
		began := time.Now()
		fail(router)
		elapsed := p.await(began)
		restore(router)
		m.AwaitReady()
		return elapsed
	})
}

type brokerProcess interface {
	Kill(t testing.TB)
	Start(t testing.TB)
}

func restart(b *testing.B, server brokerProcess, meshArgs []string) {
	measure(b, harness.Start(b, meshArgs...), func(p *probe) time.Duration {
		server.Kill(b)
		server.Start(b)
		return p.await(time.Now())
	})
}

// measure reports the longest recovery time that round returns.
func measure(b *testing.B, m *harness.Mesh, round func(*probe) time.Duration) {
	p := newProbe(b, m)
	var worst time.Duration
	for b.Loop() {
		p.await(time.Now())
		worst = max(worst, round(p))
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(worst.Seconds(), "s-measured")
}

// probe checks that every shard stores and delivers messages. It runs a worker on one queue of each
// shard.
type probe struct {
	b          *testing.B
	client     *client.Client
	executions []string // by shard
	handled    sync.Map // payloads
}

func newProbe(b *testing.B, m *harness.Mesh) *probe {
	p := &probe{b: b, client: m.Connect()}
	for shard := range shards {
		p.executions = append(p.executions, harness.ExecutionInShard("probe", shard))
	}
	for _, execution := range p.executions {
		harness.Work(b, p.client, execution, "r", func(_ context.Context, d *client.Delivery) error {
			p.handled.Store(string(d.Data), true)
			return nil
		})
	}
	return p
}

// await sends a new message through every shard and returns the time since began.
func (p *probe) await(began time.Time) time.Duration {
	for _, execution := range p.executions {
		payload := rand.Text()
		harness.Await(p.b, "a confirmed publish to "+execution, func() bool {
			ctx, cancel := context.WithTimeout(p.b.Context(), 500*time.Millisecond)
			defer cancel()
			_, err := p.client.Publish(ctx, client.Queue(execution, "r"), []byte(payload), client.DedupID(payload))
			return err == nil
		})
		harness.Await(p.b, "a delivery from "+execution, func() bool {
			_, ok := p.handled.Load(payload)
			return ok
		})
	}
	return time.Since(began)
}
