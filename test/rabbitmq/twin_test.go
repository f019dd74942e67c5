//go:build integration

package rabbitmq_test

import (
	"bytes"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// headersPassedOn: parts that a program has made of a message, with its id and headers, are
// messages of their own.
func (p *place) headersPassedOn() {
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
			p.Errorf("part %s of %s is %s, and was %q", part, id, d.ID, d.Header("X-Amqp-Message-Id"))
		}
		d.End <- nil
	}
}

// twinLetters: strangers' dead letters that are alike in everything are all redriven.
func (p *place) twinLetters() {
	deliveries := p.work("twins", "r")
	p.publish("twins", "r", "x")
	harness.Receive(p, "a delivery", deliveries).End <- client.Reject(errFails)
	for range 2 {
		p.put("queue:twins:r.dlq", amqp.Publishing{Body: []byte("tick")})
	}
	p.awaitDepth("queue:twins:r.dlq", 3)
	if n, err := p.mesh.Redrive(protocol.DeadActRequest{Queue: "/queue/twins/r"}); n != 3 || err != nil {
		p.Fatalf("%d redriven (%v)", n, err)
	}
	for range 3 {
		harness.Receive(p, "a letter again", deliveries).End <- nil
	}
}

// twinKeepsItsTries: a stranger's message that has failed in its place does not begin
// anew when the broker has had it back.
func (p *place) twinKeepsItsTries() {
	opts := []client.WorkOption{client.FIFO(), client.Backoff(10 * time.Millisecond)}
	deliveries, w := harness.Take(p, p.client, "kept", "r", opts...)
	p.put("queue:kept:r", amqp.Publishing{Body: []byte("tick")})
	harness.Receive(p, "the first attempt", deliveries).End <- errFails
	harness.Receive(p, "the second attempt", deliveries)
	_ = w.Stop(p.Context()) // which has no time to drain
	p.awaitDepth("queue:kept:r", 1)
	d := harness.Receive(p, "the second attempt again", p.work("kept", "r", opts...))
	if d.Attempt != 2 {
		p.Errorf("it comes as attempt %d", d.Attempt)
	}
	d.End <- nil
}

// A group does not wait for ever for a stranger's dead letter that was lost with the
// connection: the message comes again, under another id.
func TestBlockedByALetterThatNeverCame(t *testing.T) {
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
	p := &place{T: t, mesh: m, server: server, amqp: at, client: m.Connect()}
	deliveries := p.work("blocked", "r", client.FIFO(), client.OnDeadLetter(protocol.DeadLetterBlock))
	p.put("queue:blocked:r", amqp.Publishing{Body: []byte("tick")})
	harness.Receive(t, "the message", deliveries).End <- client.Reject(errFails)
	harness.Receive(t, "its dead letter to be written", written)
	link.Cut()
	close(cut)
	harness.Receive(t, "the message again", deliveries).End <- nil
	m.AwaitDead("blocked", "r", 0)
}
