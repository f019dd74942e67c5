//go:build integration

package polyglot_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/x/tracing"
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
				"waybill.execution": l.name,
			}
			producer := d.awaitChild(parent, "producer")
			checkSpan(t, producer, "publish "+route, with(common, object{"messaging.operation.type": "send", "messaging.operation.name": "publish"}))
			consumer := d.awaitChild(producer.SpanID, "consumer")
			checkSpan(t, consumer, "process "+route, with(common, object{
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
		checkSpan(t, failed, "process first", object{"waybill.outcome": "rejected", "error.type": "rejected"})
	})
}

// awaitSpans waits until n spans with the given name have ended, and returns them.
func (d *driver) awaitSpans(name string, n int) (spans []event) {
	d.t.Helper()
	d.await("the spans "+name, func(e event) bool {
		if e.Event == "span" && e.Name == name {
			spans = append(spans, e)
		}
		return len(spans) == n
	})
	return spans
}

// The mesh records no spans here, so the workers start the linked traces.
func TestTrace_LargeRunContinuesInLinkedTraces(t *testing.T) {
	t.Parallel()
	const beyond = 20
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		d := l.start(t, m.URL, object{"tracing": true})
		d.work(l.name, "split", nil)
		d.work(l.name, "item", nil)
		item := instruction{Do: "ok", Name: "item", Emit: encode([]object{{"route": "leaf", "data": ok("leaf")}})}
		split := instruction{Do: "ok", Name: "split", Emit: encode([]object{{"route": "item", "data": item.String(), "copies": tracing.MaxAttempts - 1 + beyond}})}
		d.must("publish", object{"to": queue(l.name, "split"), "data": split.String(), "traceparent": rootParent})
		emitter, roots := d.awaitSpans("process split", 1)[0], map[string]string{}
		for _, s := range d.awaitSpans("process item", tracing.MaxAttempts-1+beyond) {
			if s.TraceID != rootTrace {
				roots[s.TraceID] = s.SpanID
				if strings.Trim(s.ParentID, "0") != "" || !slices.Equal(s.Links, []string{emitter.SpanID}) {
					t.Errorf("got the parent %q and the links %v, want only a link to %s", s.ParentID, s.Links, emitter.SpanID)
				}
			}
		}
		d.work(l.name, "leaf", nil)
		leaves := d.awaitSpans("process leaf", tracing.MaxAttempts-1+beyond)
		continued := slices.DeleteFunc(leaves, func(s event) bool { return roots[s.TraceID] == "" || s.ParentID != roots[s.TraceID] })
		if len(roots) != beyond || len(continued) != beyond {
			t.Errorf("got %d linked traces and %d follow-ups in them, want %d of each", len(roots), len(continued), beyond)
		}
	})
}

func TestTrace_LimitsPublishSpansOfExecution(t *testing.T) {
	t.Parallel()
	const limit = 100
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		d := l.start(t, m.URL, object{"tracing": true})
		for range limit + 5 {
			d.must("publish", object{"to": queue(l.name, "item"), "data": ok("item"), "traceparent": rootParent})
		}
		d.work(l.name, "item", nil)
		below := map[bool]int{}
		for _, s := range d.awaitSpans("process item", limit+5) {
			below[s.ParentID == rootSpan]++
		}
		if below[false] != limit {
			t.Errorf("got %d handlers below a publish span and %d below the application's, want %d and 5", below[false], below[true], limit)
		}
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
