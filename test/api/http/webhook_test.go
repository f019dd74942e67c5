package http_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// webhookCall is a request received by a webhook target.
type webhookCall struct {
	*http.Request
	payload string
	at      time.Time
}

// target is an HTTP server that records each webhook call and responds through a callback.
type target struct {
	*httptest.Server
	calls chan webhookCall
}

func newTarget(t *testing.T, reply func(w http.ResponseWriter, c webhookCall)) *target {
	t.Helper()
	target := &target{calls: make(chan webhookCall, 1000)}
	target.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return // the gateway aborted the request
		}
		c := webhookCall{r, string(body), time.Now()}
		target.calls <- c
		reply(w, c)
	}))
	t.Cleanup(target.Close)
	return target
}

func ok(http.ResponseWriter, webhookCall) {}

type document = map[string]any

const testSecret = "whsec_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"

// addWebhook defines a webhook and returns its secret, which is testSecret unless spec has one.
func addWebhook(t *testing.T, m *harness.Mesh, spec document) string {
	t.Helper()
	secret, isSet := spec["secret"].(string)
	if !isSet {
		secret, spec["secret"] = testSecret, testSecret
	}
	a := send(t, m.HTTP, "POST", api+"/webhooks", spec)
	if w := read[wire.Webhook](t, a, http.StatusCreated); w.Revision == 0 || strings.Contains(string(a.body), "whsec_") {
		t.Fatalf("got %s, want a revision and no secret", a.body)
	}
	return secret
}

// rotateWebhook gives the webhook w a new secret and returns the response body.
func rotateWebhook(t *testing.T, m *harness.Mesh, secret string) string {
	t.Helper()
	a := send(t, m.HTTP, "POST", api+"/webhooks/w/rotate", document{"secret": secret})
	read[wire.Webhook](t, a, http.StatusOK)
	return string(a.body)
}

func publish(t *testing.T, m *harness.Mesh, route, payload string, headers ...string) string {
	t.Helper()
	return read[protocol.PublishAck](t, call(t, m.HTTP, "POST", api+"/queues/e/"+route+"/messages", payload, headers...), http.StatusOK).MessageID
}

func verify(t *testing.T, secret string, c webhookCall) {
	t.Helper()
	w, err := standardwebhooks.NewWebhook(secret)
	if err != nil {
		t.Fatal(err)
	}
	if err := w.Verify([]byte(c.payload), c.Header); err != nil {
		t.Errorf("the signature of %v: %v", c.Header, err)
	}
}

func TestWebhook_ReceivesSignedMessage(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	hook := newTarget(t, ok)
	secret := addWebhook(t, m, document{"name": "w", "url": hook.URL + "/in?a=b", "execution": "e", "route": "r"})
	id := publish(t, m, "r", "\x00payload", "Content-Type", "text/x", "Waybill-Header-Colour", "blue", "Traceparent", traceparent,
		"Waybill-Header-Authorization", "not the gateway's", "Waybill-Header-Webhook-Signature", "v1,forged")
	c := harness.Receive(t, "the call", hook.calls)
	if c.Method != http.MethodPost || c.URL.String() != "/in?a=b" || c.payload != "\x00payload" {
		t.Errorf("%s %s with %q", c.Method, c.URL, c.payload)
	}
	for name, want := range map[string]string{
		"webhook-id": id, protocol.HeaderMessageID: id, protocol.HeaderAttempt: "1", "content-type": "text/x", "Waybill-Header-colour": "blue",
		"Waybill-Execution": "e", "Waybill-Route": "r", "Waybill-Webhook": "w", protocol.HeaderMaxRetries: "1000000", "Authorization": "",
	} {
		if got := c.Header.Get(name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
	if got := c.Header.Get("Traceparent"); !strings.HasPrefix(got, traceparent[:35]) {
		t.Errorf("the trace is %q", got)
	}
	verify(t, secret, c)
	harness.Await(t, "the message to be settled", func() bool { return m.Queue("e", "r").Counters[wire.CountAcknowledged] == 1 })
}

func TestWebhook_StatusDeterminesOutcome(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	hook := newTarget(t, func(w http.ResponseWriter, c webhookCall) {
		w.Header().Set("Location", "/elsewhere")
		var status int
		if _, err := fmt.Sscan(c.payload, &status); err != nil || status == 0 {
			panic(http.ErrAbortHandler) // drops the connection
		}
		w.WriteHeader(status)
		_, _ = io.WriteString(w, "because")
	})
	addWebhook(t, m, document{"name": "w", "url": hook.URL, "execution": "e", "route": "r", "backoff_ms": 1, "max_retries": 2})
	for payload, want := range map[string]struct {
		calls  int
		reason protocol.Reason
	}{
		"200": {1, ""}, "204": {1, ""}, "299": {1, ""},
		"400": {1, protocol.ReasonRejected}, "413": {1, protocol.ReasonRejected}, "415": {1, protocol.ReasonRejected}, "422": {1, protocol.ReasonRejected},
		"404": {2, protocol.ReasonFailed}, "429": {2, protocol.ReasonFailed}, "500": {2, protocol.ReasonFailed},
		"302": {2, protocol.ReasonFailed}, "308": {2, protocol.ReasonFailed},
		"0": {2, protocol.ReasonFailed},
	} {
		id := publish(t, m, "r", payload)
		for attempt := 1; attempt <= want.calls; attempt++ {
			if c := harness.Receive(t, "a call", hook.calls); c.URL.Path != "/" || c.Header.Get(protocol.HeaderAttempt) != strconv.Itoa(attempt) || c.Header.Get("Webhook-Id") != id {
				t.Errorf("%s: call %d was %s with %v", payload, attempt, c.URL, c.Header)
			}
		}
		if want.reason == "" {
			continue
		}
		harness.Await(t, payload+" is dead", func() bool { return listDeadLetters(t, m, "").Total == 1 })
		letter := listDeadLetters(t, m, "").DeadLetters[0]
		out := payload == "0" || strings.Contains(letter.Error, payload) && strings.HasSuffix(letter.Error, ": because")
		if letter.MessageID != id || letter.Reason != want.reason || !out {
			t.Errorf("%s: %+v", payload, letter)
		}
		read[wire.DLQOpReply](t, send(t, m.HTTP, "POST", api+"/dead-letters/discard", document{"message_id": id}), http.StatusOK)
	}
	harness.Await(t, "all messages to be settled", func() bool { return m.Queue("e", "r").Counters[wire.CountAcknowledged] == 3 })
	for result, want := range map[string]float64{"acknowledged": 3, "rejected": 4, "failed": 12} {
		if n := m.Metric(`waybill_webhook_calls_total{result="` + result + `",webhook="w"}`); n != want {
			t.Errorf("%v calls are counted as %s, want %v", n, result, want)
		}
	}
}

func TestWebhook_OutlastsOutageByDefault(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	statuses := []int{408, 503, 404, 401, 502, 200}
	hook := newTarget(t, func(w http.ResponseWriter, c webhookCall) {
		attempt, _ := strconv.Atoi(c.Header.Get(protocol.HeaderAttempt))
		w.WriteHeader(statuses[attempt-1])
	})
	addWebhook(t, m, document{"name": "w", "url": hook.URL, "execution": "e", "route": "r", "backoff_ms": 1})
	publish(t, m, "r", `{"total": 500}`)
	for range statuses {
		if got := harness.Receive(t, "a call", hook.calls).Header.Get("Content-Type"); got != "application/json" {
			t.Errorf("got the content type %q, want application/json", got)
		}
	}
	harness.Await(t, "the message to be settled", func() bool { return m.Queue("e", "r").Counters[wire.CountAcknowledged] == 1 })
}

func TestWebhookSecret_RotatesAndStaysHidden(t *testing.T) {
	t.Parallel()
	m := harness.Start(t, "--log-level", "debug")
	hook := newTarget(t, ok)
	const own = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
	const second, third = "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD", testSecret
	addWebhook(t, m, document{"name": "w", "url": hook.URL, "execution": "e", "route": "r", "secret": own})
	wantProblem(t, call(t, m.HTTP, "POST", api+"/webhooks/w/rotate", ""), http.StatusBadRequest, protocol.CodeInvalidArgs)
	rotations := rotateWebhook(t, m, second)
	signed := func(want ...string) {
		t.Helper()
		harness.Await(t, "calls to be signed with the new secrets", func() bool {
			publish(t, m, "r", "x")
			return strings.Count(harness.Receive(t, "a call", hook.calls).Header.Get("Webhook-Signature"), "v1,") == len(want)
		})
		publish(t, m, "r", "x")
		c := harness.Receive(t, "a call", hook.calls)
		for _, secret := range want {
			verify(t, secret, c)
		}
	}
	signed(own, second)
	rotations += rotateWebhook(t, m, third)
	harness.Await(t, "the third secret to be in use", func() bool {
		publish(t, m, "r", "x")
		c := harness.Receive(t, "a call", hook.calls)
		w, err := standardwebhooks.NewWebhook(third)
		if err != nil {
			t.Fatal(err)
		}
		return w.Verify([]byte(c.payload), c.Header) == nil
	})
	signed(second, third)
	everything := rotations + string(call(t, m.HTTP, "GET", api+"/webhooks", "").body) + string(call(t, m.HTTP, "GET", api+"/webhooks/w", "").body) +
		string(send(t, m.HTTP, "PUT", api+"/webhooks/w", document{"url": hook.URL, "execution": "e", "route": "r"}).body) +
		string(call(t, m.HTTP, "GET", api+"/workers", "").body) + m.Process().Output()
	for _, secret := range []string{own, second, third} {
		if secret == "" || strings.Contains(everything, strings.TrimPrefix(secret, "whsec_")) {
			t.Errorf("secret %q is empty or was exposed", secret)
		}
	}
}

func TestWebhook_RejectsInvalidDefinitions(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	for name, bad := range map[string]struct {
		document
		code protocol.Code
	}{
		"name":      {document{"name": "a b", "url": "http://127.0.0.1", "topic": "t"}, protocol.CodeInvalidName},
		"scheme":    {document{"name": "w", "url": "ftp://example.com", "topic": "t"}, protocol.CodeInvalidArgs},
		"no host":   {document{"name": "w", "url": "http://", "topic": "t"}, protocol.CodeInvalidArgs},
		"relative":  {document{"name": "w", "url": "/hook", "topic": "t"}, protocol.CodeInvalidArgs},
		"user":      {document{"name": "w", "url": "http://u:p@example.com", "topic": "t"}, protocol.CodeInvalidArgs},
		"nothing":   {document{"name": "w", "url": "http://example.com"}, protocol.CodeInvalidArgs},
		"both":      {document{"name": "w", "url": "http://example.com", "topic": "t", "execution": "e", "route": "r"}, protocol.CodeInvalidArgs},
		"two names": {document{"name": "w", "url": "http://example.com", "topic": "t", "group": "g", "observer_id": "o"}, protocol.CodeInvalidArgs},
		"route":     {document{"name": "w", "url": "http://example.com", "execution": "e", "route": "r."}, protocol.CodeInvalidName},
		"negative":  {document{"name": "w", "url": "http://example.com", "topic": "t", "concurrency": -1}, protocol.CodeInvalidArgs},
		"type":      {document{"name": "w", "url": "http://example.com", "topic": "t", "type": "lifo"}, protocol.CodeInvalidArgs},
		"secret":    {document{"name": "w", "url": "http://127.0.0.1", "topic": "t", "secret": "hunter2"}, protocol.CodeInvalidArgs},
		"no secret": {document{"name": "w", "url": "http://127.0.0.1", "topic": "t"}, protocol.CodeInvalidArgs},
		"weak":      {document{"name": "w", "url": "http://127.0.0.1", "topic": "t", "secret": "whsec_aGVsbG8="}, protocol.CodeInvalidArgs},
	} {
		a := send(t, m.HTTP, "POST", api+"/webhooks", bad.document)
		if !wantProblem(t, a, http.StatusBadRequest, bad.code) {
			t.Errorf("case failed: %s", name)
		}
		if strings.Contains(string(a.body), "hunter2") {
			t.Errorf("error exposes the secret: %s", a.body)
		}
	}
	wantProblem(t, send(t, m.HTTP, "PUT", api+"/webhooks/none", document{"url": "http://127.0.0.1", "topic": "t"}), http.StatusNotFound, protocol.CodeNotFound)
}
