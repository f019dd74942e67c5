//go:build integration

package observer_test

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

// A killed worker that restarts under the same name immediately reclaims its observer id, which
// identifies its durable topic subscription. It receives each missed message once. Other workers
// get a conflict that names the owner.
func TestObserverID_ReclaimedAfterKill(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	p := m.Connect()
	spec := harness.WorkerSpec{URL: m.URL, Topic: topic, ID: "billing", Name: "billing-service", Concurrency: 3}
	first := harness.StartWorker(t, spec)
	publish(t, p, 1, harness.Hold, harness.Hold, harness.Hold)
	ids := map[string]int{}
	for range 3 {
		ids[first.Delivery().ID] = 0
	}
	if _, err := p.Observe(t.Context(), topic, newRecorder(t).handle, client.ObserverID("billing")); protocol.CodeOf(err) != protocol.CodeObserverIDConflict ||
		!strings.Contains(err.Error(), "billing-service") || !strings.Contains(err.Error(), "30s after") {
		t.Errorf("another program: %v", err)
	}
	first.Kill()
	for range 3 {
		receipt, err := p.Publish(t.Context(), client.Topic(topic), []byte("missed"))
		if err != nil || receipt.Listeners != 1 {
			t.Fatalf("%+v, %v", receipt, err)
		}
		ids[receipt.MessageID] = 0
	}
	if _, err := p.Observe(t.Context(), topic, newRecorder(t).handle, client.ObserverID("billing")); protocol.CodeOf(err) != protocol.CodeObserverIDConflict {
		t.Errorf("another program, after the kill: %v", err)
	}
	spec.Handler = acknowledging
	again := harness.StartWorker(t, spec)
	for range 6 {
		d := again.Delivery()
		if _, published := ids[d.ID]; !published || d.Attempt != 1 {
			t.Errorf("got %+v", d)
		}
		ids[d.ID]++
	}
	q := awaitBalanced(t, m, queueOf("billing"))
	for id, times := range ids {
		if times != 1 {
			t.Errorf("%s was delivered %d times", id, times)
		}
	}
	if q.Counters[wire.CountAcknowledged] != 6 || q.Counters[wire.CountFailed] != 0 {
		t.Errorf("%v", q.Counters)
	}
}

// The mesh and NATS are down for longer than the grace period for which a disconnected worker's
// observer id stays reserved. Observer ids must keep their owners, and messages published after the
// restart must be received.
func TestObserverID_DoesNotExpireDuringOutage(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	const grace = 15000
	m.Set(settings(grace, grace))
	d := newRecorder(t)
	there := m.Connect(client.Name("there"))
	w := observe(t, there, d.handle, client.ObserverID("a"))
	gone := harness.StartWorker(t, harness.WorkerSpec{URL: m.URL, Topic: topic, ID: "b", Name: "gone"})
	gone.Terminate()
	gone.Exit(harness.Timeout)
	m.AwaitObserver(queueOf("b"), wire.ObserverRetained)
	publish(t, there, 2, "before")
	d.await(1)
	m.Kill()
	harness.Wait(t, (grace+1000)*time.Millisecond)
	m.Restart()
	other := m.Connect(client.Name("other"))
	publish(t, other, 2, "at once") // the offline observer's queue still receives it: the outage does not count against retention
	for _, id := range []string{"a", "b"} {
		if _, err := other.Observe(t.Context(), topic, d.handle, client.ObserverID(id)); protocol.CodeOf(err) != protocol.CodeObserverIDConflict {
			t.Errorf("claiming %s right after the restart: got %v, want a conflict", id, err)
		}
	}
	if err := w.Ready(t.Context()); err != nil {
		t.Fatal(err)
	}
	d.await(2)
	awaitBalanced(t, m, queueOf("a"))
	d.wantOnce("before", "at once")
}

// rawWorker is a worker that the test drives directly over NATS.
type rawWorker struct {
	t    *testing.T
	nc   *nats.Conn
	id   string
	name string
	n    uint64
	got  chan *nats.Msg
}

func newRawWorker(t *testing.T, m *harness.Mesh, id string) *rawWorker {
	t.Helper()
	nc, err := nats.Connect(m.URL, nats.Timeout(harness.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	r := &rawWorker{t: t, nc: nc, id: id, name: "raw-" + id, got: make(chan *nats.Msg, 64)}
	r.serve(clientwire.WorkerSubject(id, clientwire.VerbProbe), func(msg *nats.Msg) { _ = msg.Respond(nil) })
	return r
}

func (r *rawWorker) serve(subject string, h nats.MsgHandler) {
	r.t.Helper()
	if _, err := r.nc.Subscribe(subject, h); err != nil {
		r.t.Fatal(err)
	}
}

// register declares the subscriptions and subscribes to their deliveries.
func (r *rawWorker) register(specs ...clientwire.SubscriptionSpec) {
	r.t.Helper()
	r.n++
	body, err := json.Marshal(clientwire.RegisterRequest{WorkerID: r.id, Name: r.name, Revision: r.n, Subscriptions: specs})
	if err != nil {
		r.t.Fatal(err)
	}
	reply, err := r.nc.Request(clientwire.SubjectRegister, body, harness.Timeout)
	if err != nil {
		r.t.Fatal(err)
	}
	var registered clientwire.RegisterReply
	if e := protocol.ParseErrorBody(reply.Data); e != nil {
		r.t.Fatal(e)
	}
	if err := json.Unmarshal(reply.Data, &registered); err != nil || len(registered.Refused) > 0 {
		r.t.Fatalf("%+v, %v", registered, err)
	}
	for _, sub := range registered.Subscriptions {
		r.serve(sub.Deliver, func(msg *nats.Msg) { r.got <- msg })
	}
}

// A deregistered observer may still settle its in-flight deliveries while the id's new owner
// receives later messages. Each message is delivered once.
func TestObserverID_PreviousOwnerCanSettleInFlight(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	old := newRawWorker(t, m, "w1")
	old.register(clientwire.SubscriptionSpec{Ref: "r", FunctionID: protocol.FunctionOnMessage, Args: []byte(`{"topic":"` + topic + `"}`), ObserverID: "a"})
	publish(t, c, 1, "one", "two")
	held := []*nats.Msg{harness.Receive(t, "a delivery", old.got), harness.Receive(t, "a delivery", old.got)}
	old.register() // drops the subscription
	d := newRecorder(t)
	observe(t, c, d.handle, client.ObserverID("a"))
	publish(t, c, 1, "three")
	d.await(1)
	for _, msg := range held {
		if err := msg.Respond(nil); err != nil {
			t.Fatal(err)
		}
	}
	q := awaitBalanced(t, m, queueOf("a"))
	d.wantOnce("three")
	if q.Counters[wire.CountAcknowledged] != 3 || q.Counters[wire.CountDelivered] != 3 || q.Counters[wire.CountWorkerLost] != 0 {
		t.Errorf("%v", q.Counters)
	}
}

var acknowledging = harness.RegisterHandler("acknowledge", func(context.Context, *client.Delivery) error { return nil })
