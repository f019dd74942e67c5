//go:build integration

package rabbitmq_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"uuid"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// orphans checks that the queue of an offline observer (durable topic subscriber) stays bound
// regardless of the retention period. The queue is listed as an orphan until an operator removes
// it. This includes observers with generated ids.
func (p *fixture) orphans() {
	handle := func(context.Context, *client.Delivery) error { return nil }
	zero := int64(0)
	p.mesh.Set(config.Overrides{SubscriberRetentionMs: &zero})
	queues := make([]string, 0, 3)
	for i := range 3 {
		var opts []client.WorkOption
		if i == 0 {
			opts = append(opts, client.ObserverID("kept"))
		}
		w, err := p.client.Observe(p.Context(), "orphaned", handle, opts...)
		if err != nil {
			p.Fatal(err)
		}
		queues = append(queues, "orphaned::observer:"+w.ObserverID())
		if err := w.Stop(p.Context()); err != nil {
			p.Fatal(err)
		}
	}
	for _, queue := range queues {
		p.mesh.AwaitObserver(queue, wire.ObserverOrphan)
	}
	if _, err := p.client.Publish(p.Context(), client.Topic("orphaned"), []byte("late")); err != nil {
		p.Fatal(err)
	}
	p.awaitDepth("iii.orphaned.observer:kept.queue", 1)
	p.put("iii.orphaned.observer:kept.dlq", amqp.Publishing{Body: []byte("dead")})
	for i, queue := range queues {
		o := p.mesh.AwaitObserver(queue, wire.ObserverOrphan)
		if o.Ready != 1 || o.DetachedAt.IsZero() || !o.Receiving {
			p.Errorf("%s is listed as %+v", queue, o)
		}
		if removed, err := p.mesh.RemoveObserver(queue); err != nil || removed.Discarded != 1 || removed.DeadLetters != int64(max(0, 1-i)) {
			p.Errorf("removing %s: got %+v, %v", queue, removed, err)
		}
	}
	harness.Await(p, "the queues to be gone", func() bool {
		for _, q := range p.queues() {
			if strings.HasPrefix(q.Name, "iii.orphaned.") {
				return false
			}
		}
		return true
	})
}

// history checks that a message's history is available while it runs and when it is dead, and refused while it is ready.
func (p *fixture) history() {
	history := func(id string) string {
		r := p.mesh.Run("message", "history", id)
		if r.Code != 0 {
			p.Errorf("history %s: %+v", id, r)
		}
		return r.Stdout
	}
	wantHistory := func(what, id string, parts ...string) {
		p.Helper()
		text := history(id)
		for _, part := range parts {
			if !strings.Contains(text, part) {
				p.Errorf("history of a message that %s does not contain %q:\n%s", what, part, text)
			}
		}
	}
	ready := p.publish("lives", "idle", "x")
	p.awaitDepth("queue:lives:idle", 1)
	if r := p.mesh.Run("message", "history", ready); r.Code == 0 || !strings.Contains(r.Stderr, "inside a remote broker") {
		p.Errorf("history of a ready message: got %+v, want a refusal", r)
	}
	deliveries := p.work("lives", "r", client.Backoff(time.Millisecond), client.MaxRetries(2))
	id := p.publish("lives", "r", "x")
	d := harness.Receive(p, "a delivery", deliveries)
	wantHistory("is in flight", id, "in flight at")
	d.End <- errFails
	harness.Receive(p, "the second attempt", deliveries).End <- errFails
	p.awaitDepth("queue:lives:r.dlq", 1)
	wantHistory("is dead", id, "attempt 1: failed", "attempt 2: failed", "dead letter (failed): it fails", "in queue:lives:r.dlq on rabbitmq")
}

// topicStats checks that a topic's statistics, dead letter list and redrive cover all subscribers
// and match the broker.
func (p *fixture) topicStats() {
	deliveries := make(chan harness.ManualDelivery, 10)
	handle := func(_ context.Context, d *client.Delivery) error {
		end := make(chan error)
		deliveries <- harness.ManualDelivery{Delivery: d, End: end}
		return <-end
	}
	for _, id := range []string{"one", "two"} {
		if _, err := p.client.Observe(p.Context(), "counted", handle, client.ObserverID(id), client.MaxRetries(1)); err != nil {
			p.Fatal(err)
		}
	}
	if _, err := p.client.Publish(p.Context(), client.Topic("counted"), []byte(`{"n":1}`)); err != nil {
		p.Fatal(err)
	}
	for range 2 {
		harness.Receive(p, "a delivery", deliveries).End <- errFails
	}
	for _, id := range []string{"one", "two"} {
		p.awaitDepth("iii.counted.observer:"+id+".dlq", 1)
	}
	var stats wire.TopicStats
	p.call(clientwire.FunctionTopicStats, `{"topic":"counted"}`, &stats)
	if stats.Depth != 0 || stats.Consumers != 2 || stats.Dead != 2 {
		p.Errorf("unexpected topic statistics %+v", stats)
	}
	var letters []wire.DLQMessage
	p.call(clientwire.FunctionDLQMessages, `{"topic":"counted"}`, &letters)
	if len(letters) != 2 {
		p.Errorf("%d dead letters are listed", len(letters))
	}
	var dead []wire.DLQTopic
	p.call(clientwire.FunctionDLQTopics, `{}`, &dead)
	if !slices.Contains(dead, wire.DLQTopic{Topic: "counted", BrokerType: "rabbitmq", Messages: 2}) {
		p.Errorf("the topics with dead letters are %+v", dead)
	}
	var redriven wire.RedriveReply
	p.call(clientwire.FunctionRedrive, `{"topic":"counted"}`, &redriven)
	if redriven.Redriven != 2 {
		p.Errorf("redrove %d dead letters, want 2", redriven.Redriven)
	}
	for range 2 {
		harness.Receive(p, "a delivery", deliveries).End <- nil
	}
}

func (p *fixture) call(function, input string, into any) {
	p.Helper()
	output, err := p.client.Call(p.Context(), protocol.DefaultNamespace, function, []byte(input))
	if err == nil {
		err = json.Unmarshal(output, into)
	}
	if err != nil {
		p.Fatalf("%s: %v", function, err)
	}
}

// externalJobs checks that a message that another program writes directly to a named queue runs as
// a job if it has a function header, and is otherwise dead-lettered with an explanation.
func (p *fixture) externalJobs() {
	if _, err := p.client.Define(p.Context(), "open"); err != nil {
		p.Fatal(err)
	}
	ran := make(chan string, 1)
	if _, err := p.client.Handle(p.Context(), protocol.DefaultNamespace, "strangers::work", func(_ context.Context, input []byte) ([]byte, error) {
		ran <- string(input)
		return nil, nil
	}); err != nil {
		p.Fatal(err)
	}
	const queue = "iii.__fn_queue::open.queue"
	for _, headers := range []amqp.Table{nil, {protocol.HeaderFunction: "strangers::work"}} {
		p.put(queue, amqp.Publishing{Headers: headers, Body: []byte(`{"n":1}`)})
	}
	if input := harness.Receive(p, "the job", ran); input != `{"n":1}` {
		p.Errorf("unexpected job input %s", input)
	}
	p.awaitDepth("iii.__fn_queue::open::dlq.queue", 1)
	if letter := p.mesh.DeadLetters("/jobs/open"); len(letter) != 1 || !strings.Contains(letter[0].Error, protocol.HeaderFunction) {
		p.Errorf("unexpected dead letter %+v", letter)
	}
}

// A message above the NATS payload limit is dead-lettered whole. `dlq show` cannot return all of it, so it prints the
// size, the headers and the start of the payload. The test is not parallel, because it is slow under the race detector.
func TestDLQ_StoresOversizedMessageWholeAndShowsItsStart(t *testing.T) {
	const size = 9 << 20
	server := live.SharedRabbitMQ(t)
	at := server.VirtualHost(t)
	m := startMesh(t, at)
	p := &fixture{T: t, mesh: m, server: server, amqp: at, client: m.Connect()}
	p.work("large", "r")
	id, body := uuid.NewV4().String(), bytes.Repeat([]byte("0123456789abcdef"), size/16)
	p.put("queue:large:r", amqp.Publishing{MessageId: id, Headers: amqp.Table{"x-tenant": "acme"}, Body: body})
	p.awaitDepth("queue:large:r.dlq", 1)
	var letter protocol.DeadLetter
	var r harness.CommandResult
	harness.Await(t, "dlq show to complete", func() bool {
		r = m.Run("dlq", "show", m.DeadLetters("/queue/large/r")[0].MessageID, "--json")
		return !strings.Contains(r.Stderr, string(protocol.CodeTimeout))
	})
	if err := json.Unmarshal([]byte(r.Stdout), &letter); err != nil || r.Code != 0 {
		p.Fatalf("dlq show: %v: %+v", err, r.Stderr)
	}
	if letter.SizeBytes != size || !letter.Truncated || len(letter.Payload) < size/2 || letter.Headers["x-tenant"][0] != "acme" || letter.Headers["X-Amqp-Message-Id"][0] != id {
		p.Errorf("%d bytes of %d are shown, truncated %v, with the headers %v", len(letter.Payload), letter.SizeBytes, letter.Truncated, letter.Headers)
	}
	ch := p.channel()
	harness.Await(t, "the router to release the dead letter", func() bool {
		stored, ok, err := ch.Get("queue:large:r.dlq", false)
		if err != nil || ok && !bytes.Equal(stored.Body, body) {
			p.Fatalf("got a dead letter of %d bytes and the error %v, want the %d bytes that were sent", len(stored.Body), err, size)
		}
		return ok
	})
}

// This test has its own mesh, because other tests delete messages on the broker and
// reconciliation reports those as missing.
func TestReconcile_ShowsExternalMessagesAsSurplus(t *testing.T) {
	t.Parallel()
	server := live.SharedRabbitMQ(t)
	address := server.VirtualHost(t)
	m := startMesh(t, address)
	p := &fixture{T: t, mesh: m, server: server, amqp: address, client: m.Connect()}
	deliveries := p.work("books", "r", client.MaxRetries(1))
	for range 3 {
		p.publish("books", "r", "x")
	}
	harness.Receive(p, "a delivery", deliveries).End <- nil
	harness.Receive(p, "a delivery", deliveries).End <- errFails
	p.awaitDepth("queue:books:r.dlq", 1)
	p.put("queue:books:r", amqp.Publishing{})
	p.work("books", "later")
	p.publish("books", "later", "x", client.Delay(time.Hour))
	harness.Await(p, "the queue's reconciliation counts", func() bool {
		r, code := p.mesh.Reconcile()
		if code != 0 {
			p.Fatalf("reconcile: got exit code %d, want 0: %+v", code, r)
		}
		for _, b := range r.Brokers {
			if b.Queue == "/queue/books/later" {
				p.Errorf("message delayed in the mesh is counted on the broker: %+v", b)
			}
			if b.Queue == "/queue/books/r" {
				return b.Broker == "rabbitmq" && fmt.Sprint(b.In, b.Out, b.Stored, b.Difference) == "3 1 3 -1"
			}
		}
		return false
	})
}

// No message may be reported missing. The counters may be off only by the messages processed just
// before the kill.
func TestReconcile_BalancesAfterMeshKill(t *testing.T) {
	m := startMesh(t, live.SharedRabbitMQ(t).VirtualHost(t))
	handled := make(chan string, 10_000)
	begin := func() *client.Client {
		c := m.Connect()
		harness.Work(t, c, "books", "r", func(_ context.Context, d *client.Delivery) error {
			switch n := d.Data[len(d.Data)-1]; {
			case n == '0':
				return client.Reject(errFails)
			case n%2 == 1 && d.Attempt == 1:
				return errFails
			}
			handled <- d.ID
			return nil
		}, client.Backoff(50*time.Millisecond))
		return c
	}
	c := begin()
	const each = 200
	for i := range each {
		harness.Publish(t, c, client.Queue("books", "r"), strconv.Itoa(i))
	}
	harness.Receive(t, "a message to be handled", handled)
	m.Kill()
	m.Restart()
	c = begin()
	for i := range each {
		harness.Publish(t, c, client.Queue("books", "r"), strconv.Itoa(i))
	}
	harness.Await(t, "all messages to be settled", func() bool {
		q := m.Queue("books", "r")
		return q.Ready+q.InFlight+q.Delayed+q.InHandover == 0 && q.Dead >= 2*each/10
	})
	r := m.NothingMissing()
	if len(r.Brokers) != 1 || r.Brokers[0].Stored < 2*each/10 || r.Brokers[0].Difference < -each || r.Brokers[0].Difference > each {
		t.Errorf("unexpected broker counts %+v", r.Brokers)
	}
}
