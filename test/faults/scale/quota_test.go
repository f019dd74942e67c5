//go:build integration

package scale_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

var errHandler = errors.New("handler failed")

func TestDefaultQuota_MemoryLimit(t *testing.T) {
	harness.Binary(t) // build first, so that the compiler does not inherit GOMEMLIMIT
	t.Setenv("GOMEMLIMIT", "96MiB")
	m := harness.Start(t)
	checkBacklogs(t, m, 16, 100_000, client.Reject(errHandler), func() {
		m.Kill()
		m.Restart()
	})
}

func TestDefaultQuota_ExternalStorageLimit(t *testing.T) {
	t.Parallel()
	s, err := server.NewServer(&server.Options{
		Host: "127.0.0.1", Port: -1, NoSigs: true, NoLog: true, MaxPayload: 8 * mebibyte,
		JetStream: true, StoreDir: t.TempDir(), JetStreamMaxStore: 30_000_000,
	})
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	if !s.ReadyForConnections(harness.Timeout) {
		t.Fatal("NATS did not start")
	}
	m := harness.StartExternal(t, s.ClientURL(), nil)
	checkBacklogs(t, m.Mesh, 8<<10, 3600, errHandler, func() {
		for _, instance := range m.Instances() {
			instance.Kill()
			instance.Start()
		}
		m.FindGateways()
		m.AwaitReady()
	})
}

// checkBacklogs fills the quota with ready, dead and delayed messages in turn. At most
// limit messages of the given size may be accepted each time.
func checkBacklogs(t *testing.T, m *harness.Mesh, size, limit int, failure error, restart func()) {
	stored := fillQuota(t, m, client.Message{To: client.Queue("ready", "r"), Data: make([]byte, size)}, limit)
	restart()
	var handled atomic.Int64
	startWorker(t, m, "ready", func(context.Context, *client.Delivery) error { handled.Add(1); return nil })
	harness.Await(t, "the backlog is drained", func() bool { return handled.Load() == stored })
	awaitQuotaFree(t, m)

	// Every retry copies the whole backlog from the router's log to the retry service's log and
	// back.
	failing := client.Message{To: client.Queue("dead", "r"), Data: make([]byte, size)}
	stored = fillQuota(t, m, failing, limit)
	startWorker(t, m, "dead", func(context.Context, *client.Delivery) error { return failure })
	m.AwaitDead("dead", "r", stored)
	fillQuota(t, m, failing, limit-int(stored))
	purge(t, m, "dead")

	fillQuota(t, m, client.Message{To: client.Queue("delayed", "r"), Data: make([]byte, size), Delay: time.Hour}, limit)
	purge(t, m, "delayed")
}

// fillQuota publishes message until it gets QUOTA_EXCEEDED and checks that another
// queue still accepts a publish. It returns the number of stored messages.
func fillQuota(t *testing.T, m *harness.Mesh, message client.Message, limit int) int64 {
	t.Helper()
	c := m.Connect()
	publisher, err := c.NewPublisher(client.MaxPending(256), client.AckTimeout(harness.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	var stored atomic.Int64
	var refused atomic.Bool
	for n := 0; n < limit && !refused.Load(); n++ {
		err := publisher.PublishFunc(t.Context(), message, func(_ *client.Receipt, err error) {
			if err == nil {
				stored.Add(1)
				return
			}
			refused.Store(true)
			if protocol.CodeOf(err) != protocol.CodeQuotaExceeded {
				t.Errorf("got %v, want QUOTA_EXCEEDED", err)
			}
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	_ = publisher.Flush(t.Context()) // the callback has checked every error
	if !refused.Load() || t.Failed() {
		t.Fatalf("%v: stored %d messages, want QUOTA_EXCEEDED before %d", message.To, stored.Load(), limit)
	}
	t.Logf("%v: stored %d messages", message.To, stored.Load())
	if _, err := c.Publish(t.Context(), client.Queue("other", "r"), message.Data); err != nil {
		t.Fatalf("publishing beside the full queue %v: %v", message.To, err)
	}
	return stored.Load()
}

func startWorker(t *testing.T, m *harness.Mesh, execution string, h client.Handler) {
	t.Helper()
	if _, err := m.Connect().Work(t.Context(), execution, "r", h, client.Concurrency(256), client.Backoff(time.Millisecond)); err != nil {
		t.Fatal(err)
	}
}

func purge(t *testing.T, m *harness.Mesh, execution string) {
	t.Helper()
	if _, err := m.Close(execution, true); err != nil {
		t.Fatalf("purging %s: %v", execution, err)
	}
	awaitQuotaFree(t, m)
}

func awaitQuotaFree(t *testing.T, m *harness.Mesh) {
	t.Helper()
	harness.Await(t, "the quota is free and the logs are truncated", func() bool {
		gauges := m.Stats()["router"].Gauges
		return max(gauges["memory_quota_ratio"], gauges["storage_quota_ratio"]) < 0.05 && gauges["disk_available_bytes"] > 16*mebibyte
	})
}
