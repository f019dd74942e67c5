//go:build integration

package polyglot_test

import (
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

const (
	rootTrace  = "4bf92f3577b34da6a3ce929d0e0e4736"
	rootSpan   = "00f067aa0ba902b7"
	rootParent = "00-" + rootTrace + "-" + rootSpan + "-01"
)

// runPipeline publishes a message in rootTrace. Its handler publishes a second message, whose handler
// calls a function. runPipeline checks that all three handlers run in rootTrace.
func runPipeline(t *testing.T, d *driver, execution string) {
	t.Helper()
	function := object{"namespace": execution, "function": "last"}
	d.work(execution, "first", nil)
	d.work(execution, "second", nil)
	d.must("handle", with(function, object{"ref": "last"}))
	second := instruction{Do: "command", Name: "second", Command: encode(with(function, object{"op": "call", "input": ok("last")}))}
	first := instruction{Do: "command", Name: "first", Command: encode(object{"op": "publish", "to": queue(execution, "second"), "data": second.String()})}
	d.must("publish", object{"to": queue(execution, "first"), "data": first.String(), "traceparent": rootParent})
	for _, name := range []string{"first", "second", "last"} {
		if e := d.awaitEndIn(name, name); e.TraceID != rootTrace {
			t.Errorf("handler %s: got the trace %q, want %s", name, e.TraceID, rootTrace)
		}
	}
}

func TestTrace_PropagatesWithoutOpenTelemetrySDK(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		d := l.start(t, m.URL, nil)
		runPipeline(t, d, l.name)
		d.must("publish", object{"to": queue(l.name, "first"), "data": ok("unrelated")})
		if e := d.awaitEnd("unrelated", 1); e.TraceID == rootTrace {
			t.Errorf("got the trace %s for an unrelated message, want another or none", e.TraceID)
		}
	})
}

// awaitChild waits for the span of the given kind whose parent is the span parent of rootTrace.
func (d *driver) awaitChild(parent, kind string) event {
	d.t.Helper()
	return d.await("a "+kind+" span below "+parent, func(e event) bool {
		return e.Event == "span" && e.TraceID == rootTrace && e.ParentID == parent && e.Kind == kind
	})
}

func checkSpan(t *testing.T, span event, name string, attributes object) {
	t.Helper()
	if span.Name != name {
		t.Errorf("got the span name %q, want %q", span.Name, name)
	}
	for key, want := range attributes {
		if got := span.Attributes[key]; got != want {
			t.Errorf("span %q: got %s = %v, want %v", span.Name, key, got, want)
		}
	}
}

// The mesh records no spans here, so each handler's span is a child of the publisher's.
func TestTrace_SpansFormOneTree(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		d := l.start(t, m.URL, object{"tracing": true})
		runPipeline(t, d, l.name)
		parent := rootSpan
		for _, route := range []string{"first", "second"} {
			template := "/queue/{execution}/" + route
			common := object{
				"messaging.system": "waybill", "messaging.destination.name": "/queue/" + l.name + "/" + route,
				"messaging.destination.template": template, "messaging.message.id": d.awaitEnd(route, 1).ID,
			}
			producer := d.awaitChild(parent, "producer")
			checkSpan(t, producer, "publish "+template, with(common, object{"messaging.operation.type": "send", "messaging.operation.name": "publish"}))
			consumer := d.awaitChild(producer.SpanID, "consumer")
			checkSpan(t, consumer, "process "+template, with(common, object{
				"messaging.operation.type": "process", "messaging.operation.name": "process",
				"waybill.message.attempt": 1.0, "waybill.outcome": "acknowledged",
			}))
			parent = consumer.SpanID
		}
		method := l.name + "/last"
		for _, kind := range []string{"client", "server"} {
			span := d.awaitChild(parent, kind)
			checkSpan(t, span, method, object{"rpc.system.name": "waybill", "rpc.method": method})
			parent = span.SpanID
		}

		d.must("publish", object{"to": queue(l.name, "first"), "data": instruction{Do: "reject", Name: "bad"}.String()})
		failed := d.await("a failed span", func(e event) bool { return e.Event == "span" && e.Failed })
		checkSpan(t, failed, "process /queue/{execution}/first", object{"waybill.outcome": "rejected", "error.type": "rejected"})
	})
}

func TestTrace_ProcessSpanNamesSubscriber(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		d := l.start(t, m.URL, object{"tracing": true})
		for option, attribute := range map[string]string{
			"observer_id": "messaging.destination.subscription.name", "consumer_group": "messaging.consumer.group.name",
		} {
			topic := l.name + "." + option
			d.must("subscribe", object{"ref": option, "kind": "observe", "topic": topic, "options": object{option: l.name}})
			d.must("publish", object{"to": object{"topic": topic}, "data": ok(option)})
			name := "process /topic/" + topic
			span := d.await("the span "+name, func(e event) bool { return e.Event == "span" && e.Name == name })
			checkSpan(t, span, name, object{"messaging.destination.name": "/topic/" + topic, attribute: l.name})
		}
	})
}
