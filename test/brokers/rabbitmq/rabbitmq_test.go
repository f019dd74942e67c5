//go:build integration

// Package rabbitmq_test tests a mesh against a real RabbitMQ broker, using RabbitMQ's own tools. It
// covers where messages are stored, external messages (published by a program other than Waybill)
// and broker outages.
package rabbitmq_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// startMesh starts a mesh whose queues are on the RabbitMQ at address.
func startMesh(t *testing.T, address string) *harness.Mesh {
	t.Helper()
	return harness.Start(t, harness.OnRabbitMQ(t, address)...)
}

// externalChannel returns an AMQP channel that bypasses the mesh.
func externalChannel(t *testing.T, address string) *amqp.Channel {
	t.Helper()
	conn, err := amqp.Dial(address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := conn.Close(); err != nil && !errors.Is(err, amqp.ErrClosed) {
			t.Errorf("closing: %v", err)
		}
	})
	ch, err := conn.Channel()
	if err != nil {
		t.Fatal(err)
	}
	return ch
}

func depth(t *testing.T, ch *amqp.Channel, queue string) int {
	t.Helper()
	n, err := harness.RabbitMQDepth(t, ch, queue)
	if err != nil {
		t.Fatalf("%s: %v", queue, err)
	}
	return n
}

func TestTopology_MessageLocationAtEachStage(t *testing.T) {
	address := live.SharedRabbitMQ(t).VirtualHost(t)
	m, ch := startMesh(t, address), externalChannel(t, address)
	c := m.Connect()
	r := harness.Publish(t, c, client.Queue("e1", "tasks"), "x", client.Header("x-tenant", "acme"))
	if r.Broker != "rabbitmq" {
		t.Errorf("unexpected broker %q in the receipt", r.Broker)
	}
	if n := depth(t, ch, "queue:e1:tasks"); n != 1 {
		t.Errorf("got %d messages before the first worker, want 1", n)
	}
	attempts := make(chan int, 10)
	fail := func(_ context.Context, d *client.Delivery) error {
		attempts <- d.Attempt
		return errors.New("no luck")
	}
	harness.Publish(t, c, client.Queue("e1", "slow"), "x")
	harness.Work(t, c, "e1", "slow", fail, client.MaxRetries(2), client.Backoff(time.Hour))
	harness.Receive(t, "the first attempt", attempts)
	harness.Await(t, "the delayed retry copy", func() bool { return m.Queue("e1", "slow").Delayed == 1 })
	if n := depth(t, ch, "queue:e1:slow.retry.3600000"); n != 1 {
		t.Errorf("got %d messages in the holding queue, want 1", n)
	}
	harness.Work(t, c, "e1", "tasks", fail, client.MaxRetries(2), client.Backoff(time.Millisecond))
	harness.Receive(t, "the first attempt", attempts)
	harness.Receive(t, "the second attempt", attempts)
	harness.Await(t, "the dead letter", func() bool { return m.Queue("e1", "tasks").Dead == 1 })
	if err := ch.ExchangeDeclarePassive("iii.dlx", amqp.ExchangeDirect, true, false, false, false, nil); err != nil {
		t.Fatalf("the dead-letter exchange: %v", err)
	}
	letter, there, err := ch.Get("queue:e1:tasks.dlq", true)
	if err != nil || !there {
		t.Fatalf("the dead letter: %v, %v", there, err)
	}
	for name, want := range map[string]any{
		protocol.HeaderAttempt: int64(2), "Waybill-Reason": "failed", "Waybill-Error": "no luck", "Waybill-Queue": "/queue/e1/tasks", "x-tenant": "acme",
	} {
		if letter.Headers[name] != want {
			t.Errorf("dead letter header %s = %v, want %v", name, letter.Headers[name], want)
		}
	}
	if letter.MessageId != r.MessageID || string(letter.Body) != "x" {
		t.Errorf("the dead letter is %s with %q", letter.MessageId, letter.Body)
	}
}

// External programs can bind their own queues to the exchange.
func TestTopology_TopicIsFanoutExchange(t *testing.T) {
	address := live.SharedRabbitMQ(t).VirtualHost(t)
	m, ch := startMesh(t, address), externalChannel(t, address)
	c := m.Connect()
	got := make(chan string, 2)
	for _, opt := range []client.WorkOption{client.ObserverID("audit"), client.ConsumerGroup("mail")} {
		if _, err := c.Observe(t.Context(), "orders", func(_ context.Context, d *client.Delivery) error {
			got <- string(d.Data)
			return nil
		}, opt); err != nil {
			t.Fatal(err)
		}
	}
	own, err := ch.QueueDeclare("", false, true, true, false, nil)
	if err == nil {
		err = ch.QueueBind(own.Name, "", "topic:orders", false, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	harness.Publish(t, c, client.Topic("orders"), "o-1")
	for range 2 {
		if data := harness.Receive(t, "the observers' copies", got); data != "o-1" {
			t.Errorf("observer got %q, want \"o-1\"", data)
		}
	}
	harness.Await(t, "the external subscriber's copy", func() bool { return depth(t, ch, own.Name) == 1 })
	for _, queue := range []string{"iii.orders.observer:audit.queue", "iii.orders.observer:audit.dlq", "iii.orders.@mail.queue", "iii.orders.@mail.dlq"} {
		depth(t, ch, queue)
	}
}

// External messages get the normal number of attempts, regardless of their headers.
func TestExternalMessages_IgnoreForgedHeaders(t *testing.T) {
	address := live.SharedRabbitMQ(t).VirtualHost(t)
	m, ch := startMesh(t, address), externalChannel(t, address)
	c := m.Connect()
	harness.Publish(t, c, client.Queue("e1", "tasks"), "ours")
	var mu sync.Mutex
	runs := map[string][]int{}
	harness.Work(t, c, "e1", "tasks", func(_ context.Context, d *client.Delivery) error {
		mu.Lock()
		defer mu.Unlock()
		name := string(d.Data[:min(len(d.Data), 8)])
		runs[name] = append(runs[name], d.Attempt)
		if d.Header("x-death") != "" || d.Header("Waybill-Source") != "" {
			t.Errorf("%s has headers that only the broker or the mesh sets", name)
		}
		if strings.HasPrefix(name, "fail") {
			return errors.New("no luck")
		}
		return nil
	}, client.Backoff(20*time.Millisecond))
	big := "big     " + strings.Repeat("x", 1<<20-8)
	forged := amqp.Table{
		protocol.HeaderAttempt: int32(99), "x-death": []any{amqp.Table{"count": int64(50), "queue": "queue:e1:tasks", "reason": "expired"}},
		"Waybill-Generation": "7", "Waybill-Source": "me", "x-delivery-count": int64(40), "two\nlines": "x",
	}
	many := amqp.Table{}
	for i := range 12 {
		many[fmt.Sprint("h", i)] = strings.Repeat("x", 10_000) // together, the headers nearly fill one AMQP frame
	}
	for name, message := range map[string]amqp.Publishing{
		"plain   ": {}, "fail-bad": {Headers: forged}, "fail-big": {Headers: many}, "fail-not": {Headers: amqp.Table{protocol.HeaderAttempt: "soon"}},
		"\xff\xfe not ": {ContentType: "application/octet-stream"}, big: {Headers: amqp.Table{"n": int8(3)}},
	} {
		message.Body = []byte(name)
		if err := ch.PublishWithContext(t.Context(), "", "queue:e1:tasks", true, false, message); err != nil {
			t.Fatal(err)
		}
	}
	harness.Await(t, "all messages to be settled", func() bool {
		q := m.Queue("e1", "tasks")
		return q.Dead == 3 && q.Ready+q.InFlight+q.Delayed == 0 && q.Counters[wire.CountAcknowledged] == 4
	})
	mu.Lock()
	defer mu.Unlock()
	for _, name := range []string{"fail-bad", "fail-not", "fail-big"} {
		if fmt.Sprint(runs[name]) != "[1 2 3]" {
			t.Errorf("%s ran as attempts %v", name, runs[name])
		}
	}
}

// An existing queue with different arguments is used unchanged and logged. Backlogs left by another
// system with the same queue names are delivered.
func TestExistingQueues_AreUsedWithBacklog(t *testing.T) {
	address := live.SharedRabbitMQ(t).VirtualHost(t)
	ch := externalChannel(t, address)
	seedExistingBacklog(t, ch)
	if _, err := ch.QueueDeclare("queue:e1:old", true, false, false, false, amqp.Table{"x-queue-mode": "lazy"}); err != nil {
		t.Fatal(err)
	}
	if err := ch.PublishWithContext(t.Context(), "", "queue:e1:old", true, false, amqp.Publishing{Body: []byte("backlog")}); err != nil {
		t.Fatal(err)
	}
	m := startMesh(t, address)
	c := m.Connect()
	got := make(chan string, 10)
	for _, route := range []string{"old", "new"} {
		harness.Work(t, c, "e1", route, func(_ context.Context, d *client.Delivery) error {
			got <- string(d.Data)
			return nil
		})
	}
	harness.Publish(t, c, client.Queue("e1", "old"), "fresh")
	harness.Publish(t, c, client.Queue("e1", "new"), "other")
	seen := map[string]bool{}
	for range 3 {
		seen[harness.Receive(t, "messages of both queues", got)] = true
	}
	if len(seen) != 3 {
		t.Errorf("got %v", seen)
	}
	harness.Await(t, "the argument mismatch to be logged", func() bool {
		out := m.Process().Output()
		return strings.Contains(out, "queue=queue:e1:old") && strings.Contains(out, "argument=x-")
	})
	consumeExistingBacklog(t, c)
}

// seedExistingBacklog stores messages for a durable topic subscriber, a consumer group and a named
// queue, as a previous system would have.
func seedExistingBacklog(t *testing.T, ch *amqp.Channel) {
	t.Helper()
	err := ch.ExchangeDeclare("iii.moved.exchange", amqp.ExchangeFanout, true, false, false, false, nil)
	for _, queue := range []string{"iii.moved.observer:audit.queue", "iii.moved.@mail.queue", "iii.__fn_queue::moved.queue"} {
		_, failed := ch.QueueDeclare(queue, true, false, false, false, nil)
		err = errors.Join(err, failed)
		if !strings.Contains(queue, "__fn_queue") {
			err = errors.Join(err, ch.QueueBind(queue, "", "iii.moved.exchange", false, nil))
		}
	}
	job := amqp.Publishing{Headers: amqp.Table{protocol.HeaderFunction: "moved::work"}, Body: []byte(`"job"`)}
	err = errors.Join(err,
		ch.PublishWithContext(t.Context(), "iii.moved.exchange", "", true, false, amqp.Publishing{Body: []byte(`"left"`)}),
		ch.PublishWithContext(t.Context(), "", "iii.__fn_queue::moved.queue", true, false, job))
	if err != nil {
		t.Fatal(err)
	}
}

func consumeExistingBacklog(t *testing.T, c *client.Client) {
	t.Helper()
	got := make(chan string, 10)
	for _, opt := range []client.WorkOption{client.ObserverID("audit"), client.ConsumerGroup("mail")} {
		if _, err := c.Observe(t.Context(), "moved", func(_ context.Context, d *client.Delivery) error {
			got <- string(d.Data)
			return nil
		}, opt); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := c.Handle(t.Context(), protocol.DefaultNamespace, "moved::work", func(_ context.Context, input []byte) ([]byte, error) {
		got <- string(input)
		return nil, nil
	}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Define(t.Context(), "moved"); err != nil {
		t.Fatal(err)
	}
	harness.Publish(t, c, client.Topic("moved"), `"fresh"`)
	seen := map[string]int{}
	for range 5 {
		seen[harness.Receive(t, "the backlog and the new messages", got)]++
	}
	if seen[`"left"`] != 2 || seen[`"fresh"`] != 2 || seen[`"job"`] != 1 {
		t.Errorf("unexpected deliveries %v", seen)
	}
}

// The error must contain the broker's address but not its password.
func TestStartup_FailsOnUnreachableBroker(t *testing.T) {
	p := harness.Up(t, filepath.Join(t.TempDir(), "data"), harness.OnRabbitMQ(t, "amqp://guest:s3cret@127.0.0.1:1/")...)
	if code := p.Exit(harness.Timeout); code == 0 {
		t.Error("got exit code 0, want a failure")
	}
	out := p.Output()
	if !strings.Contains(out, "127.0.0.1:1") || strings.Contains(out, "s3cret") {
		t.Errorf("unexpected output %q", out)
	}
}
