//go:build integration

package polyglot_test

import (
	"context"
	"encoding/json"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

// quickRetries are the options of a subscription with three attempts and a short backoff.
var quickRetries = object{"max_retries": 3, "backoff_ms": 20, "concurrency": 8}

func TestWorker_ReportsOutcomes(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := m.For(t)
		c, jobs := m.Connect(), client.Queue(l.name, "jobs")
		d := l.start(t, m.URL, nil)
		d.work(l.name, "jobs", quickRetries)
		receipt := publish(t, c, jobs, instruction{Do: "ok", Name: "good"})
		publish(t, c, jobs, instruction{Do: "fail", Name: "flaky", Times: 2})
		publish(t, c, jobs, instruction{Do: "fail", Name: "broken", Times: 9})
		publish(t, c, jobs, instruction{Do: "reject", Name: "bad"})
		if e := d.awaitStart("good", 1); e.ID != receipt.MessageID || e.Header != "of good" || e.MaxRetries != 3 {
			t.Errorf("got delivery %s, want message %s with its header and 3 attempts", e, receipt.MessageID)
		}
		d.awaitEnd("good", 1)
		d.awaitEnd("flaky", 3)
		d.awaitStart("broken", 3)
		awaitCounters(t, m, l.name, "jobs", map[string]uint64{"acknowledged": 2, "failed": 5, "rejected": 1})
		m.AwaitDead(l.name, "jobs", 2)
		for _, letter := range m.DeadLetters("/queue/" + l.name + "/jobs") {
			switch {
			case letter.Reason == protocol.ReasonRejected && letter.Error == "never" && letter.Attempts == 1:
			case letter.Reason == protocol.ReasonFailed && strings.HasSuffix(letter.Error, "no luck") && letter.Attempts == 3:
			default:
				t.Errorf("got the dead letter %+v, want one rejection and one exhausted message", letter)
			}
		}
		d.checkStarts("broken", 3)

		checkRetryAfter(t, m, c, d, l)
		checkSnooze(t, m, c, d, l)
		checkLateOutcome(t, m, c, d, l)
	})
}

// checkRetryAfter requests a delay that outlasts the test. A message that fails later is retried first.
func checkRetryAfter(t *testing.T, m *harness.Mesh, c *client.Client, d *driver, l *language) {
	t.Helper()
	jobs := client.Queue(l.name, "jobs")
	publish(t, c, jobs, instruction{Do: "retry_after", Name: "postponed", DelayMs: 3_000_000})
	awaitCounters(t, m, l.name, "jobs", map[string]uint64{"failed": 6})
	publish(t, c, jobs, instruction{Do: "retry_after", Name: "prompt", DelayMs: 100})
	d.awaitEnd("prompt", 2)
	harness.Await(t, "one delayed message", func() bool { return m.Queue(l.name, "jobs").Delayed == 1 })
	d.checkStarts("postponed", 1)
}

// checkSnooze checks that a snoozed message waits in the mesh, and that it keeps its only attempt.
func checkSnooze(t *testing.T, m *harness.Mesh, c *client.Client, d *driver, l *language) {
	t.Helper()
	d.work(l.name, "polls", object{"max_retries": 1})
	publish(t, c, client.Queue(l.name, "polls"), instruction{Do: "snooze", Name: "sleepy", DelayMs: 7_200_000})
	harness.Await(t, "one delayed message", func() bool { return m.Queue(l.name, "polls").Delayed == 1 })
	publish(t, c, client.Queue(l.name, "polls"), instruction{Do: "snooze", Name: "polling", DelayMs: 100})
	harness.Await(t, "several snoozes", func() bool { return m.Queue(l.name, "polls").Counters["requeued"] > 2 })
	d.release("polling")
	d.awaitEnd("polling", 1)
	d.checkStarts("sleepy", 1)
}

// checkLateOutcome checks that an outcome sent after the handler's timeout is ignored and only
// increments the "superseded" counter. The second attempt must meet the same timeout on a busy machine.
func checkLateOutcome(t *testing.T, m *harness.Mesh, c *client.Client, d *driver, l *language) {
	t.Helper()
	d.work(l.name, "hasty", with(quickRetries, object{"timeout_ms": 5000, "concurrency": 2}))
	publish(t, c, client.Queue(l.name, "hasty"), instruction{Do: "late", Name: "slow"})
	d.awaitEnd("slow", 2)
	d.release("slow")
	d.awaitEnd("slow", 1)
	awaitCounters(t, m, l.name, "hasty", map[string]uint64{"failed": 1, "acknowledged": 1})
	harness.Await(t, "the late outcome to be counted", func() bool { return m.Stats()["router"].Counters["superseded"] > 0 })
}

// No SDK sends a non-final outcome, so a plain NATS worker reports each one twice. The message must be
// redelivered without consuming an attempt.
func TestPlainWorker_IncompleteOutcomeConsumesNoAttempt(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	nc, err := nats.Connect(m.URL)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	calls := map[string]*atomic.Int32{"pending": {}, "delivered": {}, "expired": {}, "of a later version": {}}
	startPlainWorker(t, nc, func(msg *nats.Msg) {
		reply := nats.NewMsg(msg.Reply)
		if attempt := msg.Header.Get(protocol.HeaderAttempt); attempt != "1" {
			t.Errorf("outcome %q: got attempt %s, want 1", msg.Data, attempt)
		}
		if calls[string(msg.Data)].Add(1) <= 2 {
			reply.Header.Set(protocol.HeaderOutcome, string(msg.Data))
		}
		_ = nc.PublishMsg(reply) // a lost outcome shows in the counters
	})
	c := m.Connect()
	for outcome := range calls {
		harness.Publish(t, c, client.Queue("plain", "jobs"), outcome)
	}
	awaitCounters(t, m, "plain", "jobs", map[string]uint64{"incomplete": 8, "acknowledged": 4, "failed": 0})
	for outcome, n := range calls {
		if n.Load() != 3 {
			t.Errorf("outcome %q: got %d calls, want 3", outcome, n.Load())
		}
	}
	if q := m.Queue("plain", "jobs"); q.Dead != 0 {
		t.Errorf("got %d dead letters, want 0", q.Dead)
	}
}

func TestWorker_StopOrKillConsumesNoAttempt(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := m.For(t)
		start := func() *driver {
			d := l.start(t, m.URL, object{"drain_timeout_ms": 100})
			d.work(l.name, "jobs", quickRetries)
			d.awaitStart("held", 1)
			return d
		}
		publish(t, m.Connect(), client.Queue(l.name, "jobs"), instruction{Do: "hold", Name: "held"})
		d := start()
		d.shutDown()
		d.awaitHandler("cancelled", "held", 1)
		if q := m.Queue(l.name, "jobs"); q.Ready != 1 || q.Consumers != 0 {
			t.Errorf("got %+v after a graceful stop, want one ready message and no consumer", q)
		}
		start().Kill()
		d = start()
		d.release("held")
		d.awaitEnd("held", 1)
		awaitCounters(t, m, l.name, "jobs", map[string]uint64{"acknowledged": 1, "failed": 0, "worker_lost": 1})
	})
}

func TestWorker_StopWaitsForRunningHandlers(t *testing.T) {
	t.Parallel()
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := harness.Start(t)
		c, jobs := m.Connect(), client.Queue(l.name, "jobs")
		d := l.start(t, m.URL, object{"drain_timeout_ms": harness.Timeout.Milliseconds()})
		d.work(l.name, "jobs", object{"concurrency": 1})
		publish(t, c, jobs, instruction{Do: "hold", Name: "running"})
		publish(t, c, jobs, instruction{Do: "ok", Name: "next"})
		d.awaitStart("running", 1)
		stopping := d.send("stop", object{"ref": "jobs"})
		awaitDraining(t, m)
		d.release("running")
		if e := d.reply(stopping); e.Code != "" {
			t.Errorf("stop: got %s, want no error", e)
		}
		d.awaitEnd("running", 1)
		awaitCounters(t, m, l.name, "jobs", map[string]uint64{"acknowledged": 1, "failed": 0})
		d.shutDown()
		d.checkStarts("next", 0)
		if n := m.Stats()["registry"].Gauges["workers"]; n != 0 {
			t.Errorf("got %v registered workers after the exit, want 0", n)
		}
	})
}

// The handler must run once, and its outcome must be accepted.
func TestWorker_HandlerSurvivesMeshRestart(t *testing.T) {
	t.Parallel()
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := harness.Start(t)
		c, jobs := m.Connect(), client.Queue(l.name, "jobs")
		d := l.start(t, m.URL, nil)
		d.work(l.name, "jobs", quickRetries)
		publish(t, c, jobs, instruction{Do: "hold", Name: "during"})
		d.awaitStart("during", 1)
		m.Kill()
		d.release("during")
		d.awaitEnd("during", 1) // while the mesh is down
		m.Restart()
		awaitCounters(t, m, l.name, "jobs", map[string]uint64{"acknowledged": 1, "failed": 0})
		publish(t, c, jobs, instruction{Do: "ok", Name: "after"})
		d.awaitEnd("after", 1)
		d.checkStarts("during", 1)

		publish(t, c, jobs, instruction{Do: "hold", Name: "over"})
		d.awaitStart("over", 1)
		m.Kill()
		m.Restart()
		d.release("over")
		d.awaitEnd("over", 1)
		awaitCounters(t, m, l.name, "jobs", map[string]uint64{"acknowledged": 3, "failed": 0})
		d.checkStarts("over", 1)
	})
}

func TestCancellation_StopsHandler(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := m.For(t)
		c := m.Connect()
		d := l.start(t, m.URL, nil)

		// The FIFO group stays blocked until the worker reports that the cancelled handler has ended.
		d.work(l.name, "jobs", with(quickRetries, object{"type": "fifo"}))
		receipt := publish(t, c, client.Queue(l.name, "jobs"), instruction{Do: "hold", Name: "unwanted"})
		publish(t, c, client.Queue(l.name, "jobs"), instruction{Do: "ok", Name: "next"})
		d.awaitStart("unwanted", 1)
		var reply wire.CancelReply
		request(t, m, wire.OpCancel.Subject, wire.CancelRequest{MessageID: receipt.MessageID}, &reply)
		if reply.Running != 1 {
			t.Errorf("cancel: got %+v, want one running message", reply)
		}
		d.awaitHandler("cancelled", "unwanted", 1)
		d.awaitEnd("next", 1)
		awaitCounters(t, m, l.name, "jobs", map[string]uint64{"acknowledged": 1, "failed": 0})
		m.AwaitDead(l.name, "jobs", 0)
		d.checkStarts("unwanted", 1)

		d.work(l.name, "hasty", object{"timeout_ms": 1500, "max_retries": 100, "backoff_ms": 20})
		publish(t, c, client.Queue(l.name, "hasty"), instruction{Do: "hold", Name: "slow"})
		d.await("a handler to time out", func(e event) bool { return e.Event == "cancelled" && e.Name == "slow" })
	})
}

// startPlainWorker consumes /queue/plain/jobs without an SDK until the test ends.
func startPlainWorker(t *testing.T, nc *nats.Conn, handle nats.MsgHandler) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	if _, err := nc.Subscribe("wb.v1.worker.plain.*", func(msg *nats.Msg) { _ = msg.Respond([]byte("{}")) }); err != nil {
		t.Fatal(err)
	}
	registration := `{"worker_id": "plain", "name": "plain", "revision": 1, "subscriptions": [{"ref": "a", "execution": "plain", "route": "jobs"}]}`
	msg, err := nc.RequestWithContext(ctx, clientwire.SubjectRegister, []byte(registration))
	if err != nil {
		t.Fatal(err)
	}
	var reply clientwire.RegisterReply
	decode(t, msg.Data, &reply)
	if _, err := nc.Subscribe(reply.Subscriptions[0].Deliver, handle); err != nil {
		t.Fatal(err)
	}
	stopped := make(chan struct{})
	t.Cleanup(func() { <-stopped })
	go func() {
		defer close(stopped)
		for t.Context().Err() == nil {
			_ = nc.PublishRequest(clientwire.SubjectKeepalive+"plain", nc.NewInbox(), []byte(`{"revision": 1}`)) // fails once the test has closed nc
			harness.Wait(t, wire.LoadInterval)
		}
	}()
}

// request sends an administrative request and decodes its reply.
func request(t *testing.T, m *harness.Mesh, subject string, body, reply any) {
	t.Helper()
	nc, err := nats.Connect(m.URL)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	msg, err := nc.Request(subject, encode(body), harness.Timeout)
	if err != nil {
		t.Fatal(err)
	}
	decode(t, msg.Data, reply)
}

func decode(t *testing.T, data []byte, reply any) {
	t.Helper()
	if e := protocol.ParseErrorBody(data); e != nil {
		t.Fatal(e)
	}
	if err := json.Unmarshal(data, reply); err != nil {
		t.Fatal(err)
	}
}

// subscriptions returns the registry's list of subscriptions as JSON.
func subscriptions(t *testing.T, m *harness.Mesh) string {
	t.Helper()
	var page json.RawMessage
	request(t, m, wire.OpSubscription.Subject, object{}, &page)
	return string(page)
}

func awaitDraining(t *testing.T, m *harness.Mesh) {
	t.Helper()
	harness.Await(t, "the subscription to drain", func() bool { return strings.Contains(subscriptions(t, m), `"draining"`) })
}
