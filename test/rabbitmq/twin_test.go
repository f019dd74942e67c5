package rabbitmq_test

import (
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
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
