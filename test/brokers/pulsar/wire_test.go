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
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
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

// redeliveredOnSameConnection checks that a redelivery by the broker replaces the first delivery,
// and that the mesh's own retry copy is not mistaken for a redelivery.
func (p *fixture) redeliveredOnSameConnection(tap *wiretap) {
	const topic = "queue:reissued:tasks"
	deliveries, _ := p.work("reissued", "tasks", client.Concurrency(2))
	p.publish(client.Queue("reissued", "tasks"), "x")
	first := harness.Receive(p, "the message", deliveries)
	before := p.mesh.Counter(wire.CountSuperseded)
	tap.forceRedelivery(p.T, p.topic(topic))
	second := harness.Receive(p, "the message again", deliveries)
	if second.ID != first.ID || second.Attempt != 1 {
		p.Errorf("got redelivery %s at attempt %d, want %s at attempt 1", second.ID, second.Attempt, first.ID)
	}
	first.End <- nil
	harness.Await(p, "the first outcome to be superseded", func() bool { return p.mesh.Counter(wire.CountSuperseded) > before })
	if n := p.backlog(topic, "waybill"); n != 1 {
		p.Errorf("superseded outcome settled the message: backlog %d, want 1", n)
	}
	second.End <- errFails
	third := harness.Receive(p, "the copy", deliveries)
	if third.Attempt != 2 {
		p.Errorf("got a retry copy at attempt %d, want 2", third.Attempt)
	}
	third.End <- nil
	p.awaitSettled("reissued", "tasks", 0)
	if n := p.mesh.Queue("reissued", "tasks").Counters; n[wire.CountAcknowledged] != 1 || n[wire.CountRetried] != 1 {
		p.Errorf("unexpected counters %v", n)
	}
	harness.Await(p, "the queue to be empty", func() bool { return p.backlog(topic, "waybill") == 0 })
}

// connectionCut checks that deliveries from a closed connection are never acknowledged, even under
// load, and that each cut causes only one reconnect.
func (p *fixture) connectionCut(tap *wiretap) {
	const inFlight, cuts = 100, 3
	deliveries, _ := p.work("cut", "tasks", client.Concurrency(inFlight))
	for range inFlight {
		p.publish(client.Queue("cut", "tasks"), "x")
	}
	connections := 0
	for range cuts {
		var running []harness.ManualDelivery
		for range inFlight {
			d := harness.Receive(p, "a handler to run", deliveries)
			if d.Attempt != 1 {
				p.Errorf("got attempt %d without a failure, want 1", d.Attempt)
			}
			running = append(running, d)
		}
		connections = max(connections, tap.ConnCount())
		before := p.mesh.Counter(wire.CountSuperseded)
		tap.Cut()
		harness.Await(p, "the mesh to drop its in-flight deliveries", func() bool { return p.mesh.Queue("cut", "tasks").InFlight == 0 })
		for _, d := range running {
			d.End <- nil
		}
		harness.Await(p, "the outcomes to be superseded", func() bool { return p.mesh.Counter(wire.CountSuperseded) >= before+inFlight })
		tap.Restore()
	}
	harness.AwaitWithin(p, 2*harness.Timeout, "all messages to be handled", func() bool {
		for len(deliveries) > 0 {
			(<-deliveries).End <- nil
		}
		return p.mesh.Queue("cut", "tasks").Counters[wire.CountAcknowledged] == inFlight
	})
	p.awaitSettled("cut", "tasks", 0)
	if again := tap.ConnCount(); again > 2*connections {
		p.Errorf("opened %d connections in total, %d before the last of %d cuts", again, connections, cuts)
	}
	if lost := p.mesh.Counter(wire.CountLost); lost != 0 {
		p.Errorf("got %d lost outcomes, want 0", lost)
	}
}
