//go:build integration

package single_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

// The mesh is paused for longer than the keepalive timeout.
func TestPausedMesh_DoesNotExpireWorkers(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	h := newManualHandler()
	work(t, c, "e", "r", h.run, client.Concurrency(1))
	id := publish(t, c, "e", "r", nil)
	wantDelivery(t, h.next(t), id, 1, 0)
	harness.Wait(t, clientwire.KeepaliveTimeout) // new workers are exempt from expiry
	m.Process().Pause()
	harness.Wait(t, clientwire.KeepaliveTimeout+5*time.Second)
	m.Process().Resume()
	next := publish(t, c, "e", "r", nil)
	harness.Wait(t, 3*time.Second) // leaves time for an incorrect expiry
	h.wantNone(t)
	h.results <- nil
	wantDelivery(t, h.next(t), next, 1, 0)
	h.results <- nil
	q := m.AwaitIdle("e", harness.Timeout)["/queue/e/r"]
	if q.Counters[wire.CountWorkerLost] != 0 || q.Counters[wire.CountAcknowledged] != 2 || q.Dead != 0 {
		t.Errorf("%+v", q)
	}
	h.wantNone(t)
}

// The mesh must exit on time while a handler is blocked. The in-flight message must not be lost,
// dead-lettered or redelivered.
func TestShutdown_MeetsDrainTimeout(t *testing.T) {
	t.Parallel()
	const drain, margin = 8 * time.Second, 30 * time.Second // the margin allows for a slow machine
	m := harness.Start(t, "--drain-timeout", drain.String())
	c := m.Connect()
	h := newManualHandler()
	work(t, c, "e", "r", h.run)
	id := publish(t, c, "e", "r", nil)
	wantDelivery(t, h.next(t), id, 1, 0)
	began := time.Now()
	m.Terminate()
	if code := m.Exit(drain + margin); code != 0 {
		t.Errorf("exit code %d", code)
	}
	t.Logf("ended after %v", time.Since(began))
	m.Restart()
	h.results <- nil
	if q := m.AwaitIdle("e", harness.Timeout)["/queue/e/r"]; q.Dead != 0 || q.Counters[wire.CountAcknowledged] != 1 {
		t.Errorf("%+v", q)
	}
	h.wantNone(t)
}
