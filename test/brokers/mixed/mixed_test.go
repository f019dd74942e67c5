//go:build integration

package mixed_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

// backoff is the delay before a message's second attempt.
const backoff = 200 * time.Millisecond

// One mesh routes queues, topics and named queues to every broker. A message must have the same
// lifecycle on each.
func TestAllBrokers_BehaveAlikeInOneMesh(t *testing.T) {
	traces := harness.StartCollector(t)
	m := startOnAllBrokers(t)
	runParallel := func(name string, test func(t *testing.T, m *harness.Mesh)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, m.For(t))
		})
	}
	runParallel("PoisonMessage", testPoisonMessage) // first, because it takes longest
	for _, k := range kinds {
		for place, walk := range map[string]func(*lifecycle, kind){"Queue": (*lifecycle).toQueue, "Topic": (*lifecycle).toTopic, "Jobs": (*lifecycle).toJobs} {
			runParallel(k.name+place, func(t *testing.T, m *harness.Mesh) {
				walk(&lifecycle{T: t, mesh: m, client: m.Connect(), done: make(chan struct{})}, k)
			})
		}
	}
	runParallel("DLQByTopicName", testDLQByTopicName)
	runParallel("PubSub", testPubSub)
	runParallel("TraceAcrossBrokers", func(t *testing.T, m *harness.Mesh) { testTraceAcrossBrokers(t, m, traces) })
}

// lifecycle follows one message that fails, is rejected on its second attempt, is dead-lettered and
// succeeds after a redrive.
type lifecycle struct {
	*testing.T
	mesh   *harness.Mesh
	client *client.Client
	done   chan struct{}

	mu   sync.Mutex
	runs []string // redrive count and attempt number of each delivery
	last time.Time
}

func (j *lifecycle) handle(_ context.Context, d *client.Delivery) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.runs = append(j.runs, fmt.Sprintf("%d/%d", d.Generation, d.Attempt))
	if d.Header("x-tenant") != "acme" || string(d.Data) != `{"n":1}` {
		j.Errorf("message changed: payload %s, tenant %q", d.Data, d.Header("x-tenant"))
	}
	waited := time.Since(j.last)
	j.last = time.Now()
	switch {
	case d.Generation > 0:
		close(j.done)
		return nil
	case d.Attempt == 1:
		return errFails
	case waited < backoff:
		j.Errorf("retried after %v, before the backoff", waited)
	}
	return client.Reject(errFails)
}

func (j *lifecycle) toQueue(k kind) {
	harness.Work(j, j.client, k.execution(), "tasks", j.handle, client.Backoff(backoff))
	j.run(k, client.Queue(k.execution(), "tasks"), scope.ScopedName(k.execution(), "tasks"))
}

func (j *lifecycle) toTopic(k kind) {
	observe(j, j.client, k.topic(), j.handle, client.Backoff(backoff), client.ObserverID("audit"))
	others := make(chan string, 10)
	observe(j, j.client, k.topic(), func(_ context.Context, d *client.Delivery) error {
		others <- string(d.Data)
		return nil
	}, client.ConsumerGroup("mail"))
	j.run(k, client.Topic(k.topic()), k.topic()+"::observer:audit")
	harness.Receive(j, "the other subscriber's copy", others)
	if len(others) > 0 {
		j.Error("one subscriber's failure caused a redelivery to another")
	}
}

func (j *lifecycle) toJobs(k kind) {
	retryTransient(j, "the definition", func() error {
		_, err := j.client.Define(j.Context(), k.queue(), client.Backoff(backoff))
		return err
	})
	function := "do::" + k.name
	retryTransient(j, "the function", func() error {
		_, err := j.client.Handle(j.Context(), protocol.DefaultNamespace, function, func(ctx context.Context, _ []byte) ([]byte, error) {
			return nil, j.handle(ctx, client.JobFromContext(ctx))
		})
		return err
	})
	j.run(k, client.Job(k.queue(), protocol.DefaultNamespace, function), scope.JobsQueue(k.queue()))
}

// run publishes the message and follows it through queue until it is acknowledged.
func (j *lifecycle) run(k kind, to client.Destination, queue string) {
	j.Helper()
	r := publish(j, j.client, to, `{"n":1}`, client.Header("x-tenant", "acme"))
	if r.Broker != k.broker() {
		j.Errorf("publish went to the wrong broker %s", r.Broker)
	}
	deadLetter := deadLetter(j, j.mesh, queue, r.MessageID)
	if deadLetter.Reason != protocol.ReasonRejected || deadLetter.Error != errFails.Error() || deadLetter.Attempts != 2 {
		j.Errorf("unexpected dead letter %+v", deadLetter)
	}
	if n, err := j.mesh.Redrive(wire.DLQOpRequest{Queue: queue, MessageID: r.MessageID}); n != 1 || err != nil {
		j.Fatalf("redrove %d dead letters (error %v)", n, err)
	}
	harness.Receive(j, "the redriven message to be handled", j.done)
	harness.Await(j, "its queue to be empty", func() bool {
		q := j.mesh.QueueNamed(queue)
		return q.Ready+q.InFlight+q.Delayed+q.InHandover+q.Dead == 0 && q.Counters[wire.CountAcknowledged] == 1
	})
	j.mu.Lock()
	defer j.mu.Unlock()
	if want := []string{"0/1", "0/2", "1/1"}; !slices.Equal(j.runs, want) {
		j.Errorf("got deliveries %v, want %v", j.runs, want)
	}
}

// deadLetter waits for a message's dead letter in queue, or in any queue if queue is empty.
func deadLetter(t testing.TB, m *harness.Mesh, queue, id string) (deadLetter protocol.DeadLetter) {
	t.Helper()
	harness.Await(t, "the dead letter", func() bool {
		if queue != "" && m.QueueNamed(queue).Dead == 0 {
			return false
		}
		all := m.DeadLetters(queue)
		at := slices.IndexFunc(all, func(l protocol.DeadLetter) bool { return l.MessageID == id })
		if at < 0 {
			return false
		}
		deadLetter = all[at]
		return true
	})
	return deadLetter
}

// testDLQByTopicName checks on each broker that the DLQ functions cover all subscribers when given
// a topic name, and return empty results for unknown names.
func testDLQByTopicName(t *testing.T, m *harness.Mesh) {
	c := m.Connect()
	call := func(function, format string, args ...any) string {
		t.Helper()
		resp, err := c.Call(t.Context(), "default", function, fmt.Appendf(nil, format, args...))
		if err != nil {
			t.Errorf("%s of %s: %v", function, args, err)
		}
		return string(resp)
	}
	runs := make(chan string, 10*len(kinds))
	for _, k := range kinds {
		topic := k.topic() + ".given.up"
		for _, id := range []string{"a", "b"} {
			observe(t, c, topic, func(_ context.Context, d *client.Delivery) error {
				if d.Generation == 0 {
					return client.Reject(errFails)
				}
				runs <- topic
				return nil
			}, client.ObserverID(id))
		}
		publish(t, c, client.Topic(topic), "1")
	}
	for _, k := range kinds {
		topic := k.topic() + ".given.up"
		harness.Await(t, "both observers to dead-letter the message", func() bool {
			return strings.Count(call(clientwire.FunctionDLQMessages, `{"topic":%q}`, topic), `"payload":1`) == 2
		})
		for _, nothing := range []string{k.topic() + ".nothing", topic + "::observer:nobody"} {
			if got := call(clientwire.FunctionDLQMessages, `{"topic":%q}`, nothing); got != "[]" {
				t.Errorf("%s: got dead letters %s, want none", nothing, got)
			}
			if got := call(clientwire.FunctionRedrive, `{"queue":%q}`, nothing); !strings.Contains(got, `"redriven":0`) {
				t.Errorf("redriving %s: got %s, want 0 redriven", nothing, got)
			}
		}
		if got := call(clientwire.FunctionRedrive, `{"topic":%q}`, topic); !strings.Contains(got, `"redriven":2`) {
			t.Errorf("redriving %s: got %s, want 2 redriven", topic, got)
		}
	}
	for range 2 * len(kinds) {
		harness.Receive(t, "the redriven message", runs)
	}
}

// testPubSub checks that Redis delivers a message once to each connected topic subscriber, without
// retries.
func testPubSub(t *testing.T, m *harness.Mesh) {
	c := m.Connect()
	observers := []string{"a", "b"}
	runs := make(chan int, 2*len(observers))
	for _, id := range observers {
		observe(t, c, redis.topic(), func(_ context.Context, d *client.Delivery) error {
			runs <- d.Attempt
			return errFails
		}, client.ObserverID(id))
	}
	if r := publish(t, c, client.Topic(redis.topic()), "x"); r.Broker != redis.broker() || r.Durability != protocol.DurabilityNone || r.Listeners != len(observers) {
		t.Errorf("unexpected receipt %+v", r)
	}
	for _, id := range observers {
		if attempt := harness.Receive(t, "an observer's copy", runs); attempt != 1 {
			t.Errorf("got attempt %d, want 1", attempt)
		}
		harness.Await(t, "the failed message to be discarded", func() bool {
			return m.QueueNamed(redis.topic() + "::observer:" + id).Counters[wire.CountDiscarded] == 1
		})
	}
	if len(runs) > 0 {
		t.Error("failed message was retried")
	}
}

// testPoisonMessage checks on each durable broker that a message that kills its workers is
// dead-lettered at attempt 1, while other messages in the queue are handled.
func testPoisonMessage(t *testing.T, m *harness.Mesh) {
	c := m.Connect()
	spec := harness.WorkerSpec{URL: m.URL, Route: "deadly", Concurrency: 2}
	poison := map[string]kind{}
	for _, k := range kinds {
		poison[publish(t, c, client.Queue(k.execution(), spec.Route), harness.Hold).MessageID] = k
	}
	startWorkers := func(round int) (workers []*harness.Worker) { // one per broker, because a worker receives only one suspected poison message at a time
		for _, k := range kinds {
			spec.Execution, spec.Name = k.execution(), fmt.Sprint("deadly-", round)
			workers = append(workers, harness.StartWorker(t, spec))
		}
		return workers
	}
	next := startWorkers(0)
	for n := range wire.MaxRedeliveries {
		workers := next
		for _, w := range workers {
			if e := w.Delivery(); poison[e.ID].name == "" || e.Attempt != 1 {
				t.Errorf("worker %d: unexpected delivery %+v", n, e)
			}
		}
		for _, k := range kinds { // the mesh has detected the loss of the previous worker by now
			publish(t, c, client.Queue(k.execution(), spec.Route), "neighbour")
		}
		for _, k := range kinds {
			harness.Await(t, "the other message to be handled", func() bool {
				return m.Queue(k.execution(), spec.Route).Counters[wire.CountAcknowledged] == uint64(n+1)
			})
		}
		next = startWorkers(n + 1)
		for _, w := range workers {
			w.Kill()
		}
		m.ExpireWorkers(fmt.Sprint("deadly-", n))
	}
	for id, k := range poison {
		if deadLetter := deadLetter(t, m, scope.ScopedName(k.execution(), spec.Route), id); deadLetter.Reason != protocol.ReasonWorkerLost || deadLetter.Attempts != 1 {
			t.Errorf("%s: unexpected dead letter %+v", k.broker(), deadLetter)
		}
		if n := m.Queue(k.execution(), spec.Route).Counters; n[wire.CountWorkerLost] != wire.MaxRedeliveries || n[wire.CountFailed] != 0 {
			t.Errorf("%s: unexpected counters %v", k.broker(), n)
		}
	}
}

// testTraceAcrossBrokers sends a chain of messages through all brokers. Each fails, is
// dead-lettered and is redriven, and all spans must belong to the first publish's trace.
func testTraceAcrossBrokers(t *testing.T, m *harness.Mesh, traces *harness.Collector) {
	parent := trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{1, 2, 3}, SpanID: trace.SpanID{4, 5}, TraceFlags: trace.FlagsSampled})
	c := m.Connect(client.TracerProvider(harness.TracerProvider(t)))
	arrived := make(chan *client.Receipt, len(kinds)+1)
	next := func(ctx context.Context, n int) error {
		to := client.Topic(redis.topic() + ".trace")
		if n < len(kinds) {
			to = client.Queue(kinds[n].execution(), "trace")
		}
		r, err := c.Publish(ctx, to, nil)
		if err == nil {
			arrived <- r
		}
		return err
	}
	for n, k := range kinds {
		harness.Work(t, c, k.execution(), "trace", func(ctx context.Context, d *client.Delivery) error {
			if in := trace.SpanContextFromContext(ctx).TraceID(); in != parent.TraceID() {
				t.Errorf("%s: attempt %d of generation %d is in the wrong trace %s", k.broker(), d.Attempt, d.Generation, in)
			}
			switch {
			case d.Generation == 0 && d.Attempt == 1:
				return errFails
			case d.Generation == 0:
				return client.Reject(errFails)
			}
			return next(ctx, n+1)
		}, client.Backoff(backoff))
	}
	ended := make(chan string, len(kinds))
	observe(t, c, redis.topic()+".trace", func(_ context.Context, d *client.Delivery) error {
		ended <- d.ID
		return nil
	}, client.ObserverID("end"))
	if err := next(trace.ContextWithSpanContext(t.Context(), parent), 0); err != nil {
		t.Fatal(err)
	}
	for _, k := range kinds {
		r := harness.Receive(t, "a message on "+k.broker(), arrived)
		if r.Broker != k.broker() {
			t.Errorf("got broker %s, want %s", r.Broker, k.broker())
		}
		queue := scope.ScopedName(k.execution(), "trace")
		deadLetter(t, m, queue, r.MessageID)
		if n, err := m.Redrive(wire.DLQOpRequest{Queue: queue, MessageID: r.MessageID}); n != 1 || err != nil {
			t.Fatalf("redrove %d dead letters (error %v)", n, err)
		}
		checkSpans(t, traces, parent.TraceID().String(), r.MessageID, 3)
	}
	checkSpans(t, traces, parent.TraceID().String(), harness.Receive(t, "the end of the chain", ended), 1)
}

// checkSpans waits for a message's publish span, at least the given number of delivery spans below
// it, and a handler span below each. Broker redeliveries can add delivery spans.
func checkSpans(t *testing.T, traces *harness.Collector, in, id string, attempts int) {
	t.Helper()
	of := func(name string, n int) (all []*harness.Span) {
		t.Helper()
		harness.Await(t, name+"spans of the message to be exported", func() bool {
			all = slices.DeleteFunc(traces.Spans(in, name), func(s *harness.Span) bool { return s.Attribute("messaging.message.id") != id })
			return len(all) >= n
		})
		return all
	}
	defer func() {
		if t.Failed() {
			for _, s := range traces.Spans(in, "") {
				t.Logf("%s of %v: %s below %s, attempt %v, %v", s.GetName(), s.Attribute("messaging.message.id"), s.ID, s.Parent, s.Attribute("waybill.message.attempt"), s.Attribute("waybill.outcome"))
			}
		}
	}()
	if published, delivered := of("publish ", 1), of("deliver ", attempts); len(published) != 1 || len(delivered) > attempts {
		t.Logf("%d publishes and %d attempts of %s are exported", len(published), len(delivered), id)
	}
	for _, s := range of("process ", attempts) {
		harness.Await(t, fmt.Sprintf("delivery span %s and its parent publish span to be exported", s.Parent), func() bool {
			isOf := func(parent string) func(*harness.Span) bool {
				return func(above *harness.Span) bool { return above.ID == parent }
			}
			all := of("deliver ", attempts)
			i := slices.IndexFunc(all, isOf(s.Parent))
			return i >= 0 && slices.ContainsFunc(of("publish ", 1), isOf(all[i].Parent))
		})
	}
}
