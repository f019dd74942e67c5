//go:build integration

package rabbitmq_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// During a resource alarm, RabbitMQ stops reading from every connection that publishes. The test needs
// its own broker and takes over 30 s, so only `make soak-rabbitmq` runs it.
func TestSoakAlarm_RefusesOnlyPublishes(t *testing.T) {
	t.Parallel()
	p := startOn(t, live.StartRabbitMQ(t))
	failing := p.work("alarm", "failing", client.Backoff(time.Hour))
	p.publish("alarm", "ready", "x")
	p.publish("closed", "r", "x")
	for _, outcome := range []error{client.Reject(errFails), errFails} {
		p.publish("alarm", "failing", "x")
		harness.Receive(t, "a delivery", failing).End <- outcome
	}
	harness.Await(t, "a dead letter and a delayed message", func() bool {
		q := p.mesh.Queue("alarm", "failing")
		return q.Dead == 1 && q.Delayed == 1 && q.InFlight == 0
	})

	// get_alarms returns after the broker has applied the alarm to its connections.
	if out := p.server.Control(t, "eval", "rabbit_disk_monitor:set_disk_free_limit(1 bsl 60), rabbit_alarm:get_alarms()."); !strings.Contains(out, "disk") {
		t.Fatalf("got alarms %s, want a disk alarm", out)
	}
	deadLetters := wire.DLQOpRequest{Queue: "/queue/alarm/failing"}
	// RabbitMQ reports the alarm only after a write, and may store that write later.
	if _, err := p.mesh.Redrive(deadLetters); protocol.CodeOf(err) != protocol.CodeTimeout || !strings.Contains(err.Error(), "low on disk") {
		t.Fatalf("first redrive: got %v, want TIMEOUT with the alarm", err)
	}
	_, redriveErr := p.mesh.Redrive(deadLetters)
	for what, err := range map[string]error{"redrive": redriveErr, "publish": harness.TryPublish(t, p.client, client.Queue("alarm", "ready"), "x")} {
		if protocol.CodeOf(err) != protocol.CodeUnavailable || !strings.Contains(err.Error(), "low on disk") {
			t.Fatalf("%s: got %v, want UNAVAILABLE with the alarm", what, err)
		}
	}

	if b := p.mesh.Brokers()["rabbitmq"]; !b.Counted || b.Dead != 1 || !strings.Contains(b.UnavailableReason, "low on disk") {
		t.Errorf("got %+v, want the alarm and 1 dead letter", b)
	}
	if got := p.mesh.DeadLetters(deadLetters.Queue); len(got) != 1 {
		t.Errorf("got dead letters %+v, want 1", got)
	}
	if n, err := p.mesh.Discard(deadLetters); n != 1 || err != nil {
		t.Errorf("discarded %d dead letters (%v), want 1", n, err)
	}
	if got := p.mesh.Run("message", "delayed", "cancel", "alarm/failing", "--yes"); got.Code != 0 {
		t.Errorf("message delayed cancel: %+v", got)
	}
	p.awaitDepth("queue:alarm:failing.retry.3600000", 0)
	harness.Receive(t, "a delivery to a new worker", p.work("alarm", "ready")).End <- nil
	p.mesh.AwaitDead("alarm", "ready", 0)
	if got := p.mesh.Run("queue", "purge", "closed/r", "--yes"); got.Code != 0 || p.mesh.Queue("closed", "r").Counters[wire.CountDiscarded] != 1 {
		t.Errorf("queue purge: got %+v, want 1 discarded message", got)
	}
	if _, err := p.mesh.Close("closed", true); err != nil {
		t.Errorf("execution cancel: %v", err)
	}
	harness.Await(t, "the purged queue to be deleted", func() bool { return p.depth("queue:closed:r") < 0 })

	p.mesh.Terminate()
	if code := p.mesh.Exit(harness.Timeout); code != 0 {
		t.Errorf("got exit code %d, want 0", code)
	}
}

// RabbitMQ reports an alarm only after a write, and leaves that write unconfirmed until the alarm ends.
func TestSoakAlarm_UnconfirmedCopiesDoNotStopQueue(t *testing.T) {
	t.Parallel()
	const failing, total = 20, 100
	p := startOn(t, live.StartRabbitMQ(t))
	setLimit := func(bytes string) {
		p.server.Control(t, "eval", "rabbit_disk_monitor:set_disk_free_limit("+bytes+"), rabbit_alarm:get_alarms().")
	}
	taken := p.work("alarm", "r", client.Concurrency(10), client.Backoff(time.Millisecond))
	for i := range total {
		p.publish("alarm", "r", strconv.Itoa(i))
	}
	setLimit("1 bsl 60")
	handle := func() (isFresh bool) {
		d := harness.Receive(t, "a delivery", taken)
		switch n, _ := strconv.Atoi(string(d.Data)); {
		case n >= failing || d.Attempt > 1:
			d.End <- nil
			return n >= failing
		case n%2 == 0:
			d.End <- client.Reject(errFails)
		default:
			d.End <- errFails
		}
		return false
	}
	deliveries := 0
	for fresh := 0; fresh < total-failing; deliveries++ {
		if handle() {
			fresh++
		}
	}
	setLimit("1")
	for ; deliveries < total+failing/2; deliveries++ {
		handle()
	}
	p.mesh.AwaitDead("alarm", "r", failing/2)
	if got := p.mesh.Queue("alarm", "r").Counters[wire.CountAcknowledged]; got != total-failing/2 {
		t.Errorf("got %d acknowledged messages, want %d", got, total-failing/2)
	}
}
