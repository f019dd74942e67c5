//go:build integration

package rabbitmq_test

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"uuid"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// holdingQueueDeleted checks that a deleted holding queue, in which failed messages wait for their
// retry, is redeclared without losing the retry.
func (p *fixture) holdingQueueDeleted() {
	deliveries := p.work("gone", "r", client.Backoff(2*time.Second)) // a shorter delay could pass before the holding queue is declared
	for range 2 {
		id := p.publish("gone", "r", "x")
		first := harness.Receive(p, "the first attempt", deliveries)
		first.End <- errFails
		again := harness.Receive(p, "the second attempt", deliveries)
		if again.ID != id || again.Attempt != 2 {
			p.Errorf("got attempt %d of %s, want attempt 2 of %s", again.Attempt, again.ID, id)
		}
		again.End <- nil
		if _, err := p.channel().QueueDelete("queue:gone:r.retry.2000", false, false, false); err != nil {
			p.Fatal(err)
		}
	}
}

// externalHoldingQueue checks that a holding queue that was declared outside the mesh with other
// arguments is not used.
func (p *fixture) externalHoldingQueue() {
	const holding = "queue:others:r.retry.100"
	if _, err := p.channel().QueueDeclare(holding, true, false, false, false, amqp.Table{"x-queue-type": "quorum"}); err != nil {
		p.Fatal(err)
	}
	p.publish("others", "r", "x")
	deliveries := p.work("others", "r", client.Backoff(100*time.Millisecond))
	first := harness.Receive(p, "the first attempt", deliveries)
	first.End <- errFails
	again := harness.Receive(p, "the second attempt", deliveries)
	again.End <- nil
	if n := p.depth(holding); n != 0 {
		p.Errorf("%d messages are stuck in the external holding queue", n)
	}
}

// delays checks that retry delays are never shortened and that a short delay overtakes a long one.
func (p *fixture) delays() { p.shortPassesLong("delays", nil, nil) }

// delaysWithPriorities is like delays, but the message with the longer delay has the higher
// priority.
func (p *fixture) delaysWithPriorities() {
	p.shortPassesLong("urgent", []client.PublishOption{client.Priority(9)}, []client.PublishOption{client.Priority(1)}, client.MaxPriority(9))
}

// shortPassesLong checks that a short delay overtakes a long one. It repeats the check with longer
// delays, because on a slow machine both may expire together.
func (p *fixture) shortPassesLong(execution string, long, short []client.PublishOption, opts ...client.WorkOption) {
	var orders [][]string
	for _, backoff := range []time.Duration{time.Second, 4 * time.Second} {
		order := p.orderOfDelays(execution+backoff.String(), backoff, long, short, opts...)
		if order[len(order)-1] == "slow4" {
			return
		}
		orders = append(orders, order)
	}
	p.Errorf("short delay did not overtake the long one: got orders %v", orders)
}

// orderOfDelays returns the attempt order of two messages and checks that no retry is early. The
// first fails three times. The second is published during the first one's third attempt and fails
// once.
func (p *fixture) orderOfDelays(execution string, backoff time.Duration, long, short []client.PublishOption, opts ...client.WorkOption) []string {
	deliveries := p.work(execution, "r", slices.Concat(opts, []client.WorkOption{client.Backoff(backoff), client.MaxRetries(4)})...)
	slow := p.publish(execution, "r", "slow", long...)
	var quick string
	failed, attempts := map[string]time.Time{}, []string{}
	for len(attempts) < 6 {
		d := harness.Receive(p, "an attempt", deliveries)
		attempts = append(attempts, string(d.Data)+strconv.Itoa(d.Attempt))
		if waited, delay := time.Since(failed[d.ID]), backoff<<d.Attempt>>2; d.Attempt > 1 && waited < delay {
			p.Errorf("attempt %d of %s came after %v, want at least %v", d.Attempt, d.Data, waited, delay)
		}
		failed[d.ID] = time.Now()
		switch {
		case d.ID == slow && d.Attempt == 3:
			quick = p.publish(execution, "r", "quick", short...)
			d.End <- errFails
		case d.ID == slow && d.Attempt == 4, d.ID == quick && d.Attempt == 2:
			d.End <- nil
		default:
			d.End <- errFails
		}
	}
	return attempts
}

// longestDelay checks that a delay beyond RabbitMQ's maximum TTL is split into several waits and
// does not overflow.
func (p *fixture) longestDelay() {
	deliveries := p.work("longest", "r", client.Backoff(365*24*time.Hour))
	p.publish("longest", "r", "x")
	first := harness.Receive(p, "the first attempt", deliveries)
	first.End <- errFails
	p.awaitDepth("queue:longest:r.retry."+strconv.FormatInt((20*24*time.Hour).Milliseconds(), 10), 1)
	if q := p.mesh.Queue("longest", "r"); q.Delayed != 1 || q.Counters[wire.CountDelivered] != 1 {
		p.Errorf("got %+v, want one delayed message after one delivery", q)
	}
}

// duplicateDeadLetters checks that list, redrive and discard treat a duplicated dead letter as one.
// A lost connection can cause such duplicates.
func (p *fixture) duplicateDeadLetters() {
	const queue, dead = "/queue/twice/r", "queue:twice:r.dlq"
	id := p.publish("twice", "r", "x")
	deliveries := p.work("twice", "r")
	d := harness.Receive(p, "a delivery", deliveries)
	d.End <- client.Reject(errFails)
	p.awaitDepth(dead, 1)
	p.duplicate(dead)
	if letters := p.mesh.DeadLetters(queue); len(letters) != 1 || letters[0].MessageID != id {
		p.Errorf("unexpected dead letters %+v", letters)
	}
	p.awaitDepth(dead, 1)
	p.duplicate(dead)
	if n, err := p.mesh.Redrive(wire.DLQOpRequest{Queue: queue}); n != 1 || err != nil {
		p.Errorf("%d redriven (%v)", n, err)
	}
	again := harness.Receive(p, "the redriven message", deliveries)
	again.End <- client.Reject(errFails)
	p.awaitDepth("queue:twice:r", 0)
	p.awaitDepth(dead, 1)
	p.duplicate(dead)
	if n, err := p.mesh.Discard(wire.DLQOpRequest{Queue: queue}); n != 1 || err != nil {
		p.Errorf("%d discarded (%v)", n, err)
	}
	p.awaitDepth(dead, 0)
}

// deadLetterOrder checks that full and partial listings do not reorder dead letters.
func (p *fixture) deadLetterOrder() {
	const queue, letters = "/queue/inorder/r", 9
	deliveries := p.work("inorder", "r")
	var want []string
	for n := range letters {
		want = append(want, p.publish("inorder", "r", "x"))
		d := harness.Receive(p, "a delivery", deliveries)
		d.End <- client.Reject(errFails)
		p.awaitDepth("queue:inorder:r.dlq", n+1)
	}
	for _, limit := range []int{letters, 3, 5, letters, 3} {
		found, err := p.mesh.OldestDeadLetters(queue, limit)
		if err != nil {
			p.Fatal(err)
		}
		for i := range found {
			if found[i].MessageID != want[i] {
				p.Errorf("dead letter %d of %d changed position", i+1, limit)
			}
		}
		if len(found) != limit {
			p.Errorf("got %d dead letters, want %d", len(found), limit)
		}
	}
}

// deadLetterPagination checks that all dead letters are listed when they have long error texts and
// are not stored in failure order.
func (p *fixture) deadLetterPagination() {
	const dead, n = "queue:pages:r.dlq", 150
	text := strings.Repeat("it fails for many reasons; ", 8<<10/27)
	deliveries := p.work("pages", "r")
	p.publish("pages", "r", "x")
	d := harness.Receive(p, "a delivery", deliveries)
	d.End <- client.Reject(errFails)
	p.awaitDepth(dead, 1)
	now, ch := time.Now(), p.channel()
	for i := range n {
		headers := amqp.Table{
			"Waybill-Published-At": now.UnixNano(), "Waybill-Last-Failure": now.Add(-time.Duration(i) * time.Second).UnixNano(),
			"Waybill-Reason": "failed", "Waybill-Error": text,
		}
		if err := ch.PublishWithContext(p.Context(), "", dead, true, false, amqp.Publishing{MessageId: uuid.NewV4().String(), Headers: headers}); err != nil {
			p.Fatal(err)
		}
	}
	p.awaitDepth(dead, n+1)
	listed := make(map[string]bool)
	for _, letter := range p.mesh.DeadLetters("/queue/pages/r") {
		listed[letter.MessageID] = true
	}
	if len(listed) != n+1 {
		p.Errorf("%d dead letters are listed, want %d", len(listed), n+1)
	}
}

// duplicate replaces the only message in a queue with two copies.
func (p *fixture) duplicate(queue string) {
	p.Helper()
	ch := p.channel()
	if err := ch.Confirm(false); err != nil {
		p.Fatal(err)
	}
	d, there, err := ch.Get(queue, true)
	if err != nil || !there {
		p.Fatalf("%s is empty (%v)", queue, err)
	}
	for range 2 {
		confirm, err := ch.PublishWithDeferredConfirm("", queue, true, false, amqp.Publishing{
			Headers: d.Headers, Body: d.Body, MessageId: d.MessageId, AppId: d.AppId, DeliveryMode: d.DeliveryMode, Timestamp: d.Timestamp,
		})
		if err != nil || !confirm.Wait() {
			p.Fatalf("a copy could not be put into %s (%v)", queue, err)
		}
	}
}

// Publishes to an unresponsive quorum queue must fail quickly without blocking the other queues in
// its shard.
func TestLeaderlessQueue_DoesNotBlockShard(t *testing.T) {
	t.Parallel()
	server := live.SharedRabbitMQ(t)
	at := server.VirtualHost(t)
	m := harness.Start(t, harness.OnRabbitMQ(t, at)...)
	p := &fixture{T: t, mesh: m, server: server, amqp: at, client: m.Connect()}
	const stuck = "stuck"
	p.publish("leader", stuck, "1")
	const neighbour = "neighbour" // the routes of an execution share a shard
	p.publish("leader", neighbour, "1")
	name := "'" + p.vhost() + "_queue:leader:" + stuck + "'"
	p.server.Control(p, "eval", "sys:suspend(whereis("+name+")).")
	refused := make(chan error, 1)
	go func() {
		_, err := p.client.Publish(p.Context(), client.Queue("leader", stuck), []byte("2"))
		for err == nil || protocol.CodeOf(err) == protocol.CodeTimeout {
			_, err = p.client.Publish(p.Context(), client.Queue("leader", stuck), []byte("2"))
		}
		refused <- err
	}()
	if err := harness.Receive(p, "the publish result", refused); protocol.CodeOf(err) != protocol.CodeUnavailable {
		p.Errorf("a publish to the queue: %v", err)
	}
	for range 20 {
		p.publish("leader", neighbour, "3")
	}
	p.server.Control(p, "eval", "sys:resume(whereis("+name+")).")
	harness.Await(p, "the queue takes messages again", func() bool {
		_, err := p.client.Publish(p.Context(), client.Queue("leader", stuck), []byte("4"))
		return err == nil
	})
}

// When a handler exceeds RabbitMQ's consumer_timeout repeatedly, it still runs once, and the log names
// the setting. Other queues are unaffected.
func TestConsumerTimeout_SlowHandlerRunsOnce(t *testing.T) {
	r := live.SharedRabbitMQ(t)
	set := func(ms int) {
		r.Control(t, "eval", "application:set_env(rabbit, consumer_timeout, "+strconv.Itoa(ms)+").")
	}
	set(2000)
	defer set(1800000)
	m := startMesh(t, r.VirtualHost(t))
	c := m.Connect()
	running, end := make(chan int, 9), make(chan struct{})
	harness.Work(t, c, "long", "r", func(_ context.Context, d *client.Delivery) error {
		running <- d.Attempt
		<-end
		return nil
	}, client.Concurrency(4))
	quick := make(chan string, 9)
	harness.Work(t, c, "long", "quick", func(_ context.Context, d *client.Delivery) error {
		quick <- d.ID
		return nil
	})
	harness.Publish(t, c, client.Queue("long", "r"), "x")
	harness.Receive(t, "the message", running)
	for n := range 2 {
		harness.Await(t, "a timeout", func() bool { return strings.Count(m.Process().Output(), "exceeded RabbitMQ's consumer_timeout") > n })
		if r := harness.Publish(t, c, client.Queue("long", "quick"), "x"); harness.Receive(t, "a message of another queue", quick) != r.MessageID {
			t.Error("got a different message than the one published")
		}
	}
	close(end)
	harness.Await(t, "the message to be settled", func() bool {
		q := m.Queue("long", "r")
		return q.Counters[wire.CountAcknowledged] == 1 && q.Ready+q.InFlight+q.Delayed+q.Dead == 0
	})
	if n := m.Counter(wire.CountSuperseded); n > 0 || len(running) > 0 {
		t.Errorf("got %d superseded outcomes and %d repeated handlers, want none", n, len(running))
	}
	if n := m.Queue("long", "quick").Counters[wire.CountAcknowledged]; n != 2 {
		t.Errorf("%d messages of the other queue were handled, want 2", n)
	}
	if out := m.Process().Output(); !strings.Contains(out, "consumer_timeout") || !strings.Contains(out, "queue=queue:long:r") {
		t.Errorf("log does not name consumer_timeout and the queue:\n%s", out)
	}
}
