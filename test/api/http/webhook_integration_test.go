//go:build integration

package http_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// When a gateway is killed during a call, the other gateway takes over its message.
func TestWebhook_GatewaysShareWorkAndFailOver(t *testing.T) {
	t.Parallel()
	mesh := harness.StartSeparate(t, map[string]int{"gateway": 2})
	m := mesh.Mesh
	held := make(chan struct{})
	hook := newTarget(t, func(_ http.ResponseWriter, c webhookCall) {
		select {
		case <-held:
		case <-c.Context().Done():
		}
	})
	addWebhook(t, m, document{"name": "w", "url": hook.URL, "execution": "e", "route": "r", "concurrency": 1})
	harness.Await(t, "both gateways to subscribe", func() bool {
		return len(read[wire.SubscriptionsPage](t, call(t, m.HTTP, "GET", api+"/subscriptions", ""), http.StatusOK).Subscriptions) == 2
	})
	for i := range 2 {
		publish(t, m, "r", strconv.Itoa(i))
	}
	for range 2 { // one in flight per gateway
		harness.Receive(t, "a call", hook.calls)
	}
	mesh.Instance("gateway-2").Kill()
	close(held)
	harness.Await(t, "all messages to be settled", func() bool { return m.Queue("e", "r").Counters[wire.CountAcknowledged] == 2 })
}

// Only one gateway at a time holds the durable subscriber id of a topic webhook. Another gateway
// takes over when the holder is killed.
func TestWebhook_ObserverIDFailsOver(t *testing.T) {
	t.Parallel()
	mesh := harness.StartSeparate(t, map[string]int{"gateway": 1})
	m := mesh.Mesh
	hook := newTarget(t, ok)
	addWebhook(t, m, document{"name": "w", "url": hook.URL, "topic": "orders", "observer_id": "o"})
	c := m.Connect()
	called := func() {
		t.Helper()
		receipt, err := c.Publish(t.Context(), client.Topic("orders"), []byte("x"))
		if err != nil {
			t.Fatal(err)
		}
		if got := harness.ReceiveWithin(t, 2*harness.Timeout, "a call", hook.calls).Header.Get("Webhook-Id"); got != receipt.MessageID {
			t.Errorf("called with %s, not %s", got, receipt.MessageID)
		}
	}
	harness.Await(t, "the first gateway observes", func() bool {
		return len(read[wire.SubscriptionsPage](t, call(t, m.HTTP, "GET", api+"/subscriptions", ""), http.StatusOK).Subscriptions) == 1
	})
	called()
	mesh.Add("gateway", "gateway-2")
	mesh.AwaitReady()
	mesh.Instance("gateway-1").Kill()
	called()
	harness.Await(t, "all messages to be settled", func() bool { return m.QueueNamed("orders::observer:o").Counters[wire.CountAcknowledged] == 2 })
}

func TestWebhook_ShutdownRequeuesInFlightCall(t *testing.T) {
	t.Parallel()
	m := harness.Start(t, "--drain-timeout", "8s")
	released := make(chan struct{})
	hook := newTarget(t, func(_ http.ResponseWriter, c webhookCall) {
		select {
		case <-c.Context().Done():
		case <-released:
		}
	})
	addWebhook(t, m, document{"name": "w", "url": hook.URL, "execution": "e", "route": "r"})
	id := publish(t, m, "r", "x")
	first := harness.Receive(t, "the call", hook.calls)
	m.Terminate()
	harness.Receive(t, "the call to be canceled", first.Context().Done())
	if code := m.Exit(harness.Timeout); code != 0 {
		t.Errorf("got exit code %d, want 0", code)
	}
	close(released)
	m.Restart()
	again := harness.Receive(t, "the call again", hook.calls)
	if again.Header.Get("Webhook-Id") != id || again.Header.Get(protocol.HeaderAttempt) != "1" {
		t.Errorf("called again with %v", again.Header)
	}
	harness.Await(t, "the message to be settled", func() bool {
		q := m.Queue("e", "r")
		return q.Counters[wire.CountAcknowledged] == 1 && q.Counters[wire.CountFailed] == 0 && q.Dead == 0
	})
}

func TestWebhook_TimeoutFailsAttempt(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	released := make(chan struct{})
	hook := newTarget(t, func(_ http.ResponseWriter, c webhookCall) {
		select {
		case <-c.Context().Done():
		case <-released:
		}
	})
	t.Cleanup(func() { close(released) })
	addWebhook(t, m, document{"name": "w", "url": hook.URL, "execution": "e", "route": "r", "backoff_ms": 1, "max_retries": 1, "timeout_ms": 2000})
	publish(t, m, "r", "x")
	harness.Await(t, "the message to be dead-lettered", func() bool { return listDeadLetters(t, m, "").Total == 1 })
	if got := listDeadLetters(t, m, "").DeadLetters[0]; got.Reason != protocol.ReasonTimeout && got.Reason != protocol.ReasonFailed {
		t.Errorf("%+v", got)
	}
	c := harness.Receive(t, "the call", hook.calls)
	harness.Receive(t, "the call to be canceled", c.Context().Done())
}

func TestWebhook_EndlessResponseDoesNotBlock(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	hook := newTarget(t, func(w http.ResponseWriter, c webhookCall) {
		if c.payload == "failed" {
			w.WriteHeader(http.StatusInternalServerError)
		}
		for block := make([]byte, 8192); c.Context().Err() == nil; {
			if _, err := w.Write(block); err != nil {
				return
			}
		}
	})
	addWebhook(t, m, document{"name": "w", "url": hook.URL, "execution": "e", "route": "r", "max_retries": 1})
	publish(t, m, "r", "done")
	publish(t, m, "r", "failed")
	harness.Await(t, "one acknowledgment and one dead letter", func() bool {
		return m.Queue("e", "r").Counters[wire.CountAcknowledged] == 1 && listDeadLetters(t, m, "").Total == 1
	})
	if letter := listDeadLetters(t, m, "").DeadLetters[0]; letter.Reason != protocol.ReasonFailed || len(letter.Error) > 1024 {
		t.Errorf("the error has %d bytes: %+v", len(letter.Error), letter)
	}
}

func TestWebhook_CLICommands(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	hook := newTarget(t, ok)
	run := func(args ...string) string {
		t.Helper()
		c := m.Run(args...)
		if c.Code != 0 {
			t.Fatalf("%v: exit %d\n%s%s", args, c.Code, c.Stdout, c.Stderr)
		}
		return c.Stdout
	}
	var added struct {
		Secret string `json:"secret"`
	}
	if err := json.Unmarshal([]byte(run("--json", "webhook", "add", "w", hook.URL, "--queue", "e/r", "--max-retries", "5")), &added); err != nil {
		t.Fatal(err)
	}
	publish(t, m, "r", "x")
	verify(t, added.Secret, harness.Receive(t, "a call", hook.calls))
	for _, step := range []struct{ args, want string }{ // order matters: the last step replaces the webhook
		{"webhook ls", "/queue/e/r"}, {"webhook show w", "max retries       5"}, {"webhook rotate w", "secret: whsec_"},
		{"worker subscriptions", "webhook:w"}, {"webhook add w " + hook.URL + " --topic t --replace", "t::@webhook:w"},
	} {
		if out := run(strings.Fields(step.args)...); !strings.Contains(out, step.want) || strings.Contains(out, added.Secret) {
			t.Errorf("%s: %s", step.args, out)
		}
	}
	run("webhook", "rm", "w")
	if c := m.Run("webhook", "show", "w"); c.Code == 0 || !strings.Contains(c.Stderr, "NOT_FOUND") {
		t.Errorf("shown after it was removed: %+v", c)
	}
}

func TestWebhook_HonorsRetryAfter(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	const seconds = 2
	var until sync.Map // payload → time
	hook := newTarget(t, func(w http.ResponseWriter, c webhookCall) {
		if c.Header.Get(protocol.HeaderAttempt) != "1" {
			return
		}
		after := time.Now().Add(seconds * time.Second)
		text := strconv.Itoa(seconds)
		if c.payload == "date" {
			after = after.Add(time.Second).Truncate(time.Second)
			text = after.UTC().Format(http.TimeFormat)
		}
		until.Store(c.payload, after)
		w.Header().Set("Retry-After", text)
		w.WriteHeader(map[string]int{"busy": 429, "down": 503, "date": 503}[c.payload])
	})
	addWebhook(t, m, document{"name": "w", "url": hook.URL, "execution": "e", "route": "r", "backoff_ms": 1})
	for _, payload := range []string{"busy", "down", "date"} {
		publish(t, m, "r", payload)
	}
	for range 6 {
		c := harness.Receive(t, "a call", hook.calls)
		if c.Header.Get(protocol.HeaderAttempt) == "1" {
			continue
		}
		after, known := until.Load(c.payload)
		if !known || c.at.Before(after.(time.Time)) {
			t.Errorf("%s was called again at %v, before %v", c.payload, c.at, after)
		}
	}
	harness.Await(t, "all messages to be settled", func() bool { return m.Queue("e", "r").Counters[wire.CountAcknowledged] == 3 })
}

func TestWebhook_ReusesConnections(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	from := map[string]bool{}
	hook := newTarget(t, func(w http.ResponseWriter, _ webhookCall) { _, _ = w.Write(make([]byte, 16<<10)) })
	addWebhook(t, m, document{"name": "w", "url": hook.URL, "execution": "e", "route": "r", "concurrency": 1})
	for range 30 {
		publish(t, m, "r", "x")
		from[harness.Receive(t, "a call", hook.calls).RemoteAddr] = true
	}
	if len(from) != 1 {
		t.Errorf("30 sequential calls used %d connections, want 1", len(from))
	}
}

func TestWebhook_UpdateAndDelete(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	one, two := newTarget(t, ok), newTarget(t, ok)
	secret := addWebhook(t, m, document{"name": "w", "url": one.URL, "execution": "e", "route": "r"})
	wantProblem(t, send(t, m.HTTP, "POST", api+"/webhooks", document{"name": "w", "url": two.URL, "execution": "e", "route": "r", "secret": secret}), http.StatusConflict, protocol.CodeConflict)
	publish(t, m, "r", "1")
	harness.Receive(t, "a call to the first target", one.calls)

	shown := read[wire.Webhook](t, call(t, m.HTTP, "GET", api+"/webhooks/w", ""), http.StatusOK)
	wantProblem(t, send(t, m.HTTP, "PUT", api+"/webhooks/w?revision=999999", document{"url": two.URL, "execution": "e", "route": "r"}), http.StatusConflict, protocol.CodeConflict)
	moved := read[wire.Webhook](t, send(t, m.HTTP, "PUT", fmt.Sprintf("%s/webhooks/w?revision=%d", api, shown.Revision), document{"url": two.URL, "execution": "e", "route": "r"}), http.StatusOK)
	if moved.Revision <= shown.Revision || !moved.CreatedAt.Equal(shown.CreatedAt) {
		t.Errorf("replaced: %+v after %+v", moved, shown)
	}
	awaitCall := func(hook *target, route string) webhookCall {
		t.Helper()
		for {
			publish(t, m, route, "x")
			select {
			case c := <-hook.calls:
				return c
			case <-one.calls: // the update has not taken effect yet
			case <-time.After(harness.Timeout):
				t.Fatal("timed out waiting for a call")
			}
		}
	}
	verify(t, secret, awaitCall(two, "r"))

	// Changing the queue replaces the subscription.
	read[wire.Webhook](t, send(t, m.HTTP, "PUT", api+"/webhooks/w", document{"url": two.URL, "execution": "e", "route": "other"}), http.StatusOK)
	harness.Await(t, "the webhook to subscribe only to the new route", func() bool {
		page := read[wire.SubscriptionsPage](t, call(t, m.HTTP, "GET", api+"/subscriptions", ""), http.StatusOK)
		return len(page.Subscriptions) == 1 && page.Subscriptions[0].Route == "other"
	})
	verify(t, secret, awaitCall(two, "other"))

	if a := call(t, m.HTTP, "DELETE", api+"/webhooks/w", ""); a.status != http.StatusNoContent {
		t.Fatalf("removed: %d %s", a.status, a.body)
	}
	harness.Await(t, "the subscription to be removed", func() bool {
		return len(read[wire.SubscriptionsPage](t, call(t, m.HTTP, "GET", api+"/subscriptions", ""), http.StatusOK).Subscriptions) == 0
	})
	wantProblem(t, call(t, m.HTTP, "GET", api+"/webhooks/w", ""), http.StatusNotFound, protocol.CodeNotFound)
	wantProblem(t, call(t, m.HTTP, "DELETE", api+"/webhooks/w", ""), http.StatusNotFound, protocol.CodeNotFound)
	if page := read[wire.WebhooksPage](t, call(t, m.HTTP, "GET", api+"/webhooks", ""), http.StatusOK); len(page.Webhooks) != 0 {
		t.Errorf("listed: %+v", page)
	}
}

// The mesh stores only the name of the secret file. Each call is signed with every secret in the
// file, one per line, so edits take effect immediately.
func TestWebhookSecret_IsReadFromFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	const first, second = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD"
	write := func(lines string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(dir, "bills"), []byte(lines), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	m := harness.Start(t, "--webhook-secrets", dir, "--log-level", "debug")
	hook := newTarget(t, ok)
	spec := document{"name": "w", "url": hook.URL, "execution": "e", "route": "r", "secret": "{file:bills}"}
	for _, bad := range []string{"absent", "../bills", ".bills", "a/b"} {
		wantProblem(t, send(t, m.HTTP, "POST", api+"/webhooks", document{"name": "w", "url": hook.URL, "execution": "e", "route": "r", "secret": "{file:" + bad + "}"}), http.StatusBadRequest, protocol.CodeInvalidArgs)
	}
	for _, bad := range []string{"", "hunter2\n", strings.Repeat(first+"\n", 5)} {
		write(bad)
		if a := send(t, m.HTTP, "POST", api+"/webhooks", spec); !wantProblem(t, a, http.StatusBadRequest, protocol.CodeInvalidArgs) || strings.Contains(string(a.body), "hunter2") {
			t.Errorf("with %q in the file: %s", bad, a.body)
		}
	}
	write(first + "\n")
	w := read[wire.Webhook](t, send(t, m.HTTP, "POST", api+"/webhooks", spec), http.StatusCreated)
	if w.SecretRef != "{file:bills}" {
		t.Errorf("defined: %+v", w)
	}
	publish(t, m, "r", "x")
	verify(t, first, harness.Receive(t, "a call", hook.calls))
	write(second + "\n\n" + first + "\n")
	publish(t, m, "r", "x")
	c := harness.Receive(t, "a call", hook.calls)
	verify(t, first, c)
	verify(t, second, c)
	wantProblem(t, send(t, m.HTTP, "POST", api+"/webhooks/w/rotate", document{}), http.StatusBadRequest, protocol.CodeInvalidArgs)
	if out := m.Run("webhook", "show", "w"); !strings.Contains(out.Stdout, "{file:bills} on each gateway") {
		t.Errorf("shown: %+v", out)
	}
	rotateWebhook(t, m, testSecret)
	harness.Await(t, "calls to be signed with the stored secret", func() bool {
		publish(t, m, "r", "x")
		c := harness.Receive(t, "a call", hook.calls)
		w, err := standardwebhooks.NewWebhook(testSecret)
		if err != nil {
			t.Fatal(err)
		}
		return w.Verify([]byte(c.payload), c.Header) == nil
	})
	out := m.Process().Output()
	for _, secret := range []string{first, second} {
		if strings.Contains(out, strings.TrimPrefix(secret, "whsec_")) {
			t.Error("a secret is in the log")
		}
	}
}

func TestWebhook_ReceivesTopicMessageOnce(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	mine, observed := newTarget(t, ok), newTarget(t, ok)
	addWebhook(t, m, document{"name": "mine", "url": mine.URL, "topic": "orders"})
	addWebhook(t, m, document{"name": "observed", "url": observed.URL, "topic": "orders", "observer_id": "o1"})
	topic := func() protocol.PublishAck {
		return read[protocol.PublishAck](t, call(t, m.HTTP, "POST", api+"/topics/orders/messages", "x"), http.StatusOK)
	}
	queues := []string{"orders::@webhook:mine", "orders::observer:o1"}
	for _, queue := range queues {
		harness.Await(t, "a consumer on "+queue, func() bool { return m.QueueNamed(queue).Consumers == 1 })
	}
	ack := topic()
	if ack.Listeners != 2 {
		t.Errorf("got %d listeners, want 2", ack.Listeners)
	}
	for name, hook := range map[string]*target{"mine": mine, "observed": observed} {
		if c := harness.Receive(t, "the call", hook.calls); c.Header.Get("Waybill-Topic") != "orders" || c.Header.Get("Waybill-Webhook") != name || c.Header.Get("Webhook-Id") != ack.MessageID {
			t.Errorf("%s: %v", name, c.Header)
		}
	}
	for _, queue := range queues {
		harness.Await(t, queue+" is settled", func() bool { return m.QueueNamed(queue).Counters[wire.CountAcknowledged] == 1 })
	}
}

// A message with header values that HTTP cannot carry is rejected without retries and does not
// block later messages.
func TestWebhook_RejectsInvalidHeaderValues(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	hook := newTarget(t, ok)
	addWebhook(t, m, document{"name": "w", "url": hook.URL, "execution": "e", "route": "r", "backoff_ms": 1, "max_retries": 2})
	c := m.Connect()
	for _, opt := range []client.PublishOption{client.Header("a", "x\x01"), client.Header(protocol.HeaderCorrelation, "\x7f"), client.MessageGroup("g\x1b")} {
		if _, err := c.Publish(t.Context(), client.Queue("e", "r"), []byte("never"), opt); err != nil {
			t.Fatal(err)
		}
	}
	publish(t, m, "r", "called")
	if got := harness.Receive(t, "the call", hook.calls); got.payload != "called" {
		t.Errorf("got a call with payload %q, want \"called\"", got.payload)
	}
	harness.Await(t, "three dead letters", func() bool { return listDeadLetters(t, m, "").Total == 3 })
	for _, letter := range listDeadLetters(t, m, "").DeadLetters {
		if letter.Reason != protocol.ReasonRejected || letter.Attempts != 1 || !strings.Contains(letter.Error, "contains a control character") {
			t.Errorf("%+v", letter)
		}
	}
}
