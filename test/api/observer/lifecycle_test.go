//go:build integration

package observer_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// An observer (durable topic subscriber) that reconnects within the retention period receives
// everything published meanwhile. After the period, its queue keeps its backlog but receives
// nothing new until the observer reconnects.
func TestRetention_KeepsMessagesUntilExpiry(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	inside := newRecorder(t)
	dispose(t, observe(t, c, inside.handle, client.ObserverID("a")))
	payloads := numbered("inside", 5)
	publish(t, c, 1, payloads...)
	w := observe(t, c, inside.handle, client.ObserverID("a"))
	inside.await(5)
	inside.wantOnce(payloads...)
	dispose(t, w)

	const retention = 500
	w = observe(t, c, inside.handle, client.ObserverID("a"), client.Concurrency(0))
	publish(t, c, 1, "kept")
	m.Set(settings(30000, retention))
	dispose(t, w)
	info := m.AwaitObserver(queueOf("a"), wire.ObserverOrphan)
	if age := time.Since(info.DetachedAt); age < retention*time.Millisecond || info.Ready != 1 || info.Owner == nil {
		t.Errorf("unexpected orphan after %v: %+v", age, info)
	}
	publish(t, c, 0, "missed")
	harness.Wait(t, 10*retention*time.Millisecond)
	after := newRecorder(t)
	observe(t, c, after.handle, client.ObserverID("a"))
	after.await(1)
	publish(t, c, 1, "again")
	after.await(2)
	awaitBalanced(t, m, queueOf("a"))
	after.wantOnce("kept", "again")
}

func TestRetention_SurvivesRestart(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	m.Set(settings(30000, 10000))
	c := m.Connect()
	d := newRecorder(t)
	dispose(t, observe(t, c, d.handle, client.ObserverID("a")))
	m.Kill()
	m.Restart()
	p := m.Connect()
	publish(t, p, 1, "x")
	m.AwaitObserver(queueOf("a"), wire.ObserverOrphan)
	publish(t, p, 0, "y")
	m.Kill()
	m.Restart()
	if info := m.AwaitObserver(queueOf("a"), wire.ObserverOrphan); info.Ready != 1 || info.Receiving {
		t.Errorf("after another restart: %+v", info)
	}
}

func TestRetention_ZeroUnbindsImmediately(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	m.Set(settings(30000, 0))
	c := m.Connect()
	dispose(t, observe(t, c, newRecorder(t).handle, client.ObserverID("a")))
	publish(t, c, 0, "x")
	m.AwaitObserver(queueOf("a"), wire.ObserverOrphan)
}

// A group keeps receiving messages for the retention period after its last member leaves. New
// members receive the backlog.
func TestConsumerGroup_RetainsMessagesWhileEmpty(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	clients := []*client.Client{m.Connect(), m.Connect(), m.Connect()}
	d := newRecorder(t)
	group := topic + "::@g"
	a, b := observe(t, clients[0], d.handle, client.ConsumerGroup("g")), observe(t, clients[1], d.handle, client.ConsumerGroup("g"))
	sent := numbered("both", 20)
	publish(t, clients[2], 1, sent...)
	dispose(t, a)
	more := numbered("one", 20)
	publish(t, clients[2], 1, more...)
	d.await(40)
	dispose(t, b)
	m.AwaitObserver(group, wire.ObserverRetained)
	none := numbered("none", 20)
	publish(t, clients[2], 1, none...)
	observe(t, clients[0], d.handle, client.ConsumerGroup("g"))
	observe(t, clients[1], d.handle, client.ConsumerGroup("g"))
	d.await(60)
	q := awaitBalanced(t, m, group)
	d.wantOnce(append(append(sent, more...), none...)...)
	if q.Counters[wire.CountAcknowledged] != 60 || q.Counters[wire.CountWorkerLost] != 0 {
		t.Errorf("%v", q.Counters)
	}
}

// An observer's queue is deleted only on request and only without connected members. Its messages
// and dead letters are deleted with it.
func TestObserver_RemoveDeletesQueue(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	m.Set(settings(30000, 0))
	c := m.Connect()
	failing := newRecorder(t)
	failing.err = errScripted
	w := observe(t, c, failing.handle, client.ObserverID("a"), client.MaxRetries(2), client.Backoff(time.Hour))
	once := observe(t, c, failing.handle, client.ConsumerGroup("g"), client.MaxRetries(1))
	publish(t, c, 2, "x")
	harness.Await(t, "one delayed message and one dead letter", func() bool {
		return m.QueueNamed(queueOf("a")).Delayed == 1 && m.QueueNamed(topic+"::@g").Dead == 1
	})
	if _, err := m.RemoveObserver(queueOf("a")); protocol.CodeOf(err) != protocol.CodeConflict {
		t.Errorf("removing an active observer: got %v, want CONFLICT", err)
	}
	dispose(t, w)
	dispose(t, once)
	for queue, want := range map[string]wire.ObserverRemoveReply{
		queueOf("a"): {Discarded: 1}, topic + "::@g": {DeadLetters: 1},
	} {
		want.Queue = queue
		if got, err := m.RemoveObserver(queue); err != nil || got != want {
			t.Errorf("removed %+v, %v", got, err)
		}
		if info, listed := m.Observer(queue); listed {
			t.Errorf("still listed: %+v", info)
		}
		if _, err := m.RemoveObserver(queue); protocol.CodeOf(err) != protocol.CodeNotFound {
			t.Errorf("again: %v", err)
		}
	}
	if _, err := m.RemoveObserver("/queue/e/r"); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
		t.Errorf("a route: %v", err)
	}
	fresh := newRecorder(t)
	other := m.Connect(client.Name("another"))
	observe(t, other, fresh.handle, client.ObserverID("a")) // the id is free again
	publish(t, other, 1, "new")
	fresh.await(1)
	fresh.wantOnce("new")
}
