//go:build integration

package alerts_test

import (
	"context"
	"errors"
	"io"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

const traceID = "0af7651916cd43dd8448eb211c80319c"

// traffic runs executions of a pipeline on a mesh.
type traffic struct {
	t      *testing.T
	mesh   *harness.Mesh
	client *client.Client
	rounds int
}

func startTraffic(t *testing.T, m *harness.Mesh) *traffic {
	t.Helper()
	return &traffic{t: t, mesh: m, client: m.Connect()}
}

// round runs a new execution with sampled messages. On its route parse, one message succeeds and one is
// dead-lettered after two attempts. On its route idle, one message stays ready and one is delayed.
func (tr *traffic) round() {
	t := tr.t
	t.Helper()
	tr.rounds++
	execution := "execution-" + strconv.Itoa(tr.rounds)
	_, err := tr.client.Work(t.Context(), execution, "parse", func(_ context.Context, d *client.Delivery) error {
		if string(d.Data) == "bad" {
			return io.ErrUnexpectedEOF
		}
		return nil
	}, client.MaxRetries(2), client.Backoff(time.Millisecond))
	if err != nil {
		t.Fatal(err)
	}
	publish := func(route, body string, options ...client.PublishOption) {
		options = append(options, client.Header(protocol.HeaderTraceparent, "00-"+traceID+"-b7ad6b7169203331-01"))
		if _, err := tr.client.Publish(t.Context(), client.Queue(execution, route), []byte(body), options...); err != nil {
			t.Fatal(err)
		}
	}
	publish("parse", "good")
	publish("parse", "bad")
	publish("idle", "ready")
	publish("idle", "later", client.Delay(time.Hour))
	tr.mesh.AwaitDead(execution, "parse", 1)
}

// awaitSamples waits for a scrape that has all the samples, and returns it.
func awaitSamples(t *testing.T, m *harness.Mesh, samples ...string) (scrape string) {
	t.Helper()
	defer func() {
		if t.Failed() {
			t.Log(scrape)
		}
	}()
	harness.Await(t, strings.Join(samples, ", "), func() bool {
		scrape = m.Get("/metrics")
		return !slices.ContainsFunc(samples, func(s string) bool { return !strings.Contains(scrape, "\nwaybill_route_"+s+"\n") })
	})
	return scrape
}

func TestMetrics_CoverEveryQueueKindAndPassPromtool(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	traffic := startTraffic(t, m)
	traffic.round()
	traffic.round()
	reject := func(context.Context, *client.Delivery) error { return client.Reject(io.ErrUnexpectedEOF) }
	c := traffic.client
	_, errObserver := c.Observe(t.Context(), "orders", reject, client.ObserverID("mail"))
	_, errGroup := c.Observe(t.Context(), "orders", reject, client.ConsumerGroup("billing"))
	_, errTopic := c.Publish(t.Context(), client.Topic("orders"), []byte("{}"))
	_, errJob := c.Enqueue(t.Context(), protocol.DefaultQueue, "mail::send", []byte("{}"))
	if err := errors.Join(errObserver, errGroup, errTopic, errJob); err != nil {
		t.Fatal(err)
	}
	m.Get("/api/v1/system/reconcile")
	scrape := awaitSamples(t, m,
		`messages_ready{route="idle"} 2`, `messages_delayed{route="idle"} 2`, `messages_dead{route="idle"} 0`,
		`messages_dead{route="parse"} 2`, `consumers{route="parse"} 2`, `oldest_ready_seconds{route="parse"} 0`,
		`publish_duration_seconds_count{route="parse"} 4`, `queue_duration_seconds_count{route="parse"} 6`, `handler_duration_seconds_count{route="parse"} 6`,
		`messages_dead{route="orders::observer:mail"} 1`, `messages_dead{route="orders::@billing"} 1`, `publish_duration_seconds_count{route="/topic/orders"} 1`,
		`messages_ready{route="/jobs/default"} 1`)
	if strings.Contains(scrape, "execution-") {
		t.Errorf("want no execution id as a label, got\n%s", scrape)
	}
	for _, route := range []string{"idle", "/jobs/default"} {
		harness.Await(t, "the age of "+route, func() bool { return m.Metric(`waybill_route_oldest_ready_seconds{route="`+route+`"}`) > 0 })
	}
	check := exec.Command(harness.Promtool(t), "check", "metrics")
	check.Stdin = strings.NewReader(scrape)
	if out, err := check.CombinedOutput(); err != nil {
		t.Errorf("promtool check metrics: %v\n%s", err, out)
	}
}

func TestMetrics_PausedQueueRaisesNoStallAlert(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	startTraffic(t, m).round()
	control := func(verb string) {
		if r := m.Run("queue", verb, "execution-1/idle"); r.Code != 0 {
			t.Fatalf("queue %s: %+v", verb, r)
		}
	}
	alertGauges := []string{`waybill_route_oldest_ready_seconds{route="idle"}`, "waybill_stalled_seconds", "waybill_queues_without_consumers"}
	control("pause")
	awaitSamples(t, m, `queues_paused{route="idle"} 1`, `messages_paused{route="idle"} 1`, `messages_ready{route="idle"} 1`, `oldest_ready_seconds{route="idle"} 0`)
	for _, name := range alertGauges {
		if got := m.Metric(name); got != 0 {
			t.Errorf("%s: got %v while the queue is paused, want 0", name, got)
		}
	}
	if got := m.Metric("waybill_messages_paused"); got != 1 {
		t.Errorf("waybill_messages_paused: got %v, want 1", got)
	}
	control("resume")
	awaitSamples(t, m, `queues_paused{route="idle"} 0`, `messages_paused{route="idle"} 0`)
	for _, name := range alertGauges {
		harness.Await(t, name+" to rise", func() bool { return m.Metric(name) > 0 })
	}
}

func TestMetrics_SumRoutesBeyondLimit(t *testing.T) {
	t.Parallel()
	m := harness.Start(t, "--metrics-routes", "1")
	traffic := startTraffic(t, m)
	if _, err := traffic.client.Publish(t.Context(), client.Queue("e", "first"), nil); err != nil {
		t.Fatal(err)
	}
	awaitSamples(t, m, `messages_ready{route="first"} 1`)
	traffic.round()
	awaitSamples(t, m, `messages_ready{route="first"} 1`,
		`messages_ready{route="(other)"} 1`, `messages_dead{route="(other)"} 1`, `publish_duration_seconds_count{route="(other)"} 4`)
}

func TestHistograms_KeepCountsOfKilledRouter(t *testing.T) {
	t.Parallel()
	m := harness.StartSeparate(t, nil)
	traffic := startTraffic(t, m.Mesh)
	traffic.round()
	awaitSamples(t, m.Mesh, `publish_duration_seconds_count{route="parse"} 2`)
	router := m.Instance("router-1")
	router.Kill()
	awaitSamples(t, m.Mesh, `publish_duration_seconds_count{route="parse"} 2`)
	router.Start()
	m.AwaitReady()
	traffic.round()
	awaitSamples(t, m.Mesh, `publish_duration_seconds_count{route="parse"} 4`)
}

func TestIncompatible_ShownInMetricsCLIAndHTTP(t *testing.T) {
	t.Parallel()
	const text = "unknown field locale"
	m := harness.Start(t)
	c := m.Connect()
	refuse := func(context.Context, *client.Delivery) error { return client.Incompatible(errors.New(text)) }
	if _, err := c.WorkAll(t.Context(), "parse", refuse); err != nil {
		t.Fatal(err)
	}
	harness.Publish(t, c, client.Queue("e", "parse"), "x")
	awaitSamples(t, m, `messages_incompatible{route="parse"} 1`)
	for _, got := range []string{m.Run("queue", "ls").Stdout, m.Run("queue", "show", "e/parse").Stdout, m.Get("/api/v1/queues")} {
		if !strings.Contains(got, text) || !strings.Contains(got, "incompatible_grace_ms") {
			t.Errorf("got %s, want the error %q and the remedy", got, text)
		}
	}
	if r := m.Run("queue", "define", "e/parse", "--incompatible-grace", "1ms"); r.Code != 0 {
		t.Fatalf("queue define: %+v", r)
	}
	awaitSamples(t, m, `messages_incompatible{route="parse"} 0`, `messages_dead{route="parse"} 1`)
}

func TestBackpressure_ShownInMetricsCLIAndHTTP(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	define := func(flag string) {
		if r := m.Run("queue", "define", "*/parse", flag); r.Code != 0 {
			t.Fatalf("queue define %s: %+v", flag, r)
		}
	}
	define("--backpressure")
	fanOut := func(_ context.Context, d *client.Delivery) (err error) {
		for range 5000 {
			err = errors.Join(err, d.Emit("embed", nil))
		}
		return err
	}
	if _, err := c.WorkAll(t.Context(), "parse", fanOut); err != nil {
		t.Fatal(err)
	}
	harness.Publish(t, c, client.Queue("e", "parse"), "x")
	awaitSamples(t, m, `messages_ready{route="embed"} 5000`)
	harness.Publish(t, c, client.Queue("e", "parse"), "y")
	awaitSamples(t, m, `messages_backpressured{route="parse"} 1`, `oldest_ready_seconds{route="parse"} 0`)
	for got, want := range map[string]string{
		m.Run("queue", "ls").Stdout:              "waits for embed",
		m.Run("queue", "show", "e/parse").Stdout: "embed (backpressure)",
		m.Run("execution", "show", "e").Stdout:   "(waits for embed)",
		m.Get("/api/v1/queues"):                  `"waits_for"`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("got %s, want %q", got, want)
		}
	}
	define("--no-backpressure")
	awaitSamples(t, m, `messages_ready{route="embed"} 10000`)
}
