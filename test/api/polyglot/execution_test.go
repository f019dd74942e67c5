//go:build integration

package polyglot_test

import (
	"maps"
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func checkStatus(t *testing.T, got event, state protocol.ExecutionState, routes routeCounts) {
	t.Helper()
	if got.State != state || !maps.Equal(got.Routes, routes) {
		t.Errorf("got %s, want the state %s and the routes %v", got, state, routes)
	}
}

// The scenarios share one mesh and one driver per language, because starting them takes most of the time.
func TestExecution_EmitsClosesAndCancels(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		d := l.start(t, m.URL, nil)
		checkEmitAndFinalStage(t, d, l.name+"-succeeded")
		checkEndJobAfterFailure(t, d, l.name+"-failed")
		checkFailureBudget(t, d, l.name+"-skipped")
		checkFanOutAndCancel(t, d, l.name+"-cancelled")
	})
}

// The execution is closed before any handler runs. The first stage emits and fails once, and the second publishes.
func checkEmitAndFinalStage(t *testing.T, d *driver, id string) {
	const traceID = "4bf92f3577b34da6a3ce929d0e0e4736"
	execution := object{"execution": id}
	relay := instruction{Do: "command", Name: "relay", Command: encode(object{"op": "publish", "to": queue(id, "c"), "data": ok("leaf")})}
	followUp := object{"route": "b", "data": relay.String(), "group": "g", "headers": object{"x-test": "ä"}}
	root := instruction{Do: "fail", Name: "root", Times: 1, Emit: encode([]object{followUp})}
	d.must("publish", object{"to": queue(id, "a"), "data": root.String(), "traceparent": "00-" + traceID + "-00f067aa0ba902b7-01"})

	closing := with(execution, object{"final": object{"to": queue(id, "done"), "data": ok("done")}})
	for range 2 {
		checkStatus(t, d.must("close", closing), protocol.ExecutionRunning, routeCounts{"a": {1, 0, 0}, "done": {0, 0, 0}})
	}
	d.mustFail(protocol.CodeExecutionClosed, "publish", object{"to": queue(id, "a"), "data": "x"})
	for _, route := range []string{"done", "a", "b"} {
		d.work(id, route, quickRetries)
	}
	if got := d.awaitEnd("relay", 1); got.Group != "g" || got.Header != "ä" || got.TraceID != traceID || got.Result.Code != "" {
		t.Errorf("got %s, want the follow-up's group, header and trace, and an accepted publish", got)
	}
	d.checkStarts("done", 0)
	d.work(id, "c", nil)
	checkStatus(t, d.must("wait", execution), protocol.ExecutionSucceeded, routeCounts{"a": {1, 1, 0}, "b": {1, 1, 0}, "c": {1, 1, 0}, "done": {1, 1, 0}})
	d.mustFail(protocol.CodeConflict, "cancel", execution)
}

func checkEndJobAfterFailure(t *testing.T, d *driver, id string) {
	execution, followUps := object{"execution": id}, encode([]object{{"route": "b", "data": "x"}})
	d.must("handle", object{"ref": "report", "namespace": id, "function": "report"})
	d.work(id, "a", nil)
	d.must("publish", object{"to": queue(id, "a"), "data": instruction{Do: "reject", Name: "bad", Emit: followUps}.String()})
	report := object{"to": object{"queue": "default", "namespace": id, "function": "report"}, "headers": object{"x-test": "ä"}}
	d.must("close", with(execution, object{"on_end": report}))
	checkStatus(t, d.must("wait", execution), protocol.ExecutionFailed, routeCounts{"a": {1, 0, 1}})
	if got := d.awaitEnd(id+"/failed/1", 1); got.Header != "ä" {
		t.Errorf("got %s, want the header of the on_end job", got)
	}
	d.must("cancel", execution)
	d.awaitEnd(id+"/cancelled/2", 1)

	d.must("publish", with(report, object{"data": instruction{Do: "ok", Name: "report", Emit: followUps}.String()}))
	if got := d.awaitEnd("report", 1).Result; got == nil || got.Code != protocol.CodeUnsupported {
		t.Errorf("got %v for an emit from a job, want UNSUPPORTED", got)
	}
}

func checkFailureBudget(t *testing.T, d *driver, id string) {
	execution := object{"execution": id}
	d.work(id, "a", object{"max_failed": 1})
	for _, do := range []string{"ok", "reject"} {
		d.must("publish", object{"to": queue(id, "a"), "data": instruction{Do: do, Name: "item"}.String()})
	}
	d.must("close", execution)
	if got := d.must("wait", execution); got.State != protocol.ExecutionSucceeded {
		t.Errorf("got %s, want a success without the failed item", got)
	}
}

// The handler emits 10,000 messages of 64 bytes, and then larger ones until it reaches the size limit.
func checkFanOutAndCancel(t *testing.T, d *driver, id string) {
	execution := object{"execution": id}
	d.work(id, "a", nil)
	d.must("publish", object{"to": queue(id, "a"), "data": instruction{Do: "ok", Name: "split", Emit: encode([]object{
		{"route": "small", "data": strings.Repeat("x", 64), "copies": 10_000},
		{"route": "large", "data": strings.Repeat("x", 64<<10), "copies": 64},
	})}.String()})
	if got := d.awaitEnd("split", 1).Result; got == nil || got.Code != protocol.CodePayloadTooLarge {
		t.Errorf("got %v beyond the size limit, want PAYLOAD_TOO_LARGE", got)
	}
	harness.Await(t, "10,000 follow-ups", func() bool { return d.must("status", execution).Routes["small"] == [3]int64{10_000, 0, 0} })

	waiting := d.send("wait", execution)
	for _, got := range []event{d.must("cancel", execution), d.reply(waiting)} {
		if got.State != protocol.ExecutionCancelled {
			t.Errorf("got %s, want a cancelled execution", got)
		}
	}
	d.mustFail(protocol.CodeExecutionClosed, "publish", object{"to": queue(id, "a"), "data": "x"})
}

// The handler ignores the error and succeeds, so its first follow-up is stored and nothing is dead-lettered.
func TestEmit_RefusesPayloadAboveMeshLimit(t *testing.T) {
	t.Parallel()
	const limit = 1000
	m := harness.Start(t, "--config", harness.WriteConfig(t, "max_payload: "+strconv.Itoa(limit)))
	forEachLanguage(t, func(t *testing.T, l *language) {
		d := l.start(t, m.URL, nil)
		d.work(l.name, "a", nil)
		d.must("publish", object{"to": queue(l.name, "a"), "data": instruction{Do: "ok", Name: "split", Emit: encode([]object{
			{"route": "b", "data": "x", "repeat": limit}, {"route": "b", "data": "x", "repeat": limit + 1},
		})}.String()})
		if got := d.awaitEnd("split", 1).Result; got == nil || got.Code != protocol.CodePayloadTooLarge {
			t.Errorf("got %v, want PAYLOAD_TOO_LARGE", got)
		}
		harness.Await(t, "the acknowledgment with one follow-up", func() bool {
			return maps.Equal(d.must("status", object{"execution": l.name}).Routes, routeCounts{"a": {1, 1, 0}, "b": {1, 0, 0}})
		})
	})
}
