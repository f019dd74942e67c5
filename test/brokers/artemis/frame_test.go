//go:build integration

package artemis_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// testFrames checks the STOMP frames exchanged between a mesh and its broker.
func testFrames(t *testing.T, server *live.Artemis) {
	tap := newTap(t, server)
	p := newFixture(t, server, tap.url())
	for name, test := range map[string]func(*fixture, *wiretap){
		"Outcomes": (*fixture).outcomeFrames, "RedeliveredOnSameConnection": (*fixture).redeliveredOnSameConnection,
		"CopyUnconfirmed": (*fixture).copyUnconfirmed, "CopyUnwritten": (*fixture).copyUnwritten, "PublishUnconfirmed": (*fixture).publishUnconfirmed,
	} {
		t.Run(name, func(t *testing.T) {
			test(&fixture{T: t, mesh: p.mesh.For(t), server: server, client: p.client}, tap)
		})
	}
	if ids := tap.Violations(); len(ids) > 0 {
		t.Errorf("stale frames were sent to the broker: %v", ids)
	}
	p.checkNoErrorFrames()
}

// outcomeFrames checks that no outcome causes a NACK, transaction or ERROR frame, that every SEND
// is persistent and requests a receipt, and that timestamps include a time zone.
func (p *fixture) outcomeFrames(tap *wiretap) {
	p.handle("frames", "tasks", func(_ context.Context, d *client.Delivery) error {
		switch {
		case string(d.Data) == "rejected":
			return client.Reject(errFails)
		case string(d.Data) == "failed" && d.Attempt < 3:
			return errFails
		}
		return nil
	}, client.Backoff(50*time.Millisecond))
	for _, data := range []string{"acknowledged", "rejected", "failed"} {
		p.publish(client.Queue("frames", "tasks"), data)
	}
	p.awaitSettled("frames", "tasks", 1)
	for _, f := range tap.frames(frame.NACK, frame.BEGIN, frame.COMMIT, frame.ABORT, frame.ERROR) {
		p.Errorf("unexpected frame %s %v", f.Command, f.Header)
	}
	for _, f := range tap.frames(frame.SEND) {
		if to := f.Header.Get(frame.Destination); strings.Contains(to, "frames") && (f.Header.Get(frame.Receipt) == "" || f.Header.Get("persistent") != "true") {
			p.Errorf("SEND to %s is not persistent or requests no receipt: %v", to, f.Header)
		}
	}
	for _, f := range tap.frames(frame.CONNECTED) {
		if got := f.Header.Get(frame.Version); got != "1.1" {
			p.Errorf("got STOMP version %s, want 1.1, with which a lost connection strands no message", got)
		}
	}
	subscribed := 0
	for _, f := range tap.frames(frame.SUBSCRIBE) {
		if strings.Contains(f.Header.Get(frame.Destination), "frames") {
			subscribed++
			p.checkTimestamps(f)
		}
	}
	if subscribed == 0 {
		p.Error("got no SUBSCRIBE frame for the queue")
	}
}

// checkTimestamps checks that f has at least one timestamp header and that all are in RFC 3339
// format.
func (p *fixture) checkTimestamps(f *frame.Frame) {
	p.Helper()
	found := 0
	for i := range f.Header.Len() {
		name, value := f.Header.GetAt(i)
		if !strings.Contains(name, "timestamp") {
			continue
		}
		found++
		if _, err := time.Parse(time.RFC3339, value); err != nil {
			p.Errorf("%s has an invalid %s: %v", f.Command, name, err)
		}
	}
	if found == 0 {
		p.Errorf("there is no timestamp in %v", f.Header)
	}
}

// copyUnconfirmed checks that a failed message stays on the broker until the broker confirms its
// retry copy, the new message that carries the next attempt. If the connection drops meanwhile, the
// failed attempt does not run again, because the router knows its outcome.
func (p *fixture) copyUnconfirmed(tap *wiretap) { p.copyInterrupted(tap, "unconfirmed", frame.RECEIPT) }

// copyUnwritten is like copyUnconfirmed, but the retry copy never reaches the broker.
func (p *fixture) copyUnwritten(tap *wiretap) { p.copyInterrupted(tap, "unwritten", frame.SEND) }

// copyInterrupted drops the retry copy or its receipt and then cuts the connections.
func (p *fixture) copyInterrupted(tap *wiretap, execution, lost string) {
	const backoff = time.Second
	stopped := tap.holdNext(lost, func(f *frame.Frame) bool { return f.Header.Get(protocol.HeaderAttempt) == "2" })
	deliveries, _ := p.work(execution, "tasks", client.Backoff(backoff))
	p.publish(client.Queue(execution, "tasks"), "x")
	first := harness.Receive(p, "the first attempt", deliveries)
	failed := time.Now()
	first.End <- errFails
	harness.Receive(p, "the copy to be interrupted", stopped)
	if q := p.server.Queues(p)[execution+"/tasks"]; q.Delivering != 1 {
		p.Errorf("original was acknowledged before its copy was confirmed: %+v", q)
	}
	tap.Cut()
	tap.Restore()
	second := harness.Receive(p, "the second attempt", deliveries)
	if waited := time.Since(failed); second.Attempt != 2 || waited < backoff {
		p.Errorf("got attempt %d after %v, want attempt 2 after the backoff", second.Attempt, waited)
	}
	second.End <- nil
	p.awaitSettled(execution, "tasks", 0)
	p.awaitDrained(execution + "/tasks")
	if q := p.mesh.Queue(execution, "tasks"); q.Counters[wire.CountDelivered] != 2 || q.Counters[wire.CountRetried] != 1 {
		p.Errorf("unexpected counters %v", q.Counters)
	}
}

// publishUnconfirmed checks that a publish whose receipt was lost is delivered once after it is
// retried with the same dedup id.
func (p *fixture) publishUnconfirmed(tap *wiretap) {
	stopped := tap.holdNext(frame.RECEIPT, func(f *frame.Frame) bool { return string(f.Body) == "in doubt" })
	publish := func() error {
		_, err := p.client.Publish(p.Context(), client.Queue("doubt", "tasks"), []byte("in doubt"), client.DedupID("once"))
		return err
	}
	result := make(chan error, 1)
	go func() { result <- publish() }()
	harness.Receive(p, "the receipt to be lost", stopped)
	tap.Cut()
	tap.Restore()
	if harness.Receive(p, "the publish result", result) != nil { // a nil result means that the client's own retry succeeded
		harness.Await(p, "the publish retry to succeed", func() bool { return publish() == nil })
	}
	harness.Await(p, "both copies to be on the broker", func() bool { return p.server.Depth(p, "doubt/tasks") == 2 })
	deliveries, _ := p.work("doubt", "tasks")
	harness.Receive(p, "the message", deliveries).End <- nil
	p.awaitSettled("doubt", "tasks", 0)
	p.awaitDrained("doubt/tasks")
	if q := p.mesh.Queue("doubt", "tasks"); q.Counters[wire.CountDelivered] != 1 || q.Counters[wire.CountPublished] != 1 {
		p.Errorf("unexpected counters %v", q.Counters)
	}
}

// testConnectionCut checks that deliveries from a closed connection are never acknowledged, even
// under load, that their handlers run once, and that each cut causes only one reconnect.
func testConnectionCut(t *testing.T, server *live.Artemis) {
	const inFlight, cuts = 100, 4
	tap := newTap(t, server)
	p := newFixture(t, server, tap.url())
	deliveries, _ := p.work("cut", "tasks", client.Concurrency(inFlight))
	for range inFlight {
		p.publish(client.Queue("cut", "tasks"), "x")
	}
	connections, left := 0, inFlight
	for ending := range slices.Chunk(p.take(deliveries, inFlight), inFlight/cuts) {
		connections = max(connections, tap.ConnCount())
		tap.Cut()
		harness.Await(t, "the broker to be unavailable", func() bool { return !p.mesh.Ready() })
		for _, d := range ending {
			d.End <- nil
		}
		tap.Restore()
		left -= len(ending)
		harness.Await(t, "the redeliveries to be settled", func() bool { return int(server.Depth(t, "cut/tasks")) == left && p.mesh.Ready() })
	}
	if n := p.mesh.Queue("cut", "tasks").Counters; len(deliveries) > 0 || n[wire.CountAcknowledged] != inFlight {
		t.Errorf("got %d repeated handlers and the counters %v, want none and %d acknowledged", len(deliveries), n, inFlight)
	}
	p.awaitSettled("cut", "tasks", 0)
	if again := tap.ConnCount(); again > 2*connections {
		t.Errorf("opened %d connections in total, %d before the last of %d cuts", again, connections, cuts)
	}
	if lost := p.mesh.Counter(wire.CountLost); lost != 0 {
		t.Errorf("got %d lost outcomes, want 0", lost)
	}
	if ids := tap.Violations(); len(ids) > 0 {
		t.Errorf("stale frames were sent to the broker: %v", ids)
	}
	p.checkNoErrorFrames()
}

// take receives n deliveries and checks that each is a first attempt.
func (p *fixture) take(deliveries <-chan harness.ManualDelivery, n int) (taken []harness.ManualDelivery) {
	p.Helper()
	for range n {
		d := harness.Receive(p, "a handler to run", deliveries)
		if d.Attempt != 1 {
			p.Errorf("got attempt %d without a failure, want 1", d.Attempt)
		}
		taken = append(taken, d)
	}
	return taken
}
