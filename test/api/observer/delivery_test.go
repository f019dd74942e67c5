package observer_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// Payloads must arrive unchanged, whether or not they are valid JSON.
func TestObservers_EachReceiveMessageOnce(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	payloads := []string{`1`, `null`, `"x"`, `{}`, `[]`, "", "\x00\xff{"}
	var recorders []*recorder
	for i := range 3 {
		d := newRecorder(t)
		recorders = append(recorders, d)
		observe(t, c, d.handle, client.ObserverID("o"+strconv.Itoa(i)))
	}
	publish(t, c, 3, payloads...)
	for i, d := range recorders {
		d.await(len(payloads))
		awaitBalanced(t, m, queueOf("o"+strconv.Itoa(i)))
		d.wantOnce(payloads...)
	}
}

// A failure is retried only for the failing observer (durable topic subscriber), by default after 1
// s and 2 s. The message is then dead-lettered in that observer's queue.
func TestObserver_RetriesIndependently(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	failing, strict, other := newRecorder(t), newRecorder(t), newRecorder(t)
	failing.err, strict.err = errScripted, errScripted
	observe(t, c, failing.handle, client.ObserverID("failing"))
	observe(t, c, strict.handle, client.ObserverID("strict"), client.MaxRetries(1))
	observe(t, c, other.handle, client.ObserverID("other"))
	publish(t, c, 3, "x")
	harness.Await(t, "both have a dead letter", func() bool {
		return len(m.DeadLetters(queueOf("failing"))) == 1 && len(m.DeadLetters(queueOf("strict"))) == 1
	})
	times := failing.times("x")
	if len(times) != 3 || len(strict.times("x")) != 1 || len(other.times("x")) != 1 {
		t.Fatalf("calls: %d, %d and %d", len(times), len(strict.times("x")), len(other.times("x")))
	}
	for i, minGap := range []time.Duration{time.Second, 2 * time.Second} {
		if gap := times[i+1].Sub(times[i]); gap < minGap {
			t.Errorf("attempt %d came %v after the previous one, want at least %v", i+2, gap, minGap)
		}
	}
	if q := awaitBalanced(t, m, queueOf("failing")); q.Dead != 1 || q.Counters[wire.CountFailed] != 3 {
		t.Errorf("%+v", q)
	}
}

// Group members share one queue regardless of their client, namespace and function.
func TestConsumerGroup_SpansNamespaces(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	here, there := m.Connect(client.Namespace("here")), m.Connect(client.Namespace("there"))
	d := newRecorder(t)
	observe(t, here, d.handle, client.ConsumerGroup("billing"))
	if _, err := there.Handle(t.Context(), "there", "billing::charge", func(ctx context.Context, input []byte) ([]byte, error) {
		return nil, d.handle(ctx, &client.Delivery{Data: input})
	}); err != nil {
		t.Fatal(err)
	}
	if _, err := there.ObserveFunction(t.Context(), topic, "", "billing::charge", client.ConsumerGroup("billing")); err != nil {
		t.Fatal(err)
	}
	payloads := numbered("p", 200)
	publish(t, here, 1, payloads...)
	d.await(len(payloads))
	q := awaitBalanced(t, m, topic+"::@billing")
	d.wantOnce(payloads...)
	info := m.AwaitObserver(q.Queue, wire.ObserverActive)
	if len(info.Members) != 2 || info.Group != "billing" || info.Owner != nil {
		t.Errorf("%+v", info)
	}
}

func TestObserver_MissesNothingAfterReady(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c, p := m.Connect(), m.Connect()
	for i := range harness.Size(5, 30) {
		d := newRecorder(t)
		w := observe(t, c, d.handle, client.ObserverID("o"+strconv.Itoa(i)))
		if err := w.Ready(t.Context()); err != nil {
			t.Fatal(err)
		}
		publish(t, p, 1, "x")
		d.await(1)
		dispose(t, w)
		if removed, err := m.RemoveObserver(queueOf("o" + strconv.Itoa(i))); err != nil || removed.Discarded != 0 {
			t.Fatalf("%+v, %v", removed, err)
		}
	}
}

func TestObserver_DisposeStopsDeliveries(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c, p := m.Connect(), m.Connect()
	stop := make(chan struct{})
	var publishing sync.WaitGroup
	publishing.Go(func() {
		for i := 0; ; i++ {
			select {
			case <-stop:
				return
			default:
				if _, err := p.Publish(context.Background(), client.Topic(topic), []byte(strconv.Itoa(i))); err != nil {
					t.Error(err)
					return
				}
			}
		}
	})
	defer publishing.Wait()
	defer close(stop)
	for range harness.Size(2, 5) {
		d := newRecorder(t)
		w := observe(t, c, d.handle, client.ObserverID("a"))
		d.await(20)
		dispose(t, w)
		before := d.total()
		published := m.QueueNamed(queueOf("a")).Counters[wire.CountPublished]
		harness.Await(t, "more messages to be published", func() bool {
			return m.QueueNamed(queueOf("a")).Counters[wire.CountPublished] > published+20
		})
		if after := d.total(); after != before {
			t.Fatalf("got %d deliveries after Dispose, want 0", after-before)
		}
	}
}

// Messages wait without consuming attempts while the worker does not serve the observer's function.
func TestObserver_WaitsForUnservedFunction(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	attempts := make(chan string, 10)
	serve := func() *client.Function {
		f, err := c.Handle(t.Context(), "default", "orders::process", func(_ context.Context, input []byte) ([]byte, error) {
			attempts <- string(input)
			return []byte("ignored"), nil
		})
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	if _, err := c.ObserveFunction(t.Context(), topic, "default", "orders::process", client.ObserverID("a"), client.MaxRetries(1)); err != nil {
		t.Fatal(err)
	}
	for _, payload := range []string{"first", "second"} {
		m.AwaitObserver(queueOf("a"), wire.ObserverNotActive)
		publish(t, c, 1, payload)
		harness.Await(t, "the message to be ready and not in flight", func() bool {
			q := m.QueueNamed(queueOf("a"))
			return q.Ready == 1 && q.InFlight == 0
		})
		f := serve()
		if got := harness.Receive(t, "the delivery", attempts); got != payload {
			t.Errorf("got %q", got)
		}
		awaitBalanced(t, m, queueOf("a"))
		if err := f.Stop(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if q := m.QueueNamed(queueOf("a")); q.Counters[wire.CountFailed]+q.Counters[wire.CountIncomplete] != 0 || q.Counters[wire.CountAcknowledged] != 2 {
		t.Errorf("%v", q.Counters)
	}
}
