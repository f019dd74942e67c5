//go:build integration

package rabbitmq_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// With `delay: mesh`, a failed message is stored in the mesh before it is acknowledged on the
// broker. A kill in between leaves two copies, which the next router must deduplicate.
func TestMeshDelay_KillBeforeAckDeliversOnce(t *testing.T) {
	t.Parallel()
	server := live.SharedRabbitMQ(t)
	at := server.VirtualHost(t)
	link := harness.NewLink(t, server.Address())
	m := harness.Start(t, harness.OnRabbitMQ(t, strings.Replace(at, server.Address(), link.Address(), 1), "delay: mesh")...)
	c := m.Connect()
	attempts, fail := make(chan int, 9), make(chan struct{})
	harness.Work(t, c, "mesh", "r", func(_ context.Context, d *client.Delivery) error {
		attempts <- d.Attempt
		if d.Attempt == 1 {
			<-fail
			return errors.New("no luck")
		}
		return nil
	}, client.MaxRetries(3), client.Backoff(time.Hour))
	r := harness.Publish(t, c, client.Queue("mesh", "r"), "x")
	if n := harness.Receive(t, "the first attempt", attempts); n != 1 {
		t.Errorf("got attempt %d, want 1", n)
	}
	link.HalfOpen() // keeps the acknowledgment from reaching RabbitMQ
	close(fail)
	waits := func() bool { return m.DelayedInMesh("/queue/mesh/r") == 1 }
	harness.Await(t, "the message to be delayed in the mesh", waits)
	m.Kill()
	link.Restore()
	m.Restart()
	harness.Await(t, "the original to be settled", func() bool { return unsettled(t, server, at) == 0 })
	if !waits() {
		t.Error("message is no longer delayed")
	}
	if out := m.Run("message", "delayed", "release", r.MessageID); out.Code != 0 {
		t.Fatalf("releasing the message: %s", out.Stderr)
	}
	if n := harness.Receive(t, "the second attempt", attempts); n != 2 {
		t.Errorf("got attempt %d, want 2", n)
	}
	harness.Await(t, "the message to be acknowledged", func() bool {
		q := m.Queue("mesh", "r")
		return q.Counters[wire.CountAcknowledged] == 1 && q.Ready+q.InFlight+q.Delayed+q.Dead == 0
	})
	q := m.Queue("mesh", "r")
	for name, want := range map[string]uint64{wire.CountPublished: 1, wire.CountDelivered: 2, wire.CountFailed: 1, wire.CountRetried: 1} {
		if q.Counters[name] != want {
			t.Errorf("%s: %d, want %d", name, q.Counters[name], want)
		}
	}
	m.NothingMissing()
}

// unsettled returns the number of ready and unacknowledged messages in a virtual host, or -1 if
// RabbitMQ has no statistics yet.
func unsettled(t *testing.T, server *live.RabbitMQ, at string) (n int) {
	t.Helper()
	var queues []struct{ Messages *int }
	server.Admin(t, http.MethodGet, "/api/queues/"+at[strings.LastIndex(at, "/")+1:], nil, &queues)
	for _, q := range queues {
		if q.Messages == nil {
			return -1
		}
		n += *q.Messages
	}
	return n
}
