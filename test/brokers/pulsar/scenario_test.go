//go:build integration

package pulsar_test

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// delayMs is the retry delay in these tests.
const delayMs = 700

// The subtests share one mesh.
func TestPulsar_Scenarios(t *testing.T) {
	t.Parallel()
	shared := newFixture(t, live.SharedPulsar(t), delayMs)
	for name, test := range map[string]func(*fixture){
		"MessageLifecycle": (*fixture).messageLifecycle, "ExternalMessages": (*fixture).externalMessages, "Topic": (*fixture).topics, "OfflineObserver": (*fixture).offlineObserver,
		"ManyDeadLetters": (*fixture).manyDeadLetters, "FIFO": (*fixture).fifo, "PurgedExecution": (*fixture).purgedExecution, "Partitioned": (*fixture).partitioned, "Large": (*fixture).largeMessages,
		"LargeFIFO": (*fixture).largeFIFO, "RedeliveriesOfOtherConsumer": (*fixture).redeliveriesOfOtherConsumer, "EmptyPayload": (*fixture).emptyPayload,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := shared.mesh.For(t)
			test(&fixture{T: t, mesh: m, server: shared.server, namespace: shared.namespace, client: m.Connect()})
		})
	}
}

// messageLifecycle checks a message's location at each stage and that attempts 1 to 3 are separated
// by the configured delay.
func (p *fixture) messageLifecycle() {
	const topic = "queue:stages:tasks"
	r := p.publish(client.Queue("stages", "tasks"), "x", client.Header("x-tenant", "acme"), client.MessageGroup("g"))
	if r.Durability != protocol.DurabilityInterval {
		p.Errorf("got durability %q from a single bookie, want interval", r.Durability)
	}
	if r.Broker != "pulsar" || p.backlog(topic, "waybill") != 1 {
		p.Errorf("got broker %q and backlog %d, want pulsar and 1", r.Broker, p.backlog(topic, "waybill"))
	}
	deliveries, _ := p.work("stages", "tasks")
	var failed time.Time
	for attempt := 1; attempt <= 3; attempt++ {
		d := harness.Receive(p, "the message", deliveries)
		if waited := time.Since(failed); d.Attempt != attempt || waited < delayMs*time.Millisecond {
			p.Errorf("got attempt %d after %v, want attempt %d after the delay", d.Attempt, waited, attempt)
		}
		if s := p.server.Subscriptions(p, p.namespace, topic)["waybill"]; s.Type != "Shared" {
			p.Errorf("unexpected subscription %+v", s)
		}
		failed = time.Now()
		d.End <- errFails
		if attempt < 3 {
			harness.Await(p, "the delayed retry copy", func() bool { return p.mesh.Queue("stages", "tasks").Delayed == 1 || len(deliveries) > 0 })
		}
	}
	p.awaitSettled("stages", "tasks", 1)
	if n := p.backlog(topic+"-dlq", "waybill"); n != 1 {
		p.Fatalf("got %d dead letters, want 1", n)
	}
	m, err := p.first(topic + "-dlq")
	if err != nil || string(m.Payload()) != "x" || m.Key() != "g" {
		p.Fatalf("the dead letter has %q, key %q, %v", m.Payload(), m.Key(), err)
	}
	for name, want := range map[string]string{
		protocol.HeaderAttempt: "3", protocol.HeaderMessageID: r.MessageID, "Waybill-Reason": "failed", protocol.HeaderError: "no luck",
		"Waybill-Queue": "/queue/stages/tasks", "x-tenant": "acme", protocol.HeaderGroup: "g",
	} {
		if got := m.Properties()[name]; got != want {
			p.Errorf("dead letter property %s = %q, want %q", name, got, want)
		}
	}
}

// emptyPayload checks that other consumers receive an empty payload, and not Pulsar's null value.
func (p *fixture) emptyPayload() {
	p.publish(client.Queue("empty", "tasks"), "")
	m, err := p.first("queue:empty:tasks")
	if err != nil {
		p.Fatal(err)
	}
	if m.IsNullValue() || len(m.Payload()) > 0 {
		p.Errorf("got the payload %q (null: %v), want an empty one", m.Payload(), m.IsNullValue())
	}
}

// first reads the first message of a topic without consuming it.
func (p *fixture) first(topic string) (pulsar.Message, error) {
	p.Helper()
	r, err := p.externalClient().CreateReader(pulsar.ReaderOptions{Topic: p.topic(topic), StartMessageID: pulsar.EarliestMessageID()})
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return r.Next(p.Context())
}

// externalMessages checks that external messages (sent by a program other than Waybill) are
// delivered even if they predate the first subscription, and that batches are split. Keys, ordering
// keys and properties must be preserved on retries and in the dead letter.
func (p *fixture) externalMessages() {
	const topic = "queue:foreign:tasks"
	c := p.externalClient()
	p.put(c, topic, &pulsar.ProducerMessage{Payload: []byte("early")})
	deliveries, _ := p.work("foreign", "tasks", client.MaxRetries(2))
	early := harness.Receive(p, "the message sent before the subscription", deliveries)
	if string(early.Data) != "early" || early.Attempt != 1 {
		p.Errorf("got %q at attempt %d, want \"early\" at attempt 1", early.Data, early.Attempt)
	}
	early.End <- nil
	p.put(c, topic, &pulsar.ProducerMessage{
		Payload: []byte("\xff\x00"), Key: "k", OrderingKey: "o", Properties: map[string]string{"x-own": "ä", protocol.HeaderAttempt: "9", "Waybill-Generation": "7"},
	})
	for attempt := 1; attempt <= 2; attempt++ {
		d := harness.Receive(p, "the message", deliveries)
		if d.Attempt != attempt || d.Group != "o" || string(d.Data) != "\xff\x00" || d.Header("x-own") != "ä" || d.Header("X-Pulsar-Key") != "k" {
			p.Errorf("attempt %d of group %q with %q, %q: %q", d.Attempt, d.Group, d.Header("x-own"), d.Header("X-Pulsar-Key"), d.Data)
		}
		d.End <- errFails
	}
	p.awaitSettled("foreign", "tasks", 1)
	m, err := p.first(topic + "-dlq")
	if err != nil || m.Key() != "k" || m.OrderingKey() != "o" || m.Properties()["x-own"] != "ä" || string(m.Payload()) != "\xff\x00" {
		p.Errorf("the dead letter is %+v, %v", m, err)
	}
	p.batch(c, topic, deliveries)
}

func (p *fixture) batch(c pulsar.Client, topic string, deliveries <-chan harness.ManualDelivery) {
	p.Helper()
	producer, err := c.CreateProducer(pulsar.ProducerOptions{Topic: p.topic(topic), SendTimeout: -1, BatchingMaxPublishDelay: time.Hour})
	if err != nil {
		p.Fatal(err)
	}
	defer producer.Close()
	const n = 5
	for i := range n {
		producer.SendAsync(p.Context(), &pulsar.ProducerMessage{Payload: []byte{'0' + byte(i)}}, func(pulsar.MessageID, *pulsar.ProducerMessage, error) {})
	}
	if err := producer.FlushWithCtx(p.Context()); err != nil {
		p.Fatal(err)
	}
	ids := map[string]bool{}
	for range n {
		d := harness.Receive(p, "a message of a batch", deliveries)
		ids[d.ID] = true
		d.End <- nil
	}
	if len(ids) != n {
		p.Errorf("the messages of a batch have the ids %v", ids)
	}
	harness.Await(p, "the batch to be settled", func() bool { return p.backlog(topic, "waybill") == 0 })
}

// topics checks that each observer (durable topic subscriber) and consumer group has its own Pulsar
// subscription, receives external messages too, and retries independently.
func (p *fixture) topics() {
	got := map[string]chan harness.ManualDelivery{}
	for name, opt := range map[string]client.WorkOption{"observer:audit": client.ObserverID("audit"), "@mail": client.ConsumerGroup("mail")} {
		all := make(chan harness.ManualDelivery, 10)
		got[name] = all
		if _, err := p.client.Observe(p.Context(), "orders", func(ctx context.Context, d *client.Delivery) error {
			end := make(chan error, 1)
			all <- harness.ManualDelivery{Delivery: d, End: end}
			select {
			case err := <-end:
				return err
			case <-ctx.Done():
				return ctx.Err()
			}
		}, opt); err != nil {
			p.Fatal(err)
		}
	}
	p.publish(client.Topic("orders"), "ours")
	for name := range got {
		if n := p.backlog("topic:orders", name); n != 1 {
			p.Errorf("subscription %s has a backlog of %d, want 1", name, n)
		}
		d := harness.Receive(p, "the copy of "+name, got[name])
		if name == "@mail" {
			d.End <- errFails
			d = harness.Receive(p, "the second attempt", got[name])
			if d.Attempt != 2 {
				p.Errorf("got attempt %d, want 2", d.Attempt)
			}
		}
		d.End <- nil
	}
	p.put(p.externalClient(), "topic:orders", &pulsar.ProducerMessage{Payload: []byte("theirs")})
	for name, all := range got {
		d := harness.Receive(p, "the external message", all)
		if string(d.Data) != "theirs" {
			p.Errorf("%s has %q", name, d.Data)
		}
		d.End <- nil
	}
}

// observe subscribes to a topic as the observer "late".
func (p *fixture) observe(topic string) (<-chan string, *client.Worker) {
	p.Helper()
	all := make(chan string, 10)
	w, err := p.client.Observe(p.Context(), topic, func(_ context.Context, d *client.Delivery) error {
		all <- string(d.Data)
		return nil
	}, client.ObserverID("late"))
	if err != nil {
		p.Fatal(err)
	}
	return all, w
}

// checkOfflineBacklog checks that an offline observer misses no message, even if move migrates the
// topic meanwhile.
func (p *fixture) checkOfflineBacklog(move func()) {
	_, w := p.observe("left")
	if err := w.Stop(p.Context()); err != nil {
		p.Fatal(err)
	}
	for _, data := range []string{"1", "2"} {
		p.publish(client.Topic("left"), data)
	}
	if n := p.backlog("topic:left", "observer:late"); n != 2 {
		p.Errorf("got a backlog of %d for the observer, want 2", n)
	}
	move()
	p.publish(client.Topic("left"), "3")
	again, w := p.observe("left")
	p.publish(client.Topic("left"), "4")
	var got []string
	for range 4 {
		got = append(got, harness.Receive(p, "a message", again))
	}
	slices.Sort(got)
	if !slices.Equal(got, []string{"1", "2", "3", "4"}) {
		p.Errorf("got %q, want messages 1 to 4", got)
	}
	if err := w.Stop(p.Context()); err != nil {
		p.Fatal(err)
	}
}

// offlineObserver checks that an offline observer keeps its backlog and that removing it deletes
// its subscription and topic.
func (p *fixture) offlineObserver() {
	p.checkOfflineBacklog(func() {})
	harness.Await(p, "the observer to be removed", func() bool {
		_, err := p.mesh.RemoveObserver("left::observer:late")
		return err == nil || protocol.CodeOf(err) == protocol.CodeNotFound
	})
	harness.Await(p, "the observer's subscription and topic to be deleted", func() bool {
		return p.backlog("topic:left", "observer:late") == -1 && !slices.Contains(p.server.Topics(p, p.namespace), "observer:left@late")
	})
}

// When a topic migrates to builtin, its offline observer still receives the backlog, and the Pulsar
// subscription is deleted. A queue that migrates to a broker without a DLQ keeps its dead letters
// accessible on Pulsar. The empty broker is then retired.
func TestMigration_KeepsBacklogAndDeadLetters(t *testing.T) {
	t.Parallel()
	p := newFixture(t, live.SharedPulsar(t), delayMs)
	const queue = "/queue/moved/tasks"
	deliveries, _ := p.work("moved", "tasks", client.MaxRetries(1))
	p.publish(client.Queue("moved", "tasks"), "x")
	harness.Receive(p, "the message", deliveries).End <- errFails
	p.awaitSettled("moved", "tasks", 1)
	p.checkOfflineBacklog(func() {
		p.mesh.Apply(fmt.Sprintf("adapter: {name: builtin}\nbrokers:\n  live: {name: redis, config: {redis_url: %q}}\nroutes:\n  - {pattern: %s, broker: live}\n",
			live.SharedRedis(t).URL(), queue))
	})
	if letters := p.mesh.DeadLetters(queue); len(letters) != 1 {
		t.Errorf("got dead letters %+v for the migrated queue, want 1", letters)
	}
	if n, err := p.mesh.Discard(wire.DLQOpRequest{Queue: queue}); n != 1 || err != nil {
		t.Errorf("discarded %d dead letters (error %v), want 1", n, err)
	}
	harness.Await(t, "the observer's Pulsar subscription to be deleted", func() bool { return p.backlog("topic:left", "observer:late") == -1 })
	harness.Await(t, "the broker to be retired", func() bool { _, there := p.mesh.Brokers()["pulsar"]; return !there })
}

// manyDeadLetters lists all dead letters, discards one from the middle and checks that the others
// are redriven in order.
func (p *fixture) manyDeadLetters() {
	const letters = 150
	deliveries, _ := p.work("many", "tasks", client.MaxRetries(1), client.Concurrency(1))
	ids := make([]string, letters)
	for i := range ids {
		ids[i] = p.publish(client.Queue("many", "tasks"), "x").MessageID
		harness.Receive(p, "a message", deliveries).End <- errFails
	}
	p.awaitSettled("many", "tasks", letters)
	for range 2 { // listing has no side effects
		var seen []string
		for _, l := range p.mesh.DeadLetters("/queue/many/tasks") {
			seen = append(seen, l.MessageID)
		}
		if !slices.Equal(seen, ids) {
			p.Fatalf("got %d dead letters that differ from the published ones: %q", len(seen), seen)
		}
	}
	if n, err := p.mesh.Discard(wire.DLQOpRequest{MessageID: ids[letters/2]}); n != 1 || err != nil {
		p.Errorf("discarding one: %d, %v", n, err)
	}
	if n, err := p.mesh.Redrive(wire.DLQOpRequest{Queue: "/queue/many/tasks"}); n != letters-1 || err != nil {
		p.Errorf("redriving the others: %d, %v", n, err)
	}
	for _, want := range slices.Delete(ids, letters/2, letters/2+1) {
		d := harness.Receive(p, "a redriven message", deliveries)
		if d.ID != want {
			p.Errorf("got message %s, want %s", d.ID, want)
		}
		d.End <- nil
	}
	p.awaitSettled("many", "tasks", 0)
}

// fifo checks that a FIFO queue uses a Key_Shared subscription and that a failed message is retried
// in place.
func (p *fixture) fifo() {
	deliveries, _ := p.work("turns", "tasks", client.FIFO())
	for _, data := range []string{"A", "B"} {
		p.publish(client.Queue("turns", "tasks"), data, client.MessageGroup("g"))
	}
	harness.Receive(p, "the first", deliveries).End <- errFails
	if s := p.server.Subscriptions(p, p.namespace, "queue:turns:tasks")["waybill"]; s.Type != "Key_Shared" || s.Backlog != 2 {
		p.Errorf("unexpected subscription %+v", s)
	}
	for _, want := range []string{"A", "B"} {
		d := harness.Receive(p, "the next", deliveries)
		if string(d.Data) != want {
			p.Errorf("got %q, want %q", d.Data, want)
		}
		d.End <- nil
	}
	p.awaitSettled("turns", "tasks", 0)
}

// purgedExecution checks that purging an execution deletes its topics.
func (p *fixture) purgedExecution() {
	deliveries, _ := p.work("gone", "tasks", client.MaxRetries(1))
	p.publish(client.Queue("gone", "tasks"), "dies")
	harness.Receive(p, "the message", deliveries).End <- errFails
	p.awaitSettled("gone", "tasks", 1)
	if _, err := p.mesh.Close("gone", true); err != nil {
		p.Fatal(err)
	}
	harness.Await(p, "its topics to be gone", func() bool {
		return !slices.ContainsFunc(p.server.Topics(p, p.namespace), func(topic string) bool { return strings.Contains(topic, ":gone:") })
	})
}

// partitioned checks that a partitioned topic is rejected as a queue.
func (p *fixture) partitioned() {
	p.server.Admin(p, http.MethodPut, "persistent/"+live.Tenant+"/"+p.namespace+"/queue:parts:tasks/partitions", 3, nil)
	err := harness.TryPublish(p, p.client, client.Queue("parts", "tasks"), "x")
	if protocol.CodeOf(err) != protocol.CodeConflict || !strings.Contains(err.Error(), "queue:parts:tasks has 3 partitions") {
		p.Errorf("publish to a partitioned topic: got %v, want CONFLICT", err)
	}
}

// largeMessages checks that an external message of the maximum size is retried although a copy with
// headers would not fit, and that it stays on the broker and is reported instead of being dead-lettered.
func (p *fixture) largeMessages() {
	const maxSize = 5<<20 - 200 // just below the broker's default limit
	producer, err := p.externalClient().CreateProducer(pulsar.ProducerOptions{Topic: p.topic("queue:large:tasks"), SendTimeout: -1, DisableBatching: true})
	if err != nil {
		p.Fatal(err)
	}
	defer producer.Close()
	taken, _ := p.work("large", "tasks", client.MaxRetries(2), client.Concurrency(1))
	if _, err := producer.Send(p.Context(), &pulsar.ProducerMessage{Payload: make([]byte, maxSize)}); err != nil {
		p.Fatal(err)
	}
	var failed time.Time
	for attempt := range 2 {
		d := harness.Receive(p, "the message", taken)
		if waited := time.Since(failed); d.Attempt != attempt+1 || len(d.Data) != maxSize || waited < delayMs*time.Millisecond {
			p.Errorf("attempt %d came with %d bytes after %v, want attempt %d", d.Attempt, len(d.Data), waited, attempt+1)
		}
		failed = time.Now()
		d.End <- errFails
	}
	isReported := func() bool {
		return strings.Contains(p.mesh.Run("broker", "ls").Stdout, "of /queue/large/tasks is too large for a dead letter")
	}
	harness.Await(p, "a warning about the message", isReported)
	p.publish(client.Queue("large", "tasks"), "next")
	harness.Receive(p, "the next message", taken).End <- nil
	if got := p.mesh.Run("message", "delayed", "release", "large/tasks"); got.Code != 0 {
		p.Fatalf("message delayed release: %+v", got)
	}
	d := harness.Receive(p, "the released message", taken)
	if len(d.Data) != maxSize {
		p.Errorf("got %d bytes after the release, want %d", len(d.Data), maxSize)
	}
	d.End <- nil
	p.awaitSettled("large", "tasks", 0)
	harness.Await(p, "the warning to end", func() bool { return !isReported() })
	if n := p.backlog("queue:large:tasks", "waybill"); n != 0 {
		p.Errorf("got a backlog of %d, want 0", n)
	}
}

// largeFIFO checks that a message that is too large for a dead letter affects its FIFO group as a dead letter does, and
// that other groups pass a blocked backlog that exceeds the prefetch window.
func (p *fixture) largeFIFO() {
	const size = 5<<20 - 200
	for policy, backlog := range map[protocol.OnDeadLetter]int{protocol.DeadLetterContinue: 2, protocol.DeadLetterBlock: 600} {
		route := string(policy)
		taken, _ := p.work("kept", route, client.FIFO(), client.OnDeadLetter(policy), client.MaxRetries(1), client.Concurrency(2))
		producer, err := p.externalClient().CreateProducer(pulsar.ProducerOptions{Topic: p.topic("queue:kept:" + route), SendTimeout: -1, DisableBatching: true})
		if err != nil {
			p.Fatal(err)
		}
		if _, err := producer.Send(p.Context(), &pulsar.ProducerMessage{Payload: make([]byte, size)}); err != nil {
			p.Fatal(err)
		}
		producer.Close()
		harness.Receive(p, "the large message", taken).End <- errFails
		want := func(payload string) {
			d := harness.Receive(p, "a message of "+route, taken)
			if string(d.Data) != payload {
				p.Fatalf("%s: got %.20q, want %.20q", route, d.Data, payload)
			}
			d.End <- nil
		}
		for i := range backlog {
			p.publish(client.Queue("kept", route), strconv.Itoa(i))
		}
		if policy == protocol.DeadLetterBlock {
			p.publish(client.Queue("kept", route), "other", client.MessageGroup("other"))
			want("other")
			if got := p.mesh.Run("message", "delayed", "release", "kept/"+route); got.Code != 0 {
				p.Fatalf("message delayed release: %+v", got)
			}
			want(string(make([]byte, size)))
		}
		for i := range backlog {
			want(strconv.Itoa(i))
		}
	}
}

// redeliveriesOfOtherConsumer checks that the broker's redelivery count does not dead-letter a message.
func (p *fixture) redeliveriesOfOtherConsumer() {
	const topic, redeliveries = "queue:other:tasks", 1000
	id := p.publish(client.Queue("other", "tasks"), "healthy").MessageID
	other, err := p.externalClient().Subscribe(pulsar.ConsumerOptions{
		Topic: p.topic(topic), SubscriptionName: "waybill", Type: pulsar.Shared, NackRedeliveryDelay: time.Millisecond,
	})
	if err != nil {
		p.Fatal(err)
	}
	defer other.Close()
	m := harness.Receive(p, "the message", other.Chan())
	for ; m.RedeliveryCount() < redeliveries; m = harness.Receive(p, "a redelivery", other.Chan()) {
		other.Nack(m)
	}
	deliveries, _ := p.work("other", "tasks")
	other.Nack(m)
	harness.Await(p, "the delivery", func() bool { // the broker chooses either consumer
		select {
		case m := <-other.Chan():
			other.Nack(m)
		default:
		}
		return len(deliveries) > 0 || p.backlog(topic+"-dlq", "waybill") > 0
	})
	if len(deliveries) == 0 {
		p.Fatal("got a dead letter, want a delivery")
	}
	d := <-deliveries
	d.End <- nil
	if d.ID != id || d.Attempt != 1 {
		p.Errorf("got attempt %d of %s, want attempt 1 of %s", d.Attempt, d.ID, id)
	}
	p.awaitSettled("other", "tasks", 0)
}
