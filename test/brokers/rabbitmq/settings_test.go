//go:build integration

package rabbitmq_test

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// queueLimit is the configured quota of messages per queue.
const queueLimit = 30

// configArgs returns the mesh arguments for a RabbitMQ adapter with additional settings.
func configArgs(t *testing.T, address, settings string) []string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "waybill.yaml")
	text := fmt.Sprintf("run_jobs_in: worker\nadapter:\n  name: rabbitmq\n  config: {amqp_url: %q, %s}\nlimits: {queue_messages: %d}\n", address, settings, queueLimit)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return []string{"--config", path}
}

// settingsFixture is two meshes with different settings on one virtual host.
type settingsFixture struct {
	fixture

	other    *harness.Mesh // has queue_mode: fifo
	otherApp *client.Client
}

func TestAdapterSettings_TakeEffect(t *testing.T) {
	t.Parallel()
	server := live.SharedRabbitMQ(t)
	at := server.VirtualHost(t)
	mesh := harness.Start(t, configArgs(t, at, "max_attempts: 2, prefetch_count: 4, queue_mode: somehow, priority_field: urgency")...)
	other := harness.Start(t, configArgs(t, at, "queue_mode: fifo")...)
	if out := mesh.Process().Output(); !strings.Contains(out, "queue_mode") || !strings.Contains(out, "standard") {
		t.Errorf("log lacks a warning about the unknown queue_mode: %s", out)
	}
	for name, test := range map[string]func(*settingsFixture){
		"MaxAttempts": (*settingsFixture).maxAttempts, "Prefetch": (*settingsFixture).prefetch, "FIFOByDefault": (*settingsFixture).fifoByDefault,
		"PrioritiesInAllExecutions": (*settingsFixture).prioritiesInAllExecutions,
		"PriorityField":             (*settingsFixture).priorityField, "JobsRunInWorker": (*settingsFixture).jobsRunInWorker, "Defaults": (*settingsFixture).defaults,
		"Quota": (*settingsFixture).quota,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m, o := mesh.For(t), other.For(t)
			test(&settingsFixture{fixture{T: t, mesh: m, server: server, amqp: at, client: m.Connect(client.Namespace("blue"))}, o, o.Connect(client.Namespace("green"))})
		})
	}
}

// maxAttempts checks that max_attempts is the default and that a subscriber can override it.
func (s *settingsFixture) maxAttempts() {
	for route, c := range map[string]struct {
		attempts int
		opts     []client.WorkOption
	}{
		"default": {2, nil},
		"own":     {3, []client.WorkOption{client.MaxRetries(3)}},
	} {
		deliveries := s.work("attempts", route, append(c.opts, client.Backoff(10*time.Millisecond))...)
		s.publish("attempts", route, "x")
		for attempt := 1; attempt <= c.attempts; attempt++ {
			d := harness.Receive(s, "an attempt", deliveries)
			if d.Attempt != attempt {
				s.Errorf("%s: attempt %d, want %d", route, d.Attempt, attempt)
			}
			d.End <- errFails
		}
		s.awaitDepth("queue:attempts:"+route+".dlq", 1)
	}
}

// consumer is a consumer as reported by the management API.
type consumer struct {
	Prefetch int `json:"prefetch_count"`
	Queue    struct {
		Name string `json:"name"`
	} `json:"queue"`
}

// awaitPrefetch waits until the prefetch counts of a queue's consumers add up to n.
func (p *fixture) awaitPrefetch(queue string, n int) {
	p.Helper()
	harness.Await(p, fmt.Sprintf("consumers of %s with a total prefetch of %d", queue, n), func() bool {
		var all []consumer
		p.server.Admin(p, http.MethodGet, "/api/consumers/"+p.vhost(), nil, &all)
		total := 0
		for _, c := range all {
			if c.Queue.Name == queue {
				total += c.Prefetch
			}
		}
		return total == n
	})
}

// prefetch checks that prefetch_count applies per subscriber and that a subscriber can override it.
func (s *settingsFixture) prefetch() {
	first := s.work("prefetch", "r")
	s.awaitPrefetch("queue:prefetch:r", 4)
	for range 3 {
		s.publish("prefetch", "r", "x")
	}
	for range 3 {
		harness.Receive(s, "a delivery", first).End <- nil
	}
	s.work("prefetch", "r")
	s.awaitPrefetch("queue:prefetch:r", 8)
	s.work("prefetch", "own", client.Concurrency(7))
	s.awaitPrefetch("queue:prefetch:own", 7)
}

// fifoByDefault checks that with queue_mode: fifo, a subscriber that does not choose a queue type
// gets one message at a time from a single-active-consumer queue.
func (s *settingsFixture) fifoByDefault() {
	type running struct {
		data string
		end  chan struct{}
	}
	deliveries := make(chan running, 10)
	if _, err := s.otherApp.Observe(s.Context(), "serial", func(_ context.Context, d *client.Delivery) error {
		r := running{string(d.Data), make(chan struct{})}
		deliveries <- r
		<-r.end
		return nil
	}, client.ObserverID("one")); err != nil {
		s.Fatal(err)
	}
	const queue = "iii.serial.observer:one.queue"
	s.awaitPrefetch(queue, 1)
	for _, q := range s.queues() {
		if q.Name == queue && q.Arguments["x-single-active-consumer"] != true {
			s.Errorf("%s has arguments %v, want x-single-active-consumer", queue, q.Arguments)
		}
	}
	for _, data := range []string{"1", "2", "3"} {
		if _, err := s.otherApp.Publish(s.Context(), client.Topic("serial"), []byte(data)); err != nil {
			s.Fatal(err)
		}
	}
	for _, data := range []string{"1", "2", "3"} {
		r := harness.Receive(s, "a delivery", deliveries)
		if r.data != data || len(deliveries) > 0 {
			s.Errorf("got %s and %d more in flight, want only %s", r.data, len(deliveries), data)
		}
		close(r.end)
	}
}

// priorityField checks that priority_field takes the priority from the payload for subscribers that
// enable priorities.
func (s *settingsFixture) priorityField() {
	got := make(chan string, 10)
	handle := func(_ context.Context, d *client.Delivery) error {
		got <- string(d.Data)
		return nil
	}
	observe := func(id string, opts ...client.WorkOption) *client.Worker {
		w, err := s.client.Observe(s.Context(), "alerts", handle, append(opts, client.ObserverID(id))...)
		if err != nil {
			s.Fatal(err)
		}
		return w
	}
	paused := observe("urgent", client.MaxPriority(9), client.Concurrency(0))
	observe("plain", client.Concurrency(0))
	const queue = "iii.alerts.observer:urgent.queue"
	for _, urgency := range []string{"1", "9", "5"} {
		if _, err := s.client.Publish(s.Context(), client.Topic("alerts"), []byte(`{"urgency":`+urgency+`}`)); err != nil {
			s.Fatal(err)
		}
	}
	s.awaitDepth(queue, 3)
	for _, q := range s.queues() {
		if q.Name == queue && (q.Type != "classic" || q.Arguments["x-max-priority"] != float64(9)) {
			s.Errorf("%s is a %s queue with %v", q.Name, q.Type, q.Arguments)
		}
	}
	ch := s.channel()
	first, there, err := ch.Get(queue, false)
	if err != nil || !there || first.Priority != 9 {
		s.Errorf("got first message %q with priority %d (found %v, error %v), want priority 9", first.Body, first.Priority, there, err)
	}
	if err := ch.Close(); err != nil { // requeues the message
		s.Fatal(err)
	}
	s.awaitDepth(queue, 3)
	if err := paused.Stop(s.Context()); err != nil {
		s.Fatal(err)
	}
	observe("urgent", client.MaxPriority(9), client.Concurrency(1))
	for _, urgency := range []string{"9", "5", "1"} {
		if data := harness.Receive(s, "the most urgent", got); data != `{"urgency":`+urgency+`}` {
			s.Errorf("%s is handled, want %s", data, urgency)
		}
	}
}

// defaults checks that unset settings have their documented values.
func (s *settingsFixture) defaults() {
	shown := s.other.Run("config", "show").Stdout
	for _, line := range []string{"max_attempts: 3", "prefetch_count: 10", "queue_mode: fifo", "amqp_url: amqp://"} {
		if !strings.Contains(shown, line) {
			s.Errorf("effective configuration lacks %q:\n%s", line, shown)
		}
	}
	if strings.Contains(shown, "priority_field") {
		s.Errorf("there is a priority_field:\n%s", shown)
	}
}

// jobsRunInWorker checks that with run_jobs_in: worker, a job runs at attempt 1 in whichever
// application serves its function.
func (s *settingsFixture) jobsRunInWorker() {
	for _, c := range []*client.Client{s.client, s.otherApp} {
		if _, err := c.Define(s.Context(), "shared"); err != nil {
			s.Fatal(err)
		}
	}
	type run struct {
		app     string
		attempt int
	}
	runs := make(chan run, 10)
	serve := func(app string, c *client.Client, function string) {
		if _, err := c.Handle(s.Context(), app, function, func(ctx context.Context, _ []byte) ([]byte, error) {
			runs <- run{app, client.JobFromContext(ctx).Attempt}
			return nil, nil
		}); err != nil {
			s.Fatal(err)
		}
	}
	serve("blue", s.client, "work::here")
	serve("green", s.otherApp, "work::there")
	for range 3 {
		for _, to := range []client.Destination{client.Job("shared", "red", "work::there"), client.Job("shared", "red", "work::here")} {
			if _, err := s.client.Publish(s.Context(), to, []byte(`{}`)); err != nil {
				s.Fatal(err)
			}
		}
	}
	seen := map[run]int{}
	for range 6 {
		seen[harness.Receive(s, "a job's run", runs)]++
	}
	if seen[run{"blue", 1}] != 3 || seen[run{"green", 1}] != 3 {
		s.Errorf("unexpected runs %v", seen)
	}
	s.awaitDepth("iii.__fn_queue::shared.queue", 0)
}

// quota checks that the queue limit counts all messages on the broker, including those published by
// other programs.
func (s *settingsFixture) quota() {
	const queue = "queue:quota:r"
	full := func() bool {
		_, err := s.client.Publish(s.Context(), client.Queue("quota", "r"), nil)
		if err != nil && protocol.CodeOf(err) != protocol.CodeQuotaExceeded {
			s.Fatal(err)
		}
		return err != nil
	}
	published := 0
	for !full() {
		published++
	}
	if published < queueLimit-2 || published > queueLimit+2 {
		s.Errorf("queue accepted %d messages, want about %d", published, queueLimit)
	}
	ch := s.channel()
	if _, err := ch.QueuePurge(queue, false); err != nil {
		s.Fatal(err)
	}
	harness.Await(s, "the quota to be free", func() bool { return !full() })
	for range queueLimit {
		if err := ch.PublishWithContext(s.Context(), "", queue, true, false, amqp.Publishing{Body: []byte("a stranger's")}); err != nil {
			s.Fatal(err)
		}
	}
	harness.Await(s, "external messages to count toward the quota", full)
}

// prioritiesInAllExecutions checks that a subscription or definition is in effect on every shard when it is confirmed.
// A queue that a publish declares without priorities keeps that setting.
func (s *settingsFixture) prioritiesInAllExecutions() {
	const executions = 30
	for route, set := range map[string]func() (any, error){
		"subscribed": func() (any, error) {
			return s.client.WorkAll(s.Context(), "subscribed", func(context.Context, *client.Delivery) error { return nil }, client.MaxPriority(9))
		},
		"defined": func() (any, error) { return s.client.Define(s.Context(), "*/defined", client.MaxPriority(9)) },
	} {
		if _, err := set(); err != nil {
			s.Fatal(err)
		}
		batch := make([]client.Message, executions)
		for i := range batch {
			batch[i].To = client.Queue("ranked"+strconv.Itoa(i), route)
		}
		if _, err := s.client.PublishMany(s.Context(), batch); err != nil {
			s.Fatal(err)
		}
		ranked := 0
		for _, q := range s.queues() {
			if strings.HasSuffix(q.Name, ":"+route) && q.Arguments["x-max-priority"] == float64(9) {
				ranked++
			}
		}
		if ranked != executions {
			s.Errorf("%s: got %d queues with priorities, want %d", route, ranked, executions)
		}
	}
}
