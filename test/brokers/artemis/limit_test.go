//go:build integration

package artemis_test

import (
	"context"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestVersion_IsListed(t *testing.T) {
	t.Parallel()
	newFixture(t, shared(t), shared(t).URL()).mesh.CheckVersion("artemis", live.ArtemisRelease()+".")
}

// The acceptor of broker.xml has room for the largest payload, also in a dead letter.
func TestFrameLimit_CanBeRaised(t *testing.T) {
	t.Parallel()
	p := newFixture(t, shared(t), shared(t).URL())
	p.handle("raised", "large", func(context.Context, *client.Delivery) error { return client.Reject(errFails) })
	p.publish(client.Queue("raised", "large"), strings.Repeat("x", protocol.DefaultMaxPayload))
	p.awaitSettled("raised", "large", 1)
	harness.Await(t, "the dead letter on the broker", func() bool { return p.server.Depth(t, "raised/large.dlq") == 1 })
}

// frameLimit is the default of stompMaxFrameSize.
const frameLimit = 1 << 20

// newLimitedFixture starts a mesh on the acceptor that has the default frame limit. The broker is private, because the
// tests of the shared one fail if its log shows a refused frame.
func newLimitedFixture(t *testing.T) *fixture {
	t.Helper()
	server := live.StartArtemis(t)
	return newFixture(t, server, server.PlainURL())
}

func TestFrameLimit_RefusesOnlyLargeMessages(t *testing.T) {
	t.Parallel()
	p := newLimitedFixture(t)
	if _, err := p.client.Observe(t.Context(), "limited", func(context.Context, *client.Delivery) error { return nil }, client.ObserverID("a")); err != nil {
		t.Fatal(err)
	}
	if live.ArtemisRelease() == "2.44" { // it has no limit, so the driver must not assume one
		p.publish(client.Topic("limited"), strings.Repeat("x", frameLimit))
	} else {
		p.mesh.CheckSizeLimit(client.Topic("limited"), make([]byte, frameLimit), "stompMaxFrameSize")
	}

	// The sizes approach the limit, so that some frames exceed it only by their headers.
	stored := 0
	for size := frameLimit - 1024; size < frameLimit; size += 16 {
		_, err := p.client.Publish(t.Context(), client.Topic("limited"), make([]byte, size))
		if err == nil {
			stored++
		} else if protocol.CodeOf(err) != protocol.CodePayloadTooLarge {
			t.Errorf("got %v for %d bytes, want success or PAYLOAD_TOO_LARGE", err, size)
		}
	}
	if stored == 0 {
		t.Error("got no stored message, want those that fit with their headers")
	}
	p.failLargeMessage("known")
}

// The broker reveals its limit by refusing the retry, after the driver has encoded it.
func TestFrameLimit_MovesRefusedCopyToMesh(t *testing.T) {
	t.Parallel()
	newLimitedFixture(t).failLargeMessage("unknown")
}

// failLargeMessage sends a message that fits into a frame only without Waybill's headers, and checks that it gets its
// retry and its dead letter.
func (p *fixture) failLargeMessage(route string) {
	p.Helper()
	taken, _ := p.work("limited", route, client.MaxRetries(2))
	p.publish(client.Queue("limited", route), "creates the queue")
	harness.Receive(p, "the first message", taken).End <- nil
	const size = frameLimit - 200
	putSTOMP(p.T, p.server.PlainURL(), "/queue/limited/"+route, map[string]any{"destination-type": "ANYCAST"}, make([]byte, size))
	for range 2 {
		d := harness.Receive(p, "an attempt", taken)
		if len(d.Data) != size {
			p.Errorf("got %d bytes, want %d", len(d.Data), size)
		}
		d.End <- errFails
	}
	p.awaitSettled("limited", route, 1)
}

func TestFrameLimit_DoesNotBlockFollowUp(t *testing.T) {
	t.Parallel()
	p := newLimitedFixture(t)
	const size = frameLimit - 100
	p.handle("followed", "first", func(_ context.Context, d *client.Delivery) error { return d.Emit("second", make([]byte, size)) })
	taken, _ := p.work("followed", "second")
	p.publish(client.Queue("followed", "first"), "x")
	d := harness.Receive(t, "the follow-up", taken)
	if len(d.Data) != size {
		t.Errorf("got %d bytes, want %d", len(d.Data), size)
	}
	d.End <- nil
	p.awaitSettled("followed", "second", 0)
}
