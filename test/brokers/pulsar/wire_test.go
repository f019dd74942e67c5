//go:build integration

package pulsar_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestWire_NoStaleAcksAfterInterruptions(t *testing.T) {
	t.Parallel()
	server := live.SharedPulsar(t)
	tap := newTap(t, server)
	p := newFixtureVia(t, tap.url(), server, delayMs)
	p.copyUnconfirmed(tap)
	p.redeliveredOnSameConnection(tap)
	p.connectionCut(tap)
	if ids := tap.Violations(); len(ids) > 0 {
		t.Errorf("stale acknowledgments were sent to the broker: %v", ids)
	}
}

// copyUnconfirmed checks that a failed message stays on the broker until the broker confirms its
// retry copy, the new message that carries the next attempt. The retry must still run after a
// connection cut.
func (p *fixture) copyUnconfirmed(tap *wiretap) {
	held, settled := make(chan bool, 100), make(chan string, 100)
	type message struct{ producer, sequence uint64 }
	copies, originals := map[message]bool{}, map[string]bool{}
	tap.hold(func(s *wireFrame) bool {
		at := message{s.clientID, s.sequence}
		switch {
		case s.kind == cmdMessage && s.hasProperty(protocol.HeaderAttempt, "1"):
			originals[s.messages[0]] = true
		case s.kind == cmdSend && s.hasProperty(protocol.HeaderAttempt, "2"):
			copies[at] = true
		case s.kind == cmdAck && slices.ContainsFunc(s.messages, func(id string) bool { return originals[id] }):
			settled <- fmt.Sprint(s.messages)
		case s.kind == cmdSendReceipt && copies[at]:
			held <- true
			return true
		}
		return false
	})
	handled := make(chan int, 100)
	harness.Work(p, p.client, "unconfirmed", "tasks", func(_ context.Context, d *client.Delivery) error {
		handled <- d.Attempt
		if d.Attempt == 1 {
			return errFails
		}
		return nil
	})
	p.publish(client.Queue("unconfirmed", "tasks"), "x")
	harness.Receive(p, "the first attempt", handled)
	harness.Receive(p, "the receipt of the copy", held)
	if n := p.backlog("queue:unconfirmed:tasks", "waybill"); n < 1 || len(settled) > 0 {
		p.Errorf("original was acknowledged too early: backlog %d, %d acknowledgments", n, len(settled))
	}
	tap.hold(nil)
	tap.Cut()
	tap.Restore()
	harness.Await(p, "the second attempt", func() bool { return harness.Receive(p, "an attempt", handled) == 2 })
	p.awaitSettled("unconfirmed", "tasks", 0)
	harness.Await(p, "the queue to be empty", func() bool { return p.backlog("queue:unconfirmed:tasks", "waybill") == 0 })
}

// redeliveredOnSameConnection checks that the running handler's outcome settles a redelivery by the broker,
// and that the mesh's own retry copy is not mistaken for a redelivery.
func (p *fixture) redeliveredOnSameConnection(tap *wiretap) {
	const topic = "queue:reissued:tasks"
	deliveries, _ := p.work("reissued", "tasks", client.Concurrency(2))
	p.publish(client.Queue("reissued", "tasks"), "x")
	first := harness.Receive(p, "the message", deliveries)
	tap.forceRedelivery(p.T, p.topic(topic))
	tap.awaitUnacknowledged(p.T, p.topic(topic), 1)
	later := p.publish(client.Queue("reissued", "tasks"), "behind the redelivery")
	second := harness.Receive(p, "the later message", deliveries)
	if second.ID != later.MessageID {
		p.Errorf("got message %s, want %s", second.ID, later.MessageID)
	}
	second.End <- nil
	first.End <- errFails
	third := harness.Receive(p, "the copy", deliveries)
	if third.Attempt != 2 {
		p.Errorf("got a retry copy at attempt %d, want 2", third.Attempt)
	}
	third.End <- nil
	p.awaitSettled("reissued", "tasks", 0)
	if n := p.mesh.Queue("reissued", "tasks").Counters; n[wire.CountAcknowledged] != 2 || n[wire.CountRetried] != 1 {
		p.Errorf("unexpected counters %v", n)
	}
	harness.Await(p, "the queue to be empty", func() bool { return p.backlog(topic, "waybill") == 0 })
}

// connectionCut checks that deliveries from a closed connection are never acknowledged, even under
// load, that their handlers run once, and that each cut causes only one reconnect.
func (p *fixture) connectionCut(tap *wiretap) {
	const inFlight, cuts, topic = 100, 4, "queue:cut:tasks"
	deliveries, _ := p.work("cut", "tasks", client.Concurrency(inFlight))
	for range inFlight {
		p.publish(client.Queue("cut", "tasks"), "x")
	}
	running := make([]harness.ManualDelivery, inFlight)
	for i := range running {
		running[i] = harness.Receive(p, "a handler to run", deliveries)
	}
	connections, left := 0, inFlight
	for ending := range slices.Chunk(running, inFlight/cuts) {
		connections = max(connections, tap.ConnCount())
		tap.Cut()
		for _, d := range ending {
			d.End <- nil
		}
		tap.Restore()
		left -= len(ending)
		harness.Await(p, "the redeliveries to be settled", func() bool { return int(p.backlog(topic, "waybill")) == left })
		tap.awaitUnacknowledged(p.T, p.topic(topic), left)
	}
	if n := p.mesh.Queue("cut", "tasks").Counters; len(deliveries) > 0 || n[wire.CountAcknowledged] != inFlight {
		p.Errorf("got %d repeated handlers and the counters %v, want none and %d acknowledged", len(deliveries), n, inFlight)
	}
	p.awaitSettled("cut", "tasks", 0)
	if again := tap.ConnCount(); again > 2*connections {
		p.Errorf("opened %d connections in total, %d before the last of %d cuts", again, connections, cuts)
	}
	if lost := p.mesh.Counter(wire.CountLost); lost != 0 {
		p.Errorf("got %d lost outcomes, want 0", lost)
	}
}
