//go:build integration

package polyglot_test

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// awaitEndIn waits until the handler of a subscription or function has succeeded for the named message.
func (d *driver) awaitEndIn(ref, name string) event {
	d.t.Helper()
	return d.await("the end of "+name+" in "+ref, func(e event) bool { return e.Event == "end" && e.Ref == ref && e.Name == name })
}

// awaitEmptied waits until a queue has acknowledged n messages and holds no others.
func awaitEmptied(t *testing.T, m *harness.Mesh, name string, n uint64) {
	t.Helper()
	harness.Await(t, name+" to be empty", func() bool {
		q := m.QueueNamed(name)
		return q.Counters["acknowledged"] == n && q.Dead+q.Ready+q.Delayed+q.InFlight == 0
	})
}

// Each new driver stands for a replaced container: a new process with the same worker name.
func TestObserver_RetriesAndResumesBacklog(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := m.For(t)
		c, topic, id := m.Connect(), l.name+".events", l.name+"-observer"
		stable := object{"name": l.name + "-billing"}
		options := object{"max_retries": 2, "backoff_ms": 20, "retention_ms": -1}
		d := l.start(t, m.URL, stable)
		d.observe(topic, id, options)
		if r := publish(t, c, client.Topic(topic), instruction{Do: "fail", Name: "flaky", Times: 1}); r.Listeners != 1 {
			t.Errorf("got %d observers, want 1", r.Listeners)
		}
		d.awaitEnd("flaky", 2)

		other := l.start(t, m.URL, object{"name": l.name + "-other"})
		other.mustFail(protocol.CodeObserverIDConflict, "subscribe", object{"ref": id, "kind": "observe", "topic": topic, "options": object{"observer_id": id}})

		for i, stop := range []func(*driver){(*driver).shutDown, func(d *driver) { d.Kill() }} {
			stop(d)
			publish(t, c, client.Topic(topic), instruction{Do: "ok", Name: "backlog"})
			d = l.start(t, m.URL, stable)
			d.observe(topic, id, options)
			d.awaitEnd("backlog", 1)
			awaitEmptied(t, m, topic+"::observer:"+id, uint64(2+i))
		}

		// The id is still reserved for the stable name, so the replacements did not just outwait it.
		other.mustFail(protocol.CodeObserverIDConflict, "subscribe", object{"ref": id, "kind": "observe", "topic": topic, "options": object{"observer_id": id}})
	})
}

func TestTopic_ReachesEverySubscriber(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := m.For(t)
		d := l.start(t, m.URL, nil)
		to := object{"topic": l.name}
		if e := d.must("publish", object{"to": to, "data": ok("unheard")}); e.Listeners != 0 {
			t.Errorf("got %d subscribers, want 0", e.Listeners)
		}
		d.must("handle", object{"ref": "function", "namespace": l.name, "function": "obey"})
		for ref, fields := range map[string]object{
			"listener": {"kind": "listen", "options": object{}},
			"member-1": {"options": object{"consumer_group": "shared"}},
			"member-2": {"options": object{"consumer_group": "shared"}},
			"filtered": {"options": object{"observer_id": l.name + "-filtered", "filter": object{"input.name": object{"$eq": "second"}}}},
			"target":   {"kind": "observe_function", "namespace": l.name, "function": "obey", "options": object{"observer_id": l.name + "-target"}},
			"tuned": {"options": object{
				"observer_id": l.name + "-tuned", "name": "tuned", "execution": "E1", "group_field": "name", "on_dead_letter": "block", "max_retries": 7,
				"backoff_type": "fixed", "delay_ms": 10, "timeout_ms": 25_000, "retention_ms": 90_000,
			}},
			"serial": {"options": object{"observer_id": l.name + "-serial", "serial": true}},
		} {
			d.must("subscribe", with(object{"ref": ref, "kind": "observe", "topic": l.name}, fields))
		}
		for _, name := range []string{"first", "second"} {
			d.must("publish", object{"to": to, "data": ok(name)})
			for _, ref := range []string{"listener", "function", "tuned", "serial"} {
				d.awaitEndIn(ref, name)
			}
		}
		if e := d.awaitEndIn("tuned", "first"); e.MaxRetries != 7 {
			t.Errorf("tuned: got %s, want 7 attempts", e)
		}
		d.awaitEndIn("filtered", "second")
		awaitEmptied(t, m, l.name+"::@shared", 2)
		d.checkStarts("unheard", 0)
		d.checkStarts("first", 5)
		d.checkStarts("second", 6)

		subscribe := object{"ref": "invalid", "kind": "listen", "topic": l.name}
		d.mustFail(protocol.CodeInvalidArgs, "subscribe", with(subscribe, object{"options": object{"max_retries": 2}}))
		d.mustFail(protocol.CodeInvalidArgs, "subscribe", with(subscribe, object{"kind": "observe", "options": object{"max_retries": 0}}))
		d.mustFail(protocol.CodeInvalidFilter, "subscribe", with(subscribe, object{"kind": "observe", "options": object{"filter": object{"input.a": object{"$nope": 1}}}}))
		d.mustFail(protocol.CodeInvalidArgs, "subscribe", object{"ref": "invalid", "kind": "work", "execution": "E1", "route": "r", "options": object{"observer_id": "a"}})

		// The refused subscriptions have not disturbed the others.
		d.must("stop", object{"ref": "listener"})
		d.must("publish", object{"to": to, "data": ok("third")})
		d.awaitEndIn("serial", "third")
		if got := d.firstStarts("listener"); len(got) != 2 {
			t.Errorf("the stopped listener: got %v, want the first two messages", got)
		}
	})
}
