//go:build integration

package mixed_test

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// pausable is a dedicated broker process. While paused, it accepts connections but does not
// respond.
type pausable interface {
	Pause(t testing.TB)
	Resume(t testing.TB)
}

// Operator commands must complete and name the hung broker while queues on other brokers keep
// working. After the broker resumes, its messages must be complete and in order.
func TestHungBroker_IsReportedAndDoesNotBlockOthers(t *testing.T) {
	rabbit, artemis, pulsar, redis := live.StartRabbitMQ(t), live.StartArtemis(t), live.StartPulsar(t), live.StartRedis(t)
	m := harness.Start(t, "--config", harness.WriteConfig(t, fmt.Sprintf(`adapter: {name: builtin}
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
		waits  bool // the broker can delay a retry for an hour
		server pausable
	}{{"rabbit", true, rabbit}, {"stomp", true, artemis}, {"log", false, pulsar}} {
		t.Run(at.name, func(t *testing.T) {
			m := m.For(t)
			line := startFIFOLoad(t, m, "line-"+at.name)
			at.server.Pause(t)
			harness.Await(t, "the broker to be unavailable", func() bool { return !m.Ready() })
			at.server.Resume(t)
			line.finish()
			left := m.NewOutageFixture(at.name, "on-"+at.name, at.waits)
			at.server.Pause(t)
			checkListingsBeforeDetection(t, m, at.name)
			left.CheckUnknown()
			checkOtherBrokersWork(t, m, at.name)
			at.server.Resume(t)
			left.CheckRecovered()
		})
	}
	t.Run("cache", func(t *testing.T) {
		m := m.For(t)
		c, received := m.Connect(), make(chan string, 100)
		observe(t, c, "cache.there", func(_ context.Context, d *client.Delivery) error {
			received <- string(d.Data)
			return nil
		})
		redis.Pause(t)
		checkListingsBeforeDetection(t, m, "cache")
		harness.Await(t, "the broker to be unavailable", func() bool { return strings.Contains(m.Run("broker", "ls").Stdout, "cache: broker cache at ") })
		if r := m.Run("pub", "topic", "cache.there", "lost"); !reportsUnavailable(r, "cache") {
			t.Errorf("a publish: %+v", r)
		}
		checkOtherBrokersWork(t, m, "cache")
		redis.Resume(t)
		harness.Await(t, "deliveries to resume", func() bool {
			m.Run("pub", "topic", "cache.there", "again")
			return len(received) > 0
		})
	})
}

// checkListingsBeforeDetection checks that listings succeed and include the other brokers' queues
// before the mesh has detected the hang.
func checkListingsBeforeDetection(t *testing.T, m *harness.Mesh, name string) {
	t.Helper()
	harness.Publish(t, m.Connect(), client.Queue("here", name), "x")
	if r := m.Run("pub", "queue", "later/"+name, "x", "--delay", "1h"); r.Code != 0 { // a listing of only remote retries would be refused
		t.Fatalf("scheduled publish: %+v", r)
	}
	for _, args := range [][]string{{"queue", "ls"}, {"execution", "ls"}, {"broker", "ls"}, {"dlq", "ls"}, {"message", "delayed", "ls"}, {"mesh", "stats"}} {
		if r := m.Run(args...); r.Code != 0 || strings.Contains(r.Stdout, "missing") {
			t.Errorf("%v exited with code %d: %s%s", args, r.Code, r.Stdout, r.Stderr)
		}
	}
	if r := m.Run("queue", "ls", "--execution", "here"); !strings.Contains(r.Stdout, "/queue/here/"+name) || strings.Contains(r.Stdout, "unknown") {
		t.Errorf("queue on a healthy broker is missing or unknown: %s%s", r.Stdout, r.Stderr)
	}
}

// checkOtherBrokersWork checks that a hung broker does not block subscriptions, configuration
// changes or publishes elsewhere.
func checkOtherBrokersWork(t *testing.T, m *harness.Mesh, name string) {
	t.Helper()
	if r := m.Run("observe", name+".observed", "--id", "held-up"); !reportsUnavailable(r, name) {
		t.Errorf("observing a topic on the hung broker: got %+v, want UNAVAILABLE", r)
	}
	c := m.Connect()
	for n := range 20 { // more than the number of shards
		topic := fmt.Sprintf("here.%s.%d", name, n)
		if _, err := c.Observe(t.Context(), topic, func(context.Context, *client.Delivery) error { return nil }, client.ObserverID("free")); err != nil {
			t.Fatalf("observing %s: %v", topic, err)
		}
	}
	m.Apply("subscriber_retention_ms: " + strconv.Itoa(30000+len(name)) + "\n")
	harness.Publish(t, c, client.Queue("here", name), "x")
	if ready := m.Run("mesh", "stats"); ready.Code != 0 {
		t.Errorf("stats: %+v", ready)
	}
}

// reportsUnavailable reports whether the command failed with an UNAVAILABLE error that names the
// broker.
func reportsUnavailable(r harness.CommandResult, broker string) bool {
	output := r.Stdout + r.Stderr
	return r.Code == 4 && strings.Contains(output, "UNAVAILABLE") && strings.Contains(output, "broker "+broker+" at ")
}

// fifoLoad continuously publishes to and consumes a FIFO queue.
type fifoLoad struct {
	*testing.T
	stop      context.CancelFunc
	publishes sync.WaitGroup
	published int

	mu      sync.Mutex
	handled []string
}

func startFIFOLoad(t *testing.T, m *harness.Mesh, execution string) *fifoLoad {
	t.Helper()
	l, c := &fifoLoad{T: t}, m.Connect()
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
	harness.Await(t, "messages to flow", func() bool { return l.count() > 10 })
	return l
}

// publish retries one message with its dedup id until it is confirmed. It returns false if the test
// ends first.
func (l *fifoLoad) publish(c *client.Client, execution, id string) bool {
	for l.Context().Err() == nil {
		_, err := c.Publish(l.Context(), client.Queue(execution, "tasks"), []byte(strconv.Itoa(l.published)), client.DedupID(id), client.MessageGroup("all"))
		if err == nil {
			return true
		}
	}
	return false
}

func (l *fifoLoad) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.handled)
}

// finish waits for more messages to flow, stops the load and checks that all were handled in order.
func (l *fifoLoad) finish() {
	l.Helper()
	before := l.count()
	harness.Await(l, "messages to flow again", func() bool { return l.count() > before+10 })
	l.stop()
	l.publishes.Wait()
	harness.Await(l, "all messages to be handled", func() bool { return l.count() >= l.published })
	for n, data := range l.handled {
		if data != strconv.Itoa(n) {
			l.Fatalf("message %d of %d is %s", n, l.published, data)
		}
	}
}
