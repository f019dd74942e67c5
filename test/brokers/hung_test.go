//go:build integration

package brokers_test

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// hanging is a broker of the test's own, which can hang: it takes connections, and says
// nothing.
type hanging interface {
	Pause(t testing.TB)
	Resume(t testing.TB)
}

// TestHung: a broker that hangs is named by all that an operator asks, which is answered;
// what is elsewhere goes on. Once it goes on itself all of it is there, and in order.
func TestHung(t *testing.T) {
	rabbit, artemis, pulsar, redis := live.StartRabbitMQ(t), live.StartArtemis(t), live.StartPulsar(t), live.StartRedis(t)
	m := harness.Start(t, "--config", harness.Configuration(t, fmt.Sprintf(`adapter: {name: builtin}
brokers:
  rabbit: {name: rabbitmq, config: {amqp_url: %q}}
  stomp: {name: artemis, config: {url: %q}}
  log: {name: pulsar, config: {url: %q, admin_url: %q, tenant: %s, namespace: %s}}
  cache: {name: redis, config: {redis_url: %q}}
routes:
  - {pattern: /queue/*-rabbit/**, broker: rabbit}
  - {pattern: /queue/*-stomp/**, broker: stomp}
  - {pattern: /queue/*-log/**, broker: log}
  - {pattern: /topic/rabbit.**, broker: rabbit}
  - {pattern: /topic/stomp.**, broker: stomp}
  - {pattern: /topic/log.**, broker: log}
  - {pattern: /topic/cache.**, broker: cache}
`, rabbit.VirtualHost(t), artemis.URL(), pulsar.URL(), pulsar.AdminURL(), live.Tenant, pulsar.Namespace(t), redis.URL())))
	for _, at := range []struct {
		name   string
		waits  bool // it shows what waits
		server hanging
	}{{"rabbit", true, rabbit}, {"stomp", true, artemis}, {"log", false, pulsar}} {
		t.Run(at.name, func(t *testing.T) {
			m := m.For(t)
			line := lineUp(t, m, "line-"+at.name)
			at.server.Pause(t)
			harness.Await(t, "the broker to be away", func() bool { return !m.Ready() })
			at.server.Resume(t)
			line.end()
			left := m.Leave(at.name, "on-"+at.name, at.waits)
			at.server.Pause(t)
			newlyHung(t, m, at.name)
			left.CheckUnknown()
			elsewhere(t, m, at.name)
			at.server.Resume(t)
			left.CheckThere()
		})
	}
	t.Run("cache", func(t *testing.T) {
		m := m.For(t)
		c, came := m.Connect(), make(chan string, 100)
		observe(t, c, "cache.there", func(_ context.Context, d *client.Delivery) error {
			came <- string(d.Data)
			return nil
		})
		redis.Pause(t)
		newlyHung(t, m, "cache")
		harness.Await(t, "the broker to be away", func() bool { return strings.Contains(m.Run("broker", "ls").Stdout, "cache: the broker cache at ") })
		if r := m.Run("pub", "topic", "cache.there", "lost"); !names(r, "cache") {
			t.Errorf("a publish: %+v", r)
		}
		elsewhere(t, m, "cache")
		redis.Resume(t)
		harness.Await(t, "what is published to arrive again", func() bool {
			m.Run("pub", "topic", "cache.there", "again")
			return len(came) > 0
		})
	})
}

// newlyHung: the mesh does not know yet that the broker hangs. What is listed has all
// that is elsewhere.
func newlyHung(t *testing.T, m *harness.Mesh, name string) {
	t.Helper()
	harness.Publish(t, m.Connect(), client.Queue("here", name), "x")
	for _, args := range [][]string{{"queue", "ls"}, {"execution", "ls"}, {"broker", "ls"}, {"dlq", "ls"}, {"retry", "ls"}, {"stats"}} {
		if r := m.Run(args...); r.Code != 0 || strings.Contains(r.Stdout, "missing") {
			t.Errorf("%v ends with %d: %s%s", args, r.Code, r.Stdout, r.Stderr)
		}
	}
	if r := m.Run("queue", "ls", "--execution", "here"); !strings.Contains(r.Stdout, "/queue/here/"+name) || strings.Contains(r.Stdout, "unknown") {
		t.Errorf("what is not on it is listed as %s%s", r.Stdout, r.Stderr)
	}
}

// elsewhere: a broker that hangs holds up nothing but its own.
func elsewhere(t *testing.T, m *harness.Mesh, name string) {
	t.Helper()
	if r := m.Run("observe", name+".observed", "--id", "held-up"); !names(r, name) {
		t.Errorf("to observe a topic there: %+v", r)
	}
	c := m.Connect()
	for n := range 20 { // more than there are lanes
		topic := fmt.Sprintf("here.%s.%d", name, n)
		if _, err := c.Observe(t.Context(), topic, func(context.Context, *client.Delivery) error { return nil }, client.ID("free")); err != nil {
			t.Fatalf("to observe %s: %v", topic, err)
		}
	}
	m.Apply("subscriber_retention_ms: " + strconv.Itoa(30000+len(name)) + "\n")
	harness.Publish(t, c, client.Queue("here", name), "x")
	if ready := m.Run("stats"); ready.Code != 0 {
		t.Errorf("stats: %+v", ready)
	}
}

// names says whether a command has ended since a broker is away, and names it.
func names(r harness.Command, broker string) bool {
	said := r.Stdout + r.Stderr
	return r.Code == 4 && strings.Contains(said, "UNAVAILABLE") && strings.Contains(said, "the broker "+broker+" at ")
}

// line is a FIFO queue that is published to, and worked on, all the time.
type line struct {
	*testing.T
	stop      context.CancelFunc
	publishes sync.WaitGroup
	published int

	mu      sync.Mutex
	handled []string
}

func lineUp(t *testing.T, m *harness.Mesh, execution string) *line {
	t.Helper()
	l, c := &line{T: t}, m.Connect()
	harness.Work(t, c, execution, "tasks", func(_ context.Context, d *client.Delivery) error {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.handled = append(l.handled, string(d.Data))
		return nil
	}, client.FIFO())
	ctx, stop := context.WithCancel(t.Context())
	l.stop = stop
	l.publishes.Go(func() {
		for ctx.Err() == nil && l.publish(c, execution, nuid.Next()) {
			l.published++
		}
	})
	t.Cleanup(func() {
		stop()
		l.publishes.Wait()
	})
	harness.Await(t, "messages to pass", func() bool { return l.count() > 10 })
	return l
}

// publish publishes once, however often it tries; false: the test has ended.
func (l *line) publish(c *client.Client, execution, id string) bool {
	for l.Context().Err() == nil {
		_, err := c.Publish(l.Context(), client.Queue(execution, "tasks"), []byte(strconv.Itoa(l.published)), client.DedupID(id), client.InGroup("all"))
		if err == nil {
			return true
		}
	}
	return false
}

func (l *line) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.handled)
}

// end has more messages pass, and fails the test unless each came, and in order.
func (l *line) end() {
	l.Helper()
	before := l.count()
	harness.Await(l, "messages to pass again", func() bool { return l.count() > before+10 })
	l.stop()
	l.publishes.Wait()
	harness.Await(l, "all to be handled", func() bool { return l.count() >= l.published })
	for n, data := range l.handled {
		if data != strconv.Itoa(n) {
			l.Fatalf("message %d of %d is %s", n, l.published, data)
		}
	}
}
