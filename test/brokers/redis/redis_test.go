//go:build integration

// Package redis_test tests a mesh against a real Redis server, using a plain Redis client. It
// covers the channel format, dropped messages, unsupported operations and outages.
package redis_test

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// fixture is a mesh whose topics are on Redis.
type fixture struct {
	*testing.T
	mesh   *harness.Mesh
	server *live.Redis
	client *client.Client
	redis  *redis.Client // bypasses the mesh
}

// The subtests share one mesh and run in order. The last one stops the mesh.
func TestRedis_Scenarios(t *testing.T) {
	server := live.StartRedis(t)
	m := harness.Start(t, harness.OnRedis(t, server.URL(), "")...)
	at, err := redis.ParseURL(server.URL())
	if err != nil {
		t.Fatal(err)
	}
	external := redis.NewClient(at)
	t.Cleanup(func() { external.Close() })
	p := &fixture{t, m, server, m.Connect(), external}
	for _, c := range []struct {
		name string
		test func(*fixture)
	}{
		{"Envelope", (*fixture).envelope}, {"ExternalMessages", (*fixture).externalMessages}, {"CommandLine", (*fixture).commandLine}, {"UnsupportedOperations", (*fixture).unsupportedOperations}, {"SlowObserver", (*fixture).slowObserver}, {"BrokerKilled", (*fixture).brokerKilled}, {"ShutdownLogsDrops", (*fixture).shutdownLogsDrops},
	} {
		t.Run(c.name, func(t *testing.T) {
			of := *p
			of.T, of.mesh = t, m.For(t)
			c.test(&of)
		})
	}
}

func (p *fixture) publish(topic, data string, opts ...client.PublishOption) *client.Receipt {
	p.Helper()
	return harness.Publish(p, p.client, client.Topic(topic), data, opts...)
}

func (p *fixture) observe(topic, id string, h client.Handler, opts ...client.WorkOption) {
	p.Helper()
	if _, err := p.client.Observe(p.Context(), topic, h, append(opts, client.ObserverID(id))...); err != nil {
		p.Fatal(err)
	}
}

// envelope checks that a topic's channel carries a JSON envelope with the message's headers and
// trace context, even if the topic has no observers (subscribers in the mesh).
func (p *fixture) envelope() {
	sub := p.redis.Subscribe(p.Context(), "topic:orders.created")
	defer sub.Close()
	if _, err := sub.Receive(p.Context()); err != nil {
		p.Fatal(err)
	}
	const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	r := p.publish("orders.created", `{"n":1}`, client.Header("traceparent", parent), client.Header("x-tenant", "acme"))
	m, err := sub.ReceiveMessage(p.Context())
	if err != nil {
		p.Fatal(err)
	}
	var e struct {
		Waybill int               `json:"waybill"`
		ID      string            `json:"id"`
		Topic   string            `json:"topic"`
		Data    string            `json:"data"`
		Headers map[string]string `json:"headers"`
	}
	if err := json.Unmarshal([]byte(m.Payload), &e); err != nil {
		p.Fatalf("invalid envelope %s: %v", m.Payload, err)
	}
	if e.Waybill != 1 || e.ID != r.MessageID || e.Topic != "orders.created" || e.Data != `{"n":1}` || e.Headers["x-tenant"] != "acme" ||
		!strings.Contains(e.Headers["traceparent"], "0af7651916cd43dd8448eb211c80319c") {
		p.Errorf("unexpected envelope %s", m.Payload)
	}
	if r.Broker != "redis" || r.Durability != protocol.DurabilityNone || r.Listeners != 0 {
		p.Errorf("unexpected receipt %+v", r)
	}
}

// externalMessages checks that messages that another program publishes on a topic's channel reach
// observers unchanged.
func (p *fixture) externalMessages() {
	got := make(chan *client.Delivery, 1)
	p.observe("theirs", "a", func(_ context.Context, d *client.Delivery) error {
		got <- d
		return nil
	})
	for _, payload := range []string{`{"waybill":"no"}`, "\x00\xff plain"} {
		if n, err := p.redis.Publish(p.Context(), "topic:theirs", payload).Result(); err != nil || n != 1 {
			p.Fatalf("got %d receivers (error %v), want 1", n, err)
		}
		if d := harness.Receive(p, "the external message", got); string(d.Data) != payload || d.Attempt != 1 {
			p.Errorf("unexpected payload %q or attempt %d", d.Data, d.Attempt)
		}
	}
}

// commandLine checks that `waybill observe` works on Redis with default options.
func (p *fixture) commandLine() {
	observer := p.mesh.Spawn("observe", "shell", "--id", "a", "--count", "1")
	// Do not poll with publishes: Redis delivers a message to an observer that subscribes after the router
	// has counted the listeners, and the command then exits.
	observer.AwaitOutput(regexp.MustCompile(`observing shell`))
	if r := p.publish("shell", "hello"); r.Listeners != 1 {
		p.Errorf("got %d listeners, want 1", r.Listeners)
	}
	if code := observer.Exit(harness.Timeout); code != 0 || !strings.Contains(observer.Output(), "hello") {
		p.Errorf("got exit code %d and output:\n%s", code, observer.Output())
	}
}

// unsupportedOperations checks that DLQ and queue operations fail with the documented errors.
func (p *fixture) unsupportedOperations() {
	const none = "RedisAdapter does not support DLQ operations (pub/sub only)"
	for _, call := range [][2]string{
		{clientwire.FunctionRedrive, `{"queue":"orders"}`},
		{clientwire.FunctionRedriveMessage, `{"topic":"orders","message_id":"0190a1b2-0000-7000-8000-000000000000"}`},
		{clientwire.FunctionRedriveMessage, `{"topic":"orders","message_id":"none-of-these"}`},
		{clientwire.FunctionDiscardMessage, `{"queue":"orders","message_id":"0190a1b2-0000-7000-8000-000000000000"}`},
		{clientwire.FunctionDLQMessages, `{"topic":"orders"}`},
	} {
		if out := p.mesh.Run("call", call[0], call[1]); out.Code == 0 || !strings.Contains(out.Stderr, none) {
			p.Errorf("%s: code %d, %s%s", call, out.Code, out.Stdout, out.Stderr)
		}
	}
	if out := p.mesh.Run("call", clientwire.FunctionTopicStats, `{"topic":"orders"}`); out.Code != 0 || !strings.Contains(out.Stdout, `"dlq_unsupported":"`+none) {
		p.Errorf("topic statistics: code %d, %s%s", out.Code, out.Stdout, out.Stderr)
	}
	for _, args := range [][]string{{"pub", "queue", "e1", "tasks", "x"}, {"queue", "define", "mail"}} {
		if out := p.mesh.Run(args...); out.Code == 0 || !strings.Contains(out.Stderr, string(protocol.CodeUnsupported)) {
			p.Errorf("waybill %v: code %d, %s%s", args, out.Code, out.Stdout, out.Stderr)
		}
	}
}

// slowObserver checks that messages dropped for a slow observer are counted and logged.
func (p *fixture) slowObserver() {
	const bufferSize = 10_000 // messages buffered per observer
	begun, end := make(chan bool, 1), make(chan struct{})
	p.observe("flood", "slow", func(context.Context, *client.Delivery) error {
		select {
		case begun <- true:
		default:
		}
		<-end
		return nil
	}, client.Concurrency(1))
	p.publish("flood", "0")
	harness.Receive(p, "the first", begun)
	const more = bufferSize + 500
	pipe := p.redis.Pipeline()
	for i := range more {
		pipe.Publish(p.Context(), "topic:flood", strconv.Itoa(i+1))
	}
	if _, err := pipe.Exec(p.Context()); err != nil {
		p.Fatal(err)
	}
	const queue = "flood::observer:slow"
	var q wire.QueueInfo
	harness.Await(p, "all messages to arrive", func() bool {
		q = p.mesh.QueueNamed(queue)
		return q.Counters[wire.CountPublished] == more+1
	})
	if dropped := q.Counters[wire.CountDropped]; dropped == 0 || dropped > more+1-bufferSize {
		p.Errorf("%d were dropped, want %d", dropped, more+1-bufferSize)
	}
	close(end)
	harness.Await(p, "the rest to be handled", func() bool {
		q = p.mesh.QueueNamed(queue)
		return q.Counters[wire.CountAcknowledged]+q.Counters[wire.CountDiscarded] == more+1 && q.Ready+q.InFlight == 0
	})
	if q.Counters[wire.CountDiscarded] < q.Counters[wire.CountDropped] {
		p.Errorf("dropped messages are not counted as discarded: %v", q.Counters)
	}
	if out := p.mesh.Process().Output(); !strings.Contains(out, "dropped") {
		p.Errorf("log does not mention the dropped messages:\n%s", out)
	}
	p.mesh.Balanced()
}

// brokerKilled checks that publishes fail during a Redis outage and recover afterward. The mesh stays
// ready, with a warning, because it still serves the builtin broker.
func (p *fixture) brokerKilled() {
	got := make(chan string, 64)
	p.observe("alive", "a", func(_ context.Context, d *client.Delivery) error {
		got <- string(d.Data)
		return nil
	})
	p.server.Kill(p)
	harness.Await(p, "a publish to be refused", func() bool {
		_, err := p.client.Publish(p.Context(), client.Topic("alive"), []byte("lost"))
		return protocol.CodeOf(err) == protocol.CodeUnavailable && strings.Contains(err.Error(), p.server.Address())
	})
	harness.Await(p, "the mesh to report the outage", func() bool { return !p.mesh.Ready() })
	if r := p.mesh.Run("mesh", "ready"); r.Code != 0 || !strings.Contains(r.Stderr, harness.BrokerOutage) {
		p.Errorf("waybill mesh ready: got %+v, want success with a warning", r)
	}
	p.server.Start(p)
	harness.Await(p, "deliveries to resume", func() bool {
		if _, err := p.client.Publish(p.Context(), client.Topic("alive"), []byte("again")); err != nil {
			return false
		}
		select {
		case data := <-got:
			return data == "again"
		case <-time.After(100 * time.Millisecond):
			return false
		}
	})
	harness.Await(p, "the mesh to be ready", p.mesh.Ready)
}

// shutdownLogsDrops checks that all dropped messages have been logged when the mesh exits.
func (p *fixture) shutdownLogsDrops() {
	dropped := p.mesh.QueueNamed("flood::observer:slow").Counters[wire.CountDropped]
	p.mesh.Terminate()
	if code := p.mesh.Process().Exit(harness.Timeout); code != 0 {
		p.Errorf("unexpected exit code %d", code)
	}
	logged := uint64(0)
	for line := range strings.Lines(p.mesh.Process().Output()) {
		if _, n, is := strings.Cut(strings.TrimSpace(line), " messages="); is && strings.Contains(line, "queue=flood::observer:slow") {
			some, err := strconv.ParseUint(n, 10, 64)
			if err != nil {
				p.Errorf("%s: %v", line, err)
			}
			logged += some
		}
	}
	if logged < dropped {
		p.Errorf("log reports %d dropped messages, want %d", logged, dropped)
	}
}

// A topic with an offline observer migrates to Redis and back. The observer's backlog stays visible
// and is delivered when it returns.
func TestMigration_KeepsOfflineObserverBacklog(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	nothing := func(context.Context, *client.Delivery) error { return nil }
	observe := func(id string) *client.Worker {
		t.Helper()
		w, err := c.Observe(t.Context(), "moves", nothing, client.ObserverID(id))
		if err != nil {
			t.Fatal(err)
		}
		return w
	}
	if err := observe("gone").Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	harness.Publish(t, c, client.Topic("moves"), "x")
	brokers := fmt.Sprintf("adapter: {name: builtin}\nbrokers:\n  live: {name: redis, config: {redis_url: %q}}\n", live.SharedRedis(t).URL())
	m.Apply(brokers + "routes:\n  - {pattern: /topic/moves, broker: live}\n")
	observe("there")
	if r := harness.Publish(t, c, client.Topic("moves"), "y"); r.Broker != "live" || r.Listeners != 1 {
		t.Errorf("unexpected receipt %+v", r)
	}
	if o, listed := m.Observer("moves::observer:gone"); !listed || o.State != wire.ObserverOrphan || m.QueueNamed("moves::observer:gone").Ready != 1 {
		t.Errorf("unexpected offline observer %+v (listed: %v)", o, listed)
	}
	m.Apply(brokers)
	observe("gone")
	harness.Await(t, "the retained message to be handled", func() bool { return m.QueueNamed("moves::observer:gone").Counters[wire.CountAcknowledged] == 1 })
}

// Startup must fail with a specific error if Redis is unreachable or a named queue would be placed
// on it.
func TestStartup_FailsOnUnusableConfig(t *testing.T) {
	server := live.SharedRedis(t)
	for name, c := range map[string]struct{ url, more, want string }{
		"unreachable": {"redis://127.0.0.1:1", "", "127.0.0.1:1"},
		"named queue": {server.URL(), "queue_configs:\n  mail: {}\n", "queue_configs.mail: unsupported"},
	} {
		m := harness.Up(t, t.TempDir(), harness.OnRedis(t, c.url, c.more)...)
		if code := m.Exit(harness.Timeout); code == 0 || !strings.Contains(m.Output(), c.want) {
			t.Errorf("%s: got exit code %d and output:\n%s", name, code, m.Output())
		}
	}
}
