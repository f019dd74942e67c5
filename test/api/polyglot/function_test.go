//go:build integration

package polyglot_test

import (
	"context"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestFunction_ServesJobsAndCalls(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := m.For(t)
		d := l.start(t, m.URL, nil)
		function := object{"namespace": l.name, "function": "driver::obey"}
		d.must("handle", with(function, object{"ref": "obey", "concurrency": 8}))
		checkJobs(t, m, d, l.name+"-turns", function)
		checkCalls(t, d, function)

		c := m.Connect()
		ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
		defer cancel()
		if output, err := c.Call(ctx, l.name, "driver::obey", []byte(ok("from Go"))); err != nil || string(output) != ok("from Go") {
			t.Errorf("call from Go: got %s, %v, want the input", output, err)
		}
		if _, err := c.Call(ctx, l.name, "driver::obey", encode(instruction{Do: "reject", Name: "from Go"})); protocol.CodeOf(err) != protocol.CodeFunctionFailed {
			t.Errorf("failing call from Go: got %v, want FUNCTION_FAILED", err)
		}

		d.must("stop", object{"ref": "obey"})
		d.mustFail(protocol.CodeFunctionNotFound, "call", with(function, object{"input": ok("stopped")}))
	})
}

// checkJobs has the driver define a named queue and enqueue a job for its own function.
func checkJobs(t *testing.T, m *harness.Mesh, d *driver, name string, function object) {
	t.Helper()
	job := object{"to": with(function, object{"queue": name}), "data": instruction{Do: "fail", Name: "job", Times: 1}.String(), "receipt": "r-1"}
	d.mustFail(protocol.CodeNotFound, "publish", job)
	define := object{"queue": name, "options": object{"max_retries": 2, "backoff_ms": 20, "group_field": "name"}}
	if first, second := d.must("define", define), d.must("define", define); !first.Changed || second.Changed {
		t.Errorf("define: got %s and %s, want only the first to change the queue", first, second)
	}
	sent := d.must("publish", job)
	if e := d.awaitEnd("job", 2); e.ID != sent.MessageID || e.Receipt != "r-1" || e.MaxRetries != 2 {
		t.Errorf("got the job %s, want message %s with the receipt r-1 and 2 attempts", e, sent.MessageID)
	}
	harness.Await(t, "one failure and one acknowledgment", func() bool {
		got := m.QueueNamed("/jobs/" + name).Counters
		return got["failed"] == 1 && got["acknowledged"] == 1
	})
}

// checkCalls has the driver call its own function and a built-in one.
func checkCalls(t *testing.T, d *driver, function object) {
	t.Helper()
	call := func(input string) object {
		return with(function, object{"input": input, "timeout_ms": harness.Timeout.Milliseconds()})
	}
	nested := instruction{Do: "command", Name: "outer", Command: encode(with(call(ok("inner")), object{"op": "call"}))}.String()
	if e := d.must("call", call(nested)); e.Output != nested {
		t.Errorf("got the output %s, want %s", e.Output, nested)
	}
	if e := d.awaitEnd("outer", 0); e.Result == nil || e.Result.Output != ok("inner") {
		t.Errorf("call from a handler: got %s, want the output %s", e, ok("inner"))
	}
	if e := d.mustFail(protocol.CodeFunctionFailed, "call", call(instruction{Do: "fail", Name: "broken"}.String())); !strings.Contains(e.Error, "no luck") {
		t.Errorf("got the error %q, want the handler's text", e.Error)
	}
	d.mustFail(protocol.CodeTimeout, "call", with(call(instruction{Do: "hold", Name: "slow"}.String()), object{"timeout_ms": 200}))
	d.release("slow")
	if e := d.must("call", object{"namespace": "default", "function": clientwire.FunctionListTopics, "input": "{}"}); !strings.HasPrefix(e.Output, "[") {
		t.Errorf("built-in function: got %s, want a list", e)
	}
}
