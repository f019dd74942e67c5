//go:build integration

package rabbitmq_test

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// pikaMessages checks that the messages of Python's client arrive byte for byte, also after a retry.
func (p *fixture) pikaMessages() {
	deliveries := p.work("pika", "r", client.Backoff(10*time.Millisecond))
	p.awaitDepth("queue:pika:r", 0)
	cmd := exec.CommandContext(p.Context(), harness.Python(p, "pika==1.5.2"), "testdata/producer.py", p.amqp, "queue:pika:r")
	cmd.Stderr = p.Output()
	out, err := cmd.Output()
	if err != nil {
		p.Fatalf("the Python producer failed: %v", err)
	}
	want := make(map[string]bool)
	for hash := range strings.FieldsSeq(string(out)) {
		want[hash+" attempt 1"], want[hash+" attempt 2"] = true, true
	}
	for len(want) > 0 {
		d := harness.Receive(p, "a foreign message", deliveries)
		got := fmt.Sprintf("%x attempt %d", sha256.Sum256(d.Data), d.Attempt)
		if !want[got] {
			p.Fatalf("got attempt %d of the altered or repeated payload %.40q", d.Attempt, d.Data)
		}
		delete(want, got)
		if d.Attempt == 1 {
			d.End <- errFails
		} else {
			d.End <- nil
		}
	}
	p.mesh.AwaitDead("pika", "r", 0)
}

// copiedHeaders checks that external messages (published by a program other than Waybill) that
// reuse another message's id and headers are treated as distinct messages.
func (p *fixture) copiedHeaders() {
	id := p.publish("split", "whole", "x")
	whole, there, err := p.channel().Get("queue:split:whole", true)
	if err != nil || !there {
		p.Fatalf("the message is not there (%v)", err)
	}
	deliveries := p.work("split", "parts")
	for _, part := range []string{"1", "2", "3"} {
		p.put("queue:split:parts", amqp.Publishing{MessageId: whole.MessageId, Headers: whole.Headers, Body: []byte(part)})
		d := harness.Receive(p, "part "+part, deliveries)
		if d.ID == id || d.Header("X-Amqp-Message-Id") != id {
			p.Errorf("part %s of %s has id %s and original id %q", part, id, d.ID, d.Header("X-Amqp-Message-Id"))
		}
		d.End <- nil
	}
}

// identicalDeadLetters checks that identical external dead letters are all redriven.
func (p *fixture) identicalDeadLetters() {
	deliveries := p.work("twins", "r")
	p.publish("twins", "r", "x")
	harness.Receive(p, "a delivery", deliveries).End <- client.Reject(errFails)
	for range 2 {
		p.put("queue:twins:r.dlq", amqp.Publishing{Body: []byte("tick")})
	}
	p.awaitDepth("queue:twins:r.dlq", 3)
	if n, err := p.mesh.Redrive(wire.DLQOpRequest{Queue: "/queue/twins/r"}); n != 3 || err != nil {
		p.Fatalf("%d redriven (%v)", n, err)
	}
	for range 3 {
		harness.Receive(p, "a redriven message", deliveries).End <- nil
	}
}

// externalMessageKeepsAttempts checks that an external message in a FIFO queue keeps its attempt
// count when it is requeued on the broker.
func (p *fixture) externalMessageKeepsAttempts() {
	opts := []client.WorkOption{client.FIFO(), client.Backoff(10 * time.Millisecond)}
	deliveries, w := harness.WorkManually(p, p.client, "kept", "r", opts...)
	p.put("queue:kept:r", amqp.Publishing{Body: []byte("tick")})
	harness.Receive(p, "the first attempt", deliveries).End <- errFails
	harness.Receive(p, "the second attempt", deliveries)
	_ = w.Stop(p.Context()) // the drain timeout expires
	p.awaitDepth("queue:kept:r", 1)
	d := harness.Receive(p, "the second attempt again", p.work("kept", "r", opts...))
	if d.Attempt != 2 {
		p.Errorf("got attempt %d, want 2", d.Attempt)
	}
	d.End <- nil
}

// If the connection drops while an external message is being dead-lettered and the dead letter is
// lost, the message is redelivered under a new id. Its FIFO message group must not stay blocked.
func TestBlockedGroup_RecoversFromLostDeadLetter(t *testing.T) {
	t.Parallel()
	server := live.SharedRabbitMQ(t)
	at := server.VirtualHost(t)
	written, cut := make(chan struct{}, 1), make(chan struct{})
	link := harness.NewTap(t, server.Address(), func() func(harness.Direction, []byte) {
		return func(_ harness.Direction, passes []byte) {
			if bytes.Contains(passes, []byte(errFails.Error())) {
				select {
				case written <- struct{}{}:
				default:
				}
				<-cut
			}
		}
	})
	m := harness.Start(t, harness.OnRabbitMQ(t, strings.Replace(at, server.Address(), link.Address(), 1))...)
	p := &fixture{T: t, mesh: m, server: server, amqp: at, client: m.Connect()}
	deliveries := p.work("blocked", "r", client.FIFO(), client.OnDeadLetter(protocol.DeadLetterBlock))
	p.put("queue:blocked:r", amqp.Publishing{Body: []byte("tick")})
	harness.Receive(t, "the message", deliveries).End <- client.Reject(errFails)
	harness.Receive(t, "its dead letter to be written", written)
	link.Cut()
	close(cut)
	harness.Receive(t, "the message again", deliveries).End <- nil
	m.AwaitDead("blocked", "r", 0)
}
