//go:build integration

package rabbitmq_test

import (
	"context"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMigration_KeepsListener(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c, received := m.Connect(), make(chan string, 1)
	if _, err := c.Listen(t.Context(), "news", func(_ context.Context, d *client.Delivery) error {
		received <- d.ID
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	m.Apply(fmt.Sprintf("adapter: {name: rabbitmq, config: {amqp_url: %q}}", live.SharedRabbitMQ(t).VirtualHost(t)))
	want := harness.Publish(t, c, client.Topic("news"), "x").MessageID
	if got := harness.Receive(t, "the message", received); got != want {
		t.Errorf("got message %s, want %s", got, want)
	}
}

// Queues migrate to one broker, to a second and back under load, without loss, duplicates or
// reordering. A configuration with an unreachable broker is rejected.
func TestMigration_MovesQueuesUnderLoad(t *testing.T) {
	t.Parallel()
	server := live.SharedRabbitMQ(t)
	first, second := server.VirtualHost(t), server.VirtualHost(t)
	m := harness.Start(t)
	f := harness.StartTraffic(t, m)
	f.AwaitPublishes(20)
	refused := m.Run("config", "apply", harness.OnRabbitMQ(t, "amqp://guest:s3cret@127.0.0.1:1/")[1])
	if refused.Code != 4 || !strings.Contains(refused.Stderr, "127.0.0.1:1") || strings.Contains(refused.Stderr, "s3cret") {
		t.Errorf("applying an unreachable broker: %+v", refused)
	}
	if b := m.Brokers(); len(b) != 1 || b["builtin"].Routes[0] != "**" {
		t.Errorf("got brokers %+v after the rejected change, want only builtin", b)
	}
	m.Apply(fmt.Sprintf("adapter: {name: rabbitmq, config: {amqp_url: %q}}", first))
	if r := harness.Publish(t, m.Connect(), client.Queue("run", "step"), "x"); r.Broker != "rabbitmq" {
		t.Errorf("publish went to %s, want rabbitmq", r.Broker)
	}
	at, err := url.Parse(first)
	if err != nil {
		t.Fatal(err)
	}
	if password, is := at.User.Password(); showConfig(m) == "" || is && strings.Contains(showConfig(m), ":"+password+"@") {
		t.Errorf("config show is empty or exposes the password: %s", showConfig(m))
	}
	fifo := startFIFOMigration(t, m, first)
	f.AwaitPublishes(50)
	m.Apply(fmt.Sprintf(`
brokers:
  second: {name: rabbitmq, config: {amqp_url: %q}}
routes:
  - {pattern: /queue/flow/**, broker: second}
  - {pattern: /queue/run/turns, broker: second}
  - {pattern: /topic/*, broker: second}
  - {pattern: /jobs/def*, broker: second}
`, second))
	if r := harness.Publish(t, m.Connect(), client.Queue("run", "step"), "y"); r.Broker != "rabbitmq" {
		t.Errorf("unrouted publish went to %s, want rabbitmq", r.Broker)
	}
	fifo.publishAfterMigration()
	f.AwaitPublishes(50)
	unknown := m.Run("config", "apply", harness.WriteConfig(t, "routes: [{pattern: /jobs/*, broker: third}]"))
	if unknown.Code == 0 || !strings.Contains(unknown.Stderr, "routes.0.broker") {
		t.Errorf("route to an unknown broker: got %+v, want an error", unknown)
	}
	if drained := m.Run("broker", "drain", "second"); drained.Code == 0 || !strings.Contains(drained.Stderr, "/queue/run/turns") {
		t.Errorf("draining a broker that has routes: got %+v, want an error", drained)
	}
	m.Apply(fmt.Sprintf("adapter: {name: builtin}\nroutes: []\nbrokers: {second: {name: rabbitmq, state: draining, config: {amqp_url: %q}}}", second))
	f.AwaitPublishes(50)
	fifo.finish()
	f.End(false)
	for _, name := range []string{"builtin", "rabbitmq", "second"} {
		if !f.Brokers[name] {
			t.Errorf("nothing was published to %s", name)
		}
	}
	// The first broker still holds two messages of a route without workers.
	if left := m.Brokers()["rabbitmq"]; left.Ready != 2 || left.State != wire.BrokerDraining || !left.Replaced {
		t.Errorf("unexpected state of the previous adapter: %+v", left)
	}
	kept := m.Run("broker", "retire", "rabbitmq")
	if kept.Code == 0 || !strings.Contains(kept.Stderr, "--force") {
		t.Errorf("retiring a non-empty broker: got %+v, want an error", kept)
	}
	harness.Work(t, m.Connect(), "run", "step", func(context.Context, *client.Delivery) error { return nil })
	harness.Await(t, "the previous adapter to be retired", func() bool {
		_, there := m.Brokers()["rabbitmq"]
		return !there
	})
	harness.Await(t, "an empty broker to be retired", func() bool { return m.Run("broker", "retire", "second").Code == 0 })
	if b := m.Brokers(); len(b) != 1 {
		t.Errorf("got brokers %v, want only builtin", slices.Sorted(maps.Keys(b)))
	}
	m.Apply(fmt.Sprintf("brokers: {second: {name: rabbitmq, state: active, config: {amqp_url: %q}}}", server.VirtualHost(t)))
	if b := m.Brokers()["second"]; b.Queues != 0 || !b.Counted {
		t.Errorf("new broker inherited the state of a retired one with the same name: %+v", b)
	}
}

// fifoMigration migrates a FIFO queue while an external consumer holds its first message, which
// makes the old broker report the queue as empty.
type fifoMigration struct {
	t        *testing.T
	mesh     *harness.Mesh
	client   *client.Client
	external *amqp.Channel
	ran      chan string
}

func startFIFOMigration(t *testing.T, m *harness.Mesh, at string) *fifoMigration {
	t.Helper()
	s := &fifoMigration{t: t, mesh: m, client: m.Connect(), external: externalChannel(t, at), ran: make(chan string, 10)}
	harness.Publish(t, s.client, client.Queue("run", "turns"), "1")
	err := s.external.Qos(1, 0, false)
	if err != nil {
		t.Fatal(err)
	}
	taken, err := s.external.Consume("queue:run:turns", "", false, false, false, false, nil)
	if err != nil {
		t.Fatal(err)
	}
	harness.Receive(t, "the external message", taken)
	return s
}

// publishAfterMigration publishes the second message to the new broker and starts a worker.
func (s *fifoMigration) publishAfterMigration() {
	s.t.Helper()
	if r := harness.Publish(s.t, s.client, client.Queue("run", "turns"), "2"); r.Broker != "second" {
		s.t.Errorf("publish to the migrated queue went to %s, want second", r.Broker)
	}
	harness.Work(s.t, s.client, "run", "turns", func(_ context.Context, d *client.Delivery) error {
		s.ran <- string(d.Data)
		return nil
	}, client.FIFO())
}

// finish checks that the message requeued by the external consumer is delivered before the later
// one.
func (s *fifoMigration) finish() {
	s.t.Helper()
	if len(s.ran) > 0 {
		s.t.Errorf("%s was delivered while an external consumer held the previous message", <-s.ran)
	}
	if err := s.external.Close(); err != nil {
		s.t.Fatal(err)
	}
	for _, want := range []string{"1", "2"} {
		if data := harness.Receive(s.t, "the next message", s.ran); data != want {
			s.t.Errorf("got %s, want %s", data, want)
		}
	}
}

// A kill during a migration must not lose or reorder messages.
func TestMigration_SurvivesMeshKill(t *testing.T) {
	t.Parallel()
	server := live.SharedRabbitMQ(t)
	one, two := server.VirtualHost(t), server.VirtualHost(t)
	m := harness.Start(t, harness.OnRabbitMQ(t, one)...)
	f := harness.StartTraffic(t, m)
	f.AwaitPublishes(20)
	for _, to := range []string{
		fmt.Sprintf("adapter: {name: rabbitmq, config: {amqp_url: %q}}", two),
		"adapter: {name: builtin}",
		fmt.Sprintf("adapter: {name: rabbitmq, config: {amqp_url: %q}}", one),
	} {
		f.AwaitPublishes(20)
		file := harness.WriteConfig(t, to)
		moving := m.Spawn("config", "apply", file)
		f.AwaitPublishes(5)
		m.Kill()
		moving.Kill()
		m.Restart()
		m.Apply(to)
	}
	f.AwaitPublishes(20)
	f.End(true)
	harness.Await(t, "the replaced brokers to be retired", func() bool { return len(m.Brokers()) == 2 })
	m.NothingMissing()
}

// Unlike an active broker, a draining broker need not be reachable at startup. Retiring it then
// requires --force.
func TestDrainingBroker_MayBeUnreachable(t *testing.T) {
	t.Parallel()
	m := harness.Start(t, "--config", harness.WriteConfig(t, `brokers:
  gone: {name: rabbitmq, state: draining, config: {amqp_url: 'amqp://127.0.0.1:1/'}}
  out: {name: rabbitmq, state: draining, config: {amqp_url: 'amqp://127.0.0.1:2/'}}`))
	broker := m.Brokers()["gone"]
	if broker.UnavailableReason == "" || !strings.Contains(broker.Address, "127.0.0.1:1") {
		t.Errorf("got %+v, want an unavailable broker with its address", broker)
	}
	if r := m.Run("broker", "retire", "gone"); r.Code == 0 {
		t.Errorf("unreachable broker was retired without --force: %+v", r)
	}
	if r := m.Run("broker", "retire", "gone", "--force"); r.Code != 0 {
		t.Errorf("forced retirement: %+v", r)
	}
	if r := m.Run("config", "apply", "--replace", harness.WriteConfig(t, "adapter: {name: builtin}")); r.Code != 0 || !m.Brokers()["out"].Replaced {
		t.Errorf("removing the broker's entry: got %+v and brokers %v", r, m.Brokers())
	}
	if r := m.Run("broker", "retire", "out", "--force"); r.Code != 0 {
		t.Errorf("forced retirement without an entry: %+v", r)
	}
	if b := m.Brokers(); len(b) != 1 {
		t.Errorf("got brokers %v, want only builtin", slices.Sorted(maps.Keys(b)))
	}
}

func showConfig(m *harness.Mesh) string { return m.Run("config", "show").Stdout }
