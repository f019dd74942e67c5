//go:build integration

package rabbitmq_test

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// holdingQueue checks the queue in which failed messages wait for their retry. It must not
// expire, because RabbitMQ counts an outage as idle time. No queue may have a delivery limit.
func (p *fixture) holdingQueue() {
	const execution, prefix = "holding", "queue:holding:r"
	p.publish(execution, "r", "x")
	deliveries := p.work(execution, "r", client.Backoff(time.Hour), client.MaxRetries(2))
	d := harness.Receive(p, "a delivery", deliveries)
	d.End <- errFails
	holding := prefix + ".retry." + strconv.FormatInt(time.Hour.Milliseconds(), 10)
	p.awaitDepth(holding, 1)
	seen := 0
	for _, q := range p.queues() {
		if !strings.HasPrefix(q.Name, prefix) {
			continue
		}
		seen++
		if limit, limited := q.Arguments["x-delivery-limit"]; limited && limit != float64(-1) {
			p.Errorf("%s has a limit of deliveries: %v", q.Name, limit)
		}
		if q.Type != "quorum" {
			p.Errorf("%s is a %s queue", q.Name, q.Type)
		}
		if q.Name == holding {
			ttl, _ := q.Arguments["x-message-ttl"].(float64)
			if expires := q.Arguments["x-expires"]; ttl != float64(time.Hour.Milliseconds()) || expires != nil {
				p.Errorf("got the message TTL %v ms and the expiry %v in %s, want one hour and none", ttl, expires, q.Name)
			}
		}
	}
	if seen < 2 {
		p.Errorf("%d queues", seen)
	}
}

// expiringHoldingQueue checks that retries avoid an existing holding queue that would expire with its messages.
func (p *fixture) expiringHoldingQueue() {
	const queue, delay = "queue:expiring:r", int64(3_600_000)
	args := amqp.Table{
		"x-queue-type": "quorum", "x-message-ttl": delay, "x-expires": 26 * delay, "x-overflow": "reject-publish",
		"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue, "x-dead-letter-strategy": "at-least-once",
	}
	if live.RabbitMQMajor() == "4" {
		args["x-delivery-limit"] = int64(-1)
	}
	if _, err := p.channel().QueueDeclare(queue+".retry.3600000", true, false, false, false, args); err != nil {
		p.Fatal(err)
	}
	deliveries := p.work("expiring", "r", client.Backoff(time.Hour), client.MaxRetries(2))
	for n := 1; n <= 2; n++ {
		p.publish("expiring", "r", "x")
		harness.Receive(p, "a delivery", deliveries).End <- errFails
		p.awaitDepth(queue+".retry.3600001", n)
	}
}

// invalidNames checks that names that RabbitMQ cannot use are rejected before any queue is
// declared.
func (p *fixture) invalidNames() {
	for _, route := range []string{"a b", "a#", "ä", "a*", "a.dlq", "a.retry.5"} {
		_, err := p.client.Publish(p.Context(), client.Queue("names", route), nil)
		if protocol.CodeOf(err) != protocol.CodeInvalidName {
			p.Errorf("route %q: %v", route, err)
		}
	}
	handle := func(context.Context, *client.Delivery) error { return nil }
	long := strings.Repeat("k", 200)
	_, observed := p.client.Observe(p.Context(), "names."+long[:50], handle, client.ObserverID(long))
	_, worked := p.client.Work(p.Context(), "names", long+"."+long, handle)
	for what, err := range map[string]error{"an observer": observed, "a worker": worked} {
		if protocol.CodeOf(err) != protocol.CodeInvalidName {
			p.Errorf("%s of a queue with too long a name: %v", what, err)
		}
	}
	for _, q := range p.queues() {
		if strings.HasPrefix(q.Name, "queue:names:") {
			p.Errorf("%s was declared", q.Name)
		}
	}
}

// missingDeadLetters checks that DLQ commands on an unknown queue do not disturb other consumers.
func (p *fixture) missingDeadLetters() {
	deliveries := p.work("missing", "r")
	for _, args := range [][]string{{"dlq", "ls", "missing/nothing"}, {"dlq", "redrive", "missing/nothing"}, {"dlq", "discard", "missing/nothing"}} {
		// The CLI checks the name only after the operation has returned an empty result.
		if r := p.mesh.Run(args...); r.Code != 6 || !strings.Contains(r.Stderr, "unknown queue") {
			p.Errorf("%v: %+v", args, r)
		}
	}
	if n := p.depth("queue:missing:nothing.dlq"); n > 0 {
		p.Errorf("%d dead letters", n)
	}
	p.publish("missing", "r", "x")
	d := harness.Receive(p, "a delivery to the other consumer", deliveries)
	d.End <- nil
}

// operatorPolicy checks that a delivery-limit policy does not override the mesh's retry limit.
func (p *fixture) operatorPolicy() {
	p.server.Admin(p, http.MethodPut, "/api/policies/"+p.vhost()+"/limited",
		map[string]any{"pattern": "^queue:limited:", "definition": map[string]any{"delivery-limit": 1}, "apply-to": "queues"}, nil)
	id := p.publish("limited", "r", "x")
	deliveries := p.work("limited", "r", client.MaxRetries(3), client.Backoff(10*time.Millisecond))
	for attempt := 1; attempt <= 3; attempt++ {
		d := harness.Receive(p, "an attempt", deliveries)
		if d.Attempt != attempt || d.ID != id {
			p.Errorf("attempt %d of %s, want %d of %s", d.Attempt, d.ID, attempt, id)
		}
		d.End <- errFails
	}
	p.awaitDepth("queue:limited:r.dlq", 1)
}

// queueDeleted checks that a deleted queue is redeclared and that the next confirmed publish is
// stored in it.
func (p *fixture) queueDeleted() {
	const queue = "queue:deleted:r"
	p.publish("deleted", "r", "1")
	p.awaitDepth(queue, 1)
	if _, err := p.channel().QueueDelete(queue, false, false, false); err != nil {
		p.Fatal(err)
	}
	id := p.publish("deleted", "r", "2")
	deliveries := p.work("deleted", "r")
	d := harness.Receive(p, "a delivery", deliveries)
	if d.ID != id || string(d.Data) != "2" {
		p.Errorf("got %q, want \"2\"", d.Data)
	}
	d.End <- nil
}

// externalQueue describes a queue that was declared outside the mesh.
type externalQueue struct {
	route                            string
	transient, autoDelete, exclusive bool // transient means not durable
	args                             amqp.Table
	dead                             bool   // declare the route's DLQ instead of its main queue
	refused                          string // expected error fragment; empty if the queue is usable
}

var externalQueues = []externalQueue{
	{route: "ttl", args: amqp.Table{"x-message-ttl": int32(3_600_000)}, refused: "x-message-ttl is 3600000"},
	{route: "expires", args: amqp.Table{"x-queue-type": "quorum", "x-expires": int64(3_600_001)}, refused: "x-expires is 3600001"},
	{route: "length", args: amqp.Table{"x-max-length": int32(1000)}, refused: "x-max-length is 1000"},
	{route: "bytes", args: amqp.Table{"x-max-length-bytes": int32(9000), "x-overflow": "drop-head", "x-dead-letter-exchange": "theirs"}, refused: "x-max-length-bytes is 9000"},
	{route: "many", args: amqp.Table{"x-queue-mode": "lazy", "x-max-priority": uint8(5), "x-dead-letter-exchange": "theirs", "x-dead-letter-routing-key": "7", "x-message-ttl": int32(3_600_002)}, refused: "x-message-ttl is 3600002"},
	{route: "passing", transient: true, refused: "durable is false"},
	{route: "auto", autoDelete: true, refused: "auto_delete is true"},
	{route: "exclusive", exclusive: true, refused: "exclusive is true"},
	{route: "stream", args: amqp.Table{"x-queue-type": "stream"}, refused: "x-queue-type is stream"},
	{route: "limit", args: amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": int32(5)}, refused: "x-delivery-limit is 5"},
	{route: "letters", dead: true, args: amqp.Table{"x-message-ttl": int32(3_600_003)}, refused: "x-message-ttl is 3600003"},
	{route: "classic"},
	{route: "full", args: amqp.Table{"x-max-length": int32(1000), "x-overflow": "reject-publish"}},
	{route: "limit-to-letters", args: amqp.Table{
		"x-queue-type": "quorum", "x-delivery-limit": int32(5), "x-dead-letter-exchange": "iii.dlx", "x-dead-letter-routing-key": "queue:others:limit-to-letters.dlq",
	}},
}

func (q *externalQueue) name() string {
	if q.dead {
		return "queue:others:" + q.route + ".dlq"
	}
	return "queue:others:" + q.route
}

// lossyQueues checks that a queue that could lose confirmed messages is rejected with its name and
// the offending argument, and that safe queues are used. After such a queue is deleted, the mesh
// redeclares it correctly.
func (p *fixture) lossyQueues() {
	ch := p.channel()
	for i := range externalQueues {
		q := &externalQueues[i]
		if _, err := ch.QueueDeclare(q.name(), !q.transient, q.autoDelete, q.exclusive, false, q.args); err != nil {
			p.Fatalf("%s: %v", q.name(), err)
		}
	}
	p.put("queue:others:ttl", amqp.Publishing{Body: []byte("theirs")})
	deliveries := p.work("others", "ttl")
	publish := func(q *externalQueue) error {
		return harness.TryPublish(p, p.client, client.Queue("others", q.route), "ours")
	}
	for i := range externalQueues {
		q := &externalQueues[i]
		err := publish(q)
		out := fmt.Sprint(err)
		switch {
		case q.refused == "" && err != nil:
			p.Errorf("%s was rejected: %v", q.name(), err)
		case q.refused != "" && (protocol.CodeOf(err) != protocol.CodeConflict || !strings.Contains(out, q.name()) || !strings.Contains(out, q.refused)):
			p.Errorf("%s: %v, want %s", q.name(), err, q.refused)
		}
		if n := p.externalDepth(ch, q); n > 0 && q.refused != "" && q.route != "ttl" {
			p.Errorf("%s holds %d messages", q.name(), n)
		}
	}
	for i := range externalQueues {
		if q := &externalQueues[i]; q.refused != "" {
			if _, err := ch.QueueDelete(q.name(), false, false, false); err != nil {
				p.Fatalf("%s: %v", q.name(), err)
			}
		}
	}
	for i := range externalQueues {
		q := &externalQueues[i]
		harness.Await(p, q.name()+" to be redeclared", func() bool { return publish(q) == nil })
	}
	d := harness.Receive(p, "a delivery", deliveries)
	if string(d.Data) != "ours" {
		p.Errorf("%q was delivered from a rejected queue", d.Data)
	}
	d.End <- nil
}

// externalDepth returns the depth of q. It uses the channel that declared q, because q may be
// exclusive.
func (p *fixture) externalDepth(ch *amqp.Channel, q *externalQueue) int {
	p.Helper()
	state, err := ch.QueueDeclarePassive(q.name(), !q.transient, q.autoDelete, q.exclusive, false, q.args)
	if err != nil {
		p.Fatalf("%s: %v", q.name(), err)
	}
	return state.Messages
}
