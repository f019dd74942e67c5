package spec_test

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
	"github.com/waybill-mq/waybill/services/registry/internal/spec"
)

// observerRequest returns a registration with one observer (a durable topic subscriber) that is
// specified by function id and args.
func observerRequest(args string, change ...func(*clientwire.SubscriptionSpec)) clientwire.RegisterRequest {
	sub := clientwire.SubscriptionSpec{Ref: "r", FunctionID: protocol.FunctionOnMessage, Args: json.RawMessage(args), ObserverID: "a"}
	for _, f := range change {
		f(&sub)
	}
	return clientwire.RegisterRequest{WorkerID: "w1", Name: "host/w1", Revision: 1, Subscriptions: []clientwire.SubscriptionSpec{sub}}
}

// build validates a registration as the registry does, assuming that a worker serves the function
// orders::created.
func build(h clientwire.RegisterRequest) (wire.Worker, error) {
	if err := spec.CheckSources(&h, func(id string) bool { return id == "orders::created" }); err != nil {
		return wire.Worker{}, err
	}
	return spec.BuildWorker(&h, nil, time.Now())
}

func mustBuild(t *testing.T, h clientwire.RegisterRequest) wire.Subscription {
	t.Helper()
	w, err := build(h)
	if err != nil || len(w.Subscriptions) != 1 {
		t.Fatalf("got %+v, %v; want one subscription", w, err)
	}
	return w.Subscriptions[0]
}

func errorCode(h clientwire.RegisterRequest) protocol.Code {
	_, err := build(h)
	return protocol.CodeOf(err)
}

func TestOnMessage_Arguments(t *testing.T) {
	for args, want := range map[string]wire.Subscription{
		`{"topic":"news"}`:              {Queue: "news::observer:a"},
		`{"queue":"news","group":null}`: {Queue: "news::observer:a"},
		`{"topic":"news","queue": "news","max_retries":1,"backoff_ms":50}`:     {Queue: "news::observer:a", QueueOptions: protocol.QueueOptions{MaxRetries: 1, BackoffMs: 50}},
		`{"topic":"/topic/news","maxRetries":7,"backoffDelayMs":9}`:            {Queue: "news::observer:a", QueueOptions: protocol.QueueOptions{MaxRetries: 7, BackoffMs: 9}},
		`{"topic":"news","group":"g","max_retries":2,"maxRetries":2}`:          {Queue: "news::@g", QueueOptions: protocol.QueueOptions{MaxRetries: 2}},
		`{"topic":"orders.created","backoff_ms":9007199254,"queue_config":{}}`: {Queue: "orders.created::observer:a", QueueOptions: protocol.QueueOptions{BackoffMs: 9007199254}},
	} {
		got := mustBuild(t, observerRequest(args))
		if got.Kind != protocol.KindObserve || got.Queue != want.Queue || got.MaxRetries != want.MaxRetries || got.BackoffMs != want.BackoffMs ||
			got.TimeoutMs != 0 || !got.ConcurrencyDefault {
			t.Errorf("%s is %+v", args, got)
		}
	}
	for _, args := range []string{
		``, `null`, `[]`, `"news"`, `{}`, `{"topic":""}`, `{"topic":"  "}`, `{"topic":null}`, `{"topic":7}`, `{"queue":" \t"}`,
		`{"topic":"news","x":1}`, `{"Topic":"news"}`, `{"topic":"news","filters":{}}`, `{"topic":"a","queue":"b"}`,
		`{"topic":"news","max_retries":0}`, `{"topic":"news","max_retries":-1}`, `{"topic":"news","max_retries":"3"}`,
		`{"topic":"news","max_retries":1.5}`, `{"topic":"news","max_retries":1000001}`, `{"topic":"news","max_retries":1,"maxRetries":2}`,
		`{"topic":"news","max_retries":99999999999999999999}`, `{"topic":"news","backoff_ms":0}`, `{"topic":"news","backoffDelayMs":[]}`,
		`{"topic":"news","group":7}`,
	} {
		if code := errorCode(observerRequest(args)); code != protocol.CodeInvalidArgs {
			t.Errorf("%s: %s", args, code)
		}
	}
	for _, args := range []string{`{"topic":"a b"}`, `{"topic":"a.>"}`, `{"topic":"news","group":""}`, `{"topic":"news","group":"a*"}`} {
		if code := errorCode(observerRequest(args)); code != protocol.CodeInvalidName {
			t.Errorf("%s: %s", args, code)
		}
	}
}

// A subscription is refused if it duplicates its args in fields or uses options of another kind.
func TestObserve_RejectsConflictingFields(t *testing.T) {
	const args = `{"topic":"news"}`
	for field, refused := range map[string]struct {
		change func(*clientwire.SubscriptionSpec)
		code   protocol.Code
	}{
		"kind":             {func(s *clientwire.SubscriptionSpec) { s.Kind = protocol.KindListen }, protocol.CodeInvalidArgs},
		"topic":            {func(s *clientwire.SubscriptionSpec) { s.Topic = "news" }, protocol.CodeInvalidArgs},
		"route":            {func(s *clientwire.SubscriptionSpec) { s.Route = "r" }, protocol.CodeInvalidArgs},
		"max_retries":      {func(s *clientwire.SubscriptionSpec) { s.MaxRetries = 3 }, protocol.CodeInvalidArgs},
		"queue_config":     {func(s *clientwire.SubscriptionSpec) { s.QueueConfig = []byte(`{}`) }, protocol.CodeInvalidArgs},
		"no function":      {func(s *clientwire.SubscriptionSpec) { s.FunctionID = "" }, protocol.CodeInvalidArgs},
		"unknown function": {func(s *clientwire.SubscriptionSpec) { s.FunctionID = "queue::on-massage" }, protocol.CodeFunctionNotFound},
		"other function":   {func(s *clientwire.SubscriptionSpec) { s.FunctionID = "orders::created" }, protocol.CodeUnsupported},
		"no topic": {func(s *clientwire.SubscriptionSpec) {
			*s = clientwire.SubscriptionSpec{Ref: "r", Kind: protocol.KindObserve, Topic: " "}
		}, protocol.CodeInvalidArgs},
		"a queue's target": {func(s *clientwire.SubscriptionSpec) {
			*s = clientwire.SubscriptionSpec{Ref: "r", Execution: "e", Route: "r", Target: &clientwire.FunctionSpec{ID: "f"}}
		}, protocol.CodeInvalidArgs},
		"a queue's filters": {func(s *clientwire.SubscriptionSpec) {
			*s = clientwire.SubscriptionSpec{Ref: "r", Execution: "e", Route: "r", Filters: []byte(`{}`)}
		}, protocol.CodeInvalidArgs},
		"a target's name": {func(s *clientwire.SubscriptionSpec) { s.Target = &clientwire.FunctionSpec{ID: "a b"} }, protocol.CodeInvalidName},
		"built-in target": {func(s *clientwire.SubscriptionSpec) {
			s.Target = &clientwire.FunctionSpec{ID: protocol.FunctionOnMessage}
		}, protocol.CodeForbidden},
	} {
		if code := errorCode(observerRequest(args, refused.change)); code != refused.code {
			t.Errorf("%s: %s", field, code)
		}
	}
	h := observerRequest(args)
	h.Namespace = "a.b"
	if code := errorCode(h); code != protocol.CodeInvalidName {
		t.Errorf("namespace: %s", code)
	}
}

func TestQueueConfig_ExplicitFieldsTakePrecedence(t *testing.T) {
	sub := mustBuild(t, observerRequest(`{"topic":"news","max_retries":2,"backoffDelayMs":20,"queue_config":{"maxRetries":7,"backoffDelayMs":70}}`))
	if sub.MaxRetries != 2 || sub.BackoffMs != 20 {
		t.Errorf("%+v", sub)
	}
	five := 5
	sub = mustBuild(t, clientwire.RegisterRequest{WorkerID: "w1", Name: "host/w1", Subscriptions: []clientwire.SubscriptionSpec{{
		Ref: "r", Kind: protocol.KindObserve, Topic: "news", MaxRetries: 2, BackoffMs: 20, Type: protocol.TypeFIFO, MaxPriority: 2, Concurrency: &five,
		QueueConfig: json.RawMessage(`{"maxRetries":7,"backoffDelayMs":70,"concurrency":70,"type":"concurrent","maxPriority":70}`),
	}}})
	if sub.MaxRetries != 2 || sub.BackoffMs != 20 || sub.Concurrency != 5 || sub.Type != protocol.TypeFIFO || sub.MaxPriority != 2 || !sub.Serial.Value {
		t.Errorf("%+v", sub)
	}
}

// Filters are validated at registration and stored in canonical form.
func TestFilters_ValidatedAtRegistration(t *testing.T) {
	filtered := func(filter string) clientwire.RegisterRequest {
		return observerRequest(`{"topic":"news"}`, func(s *clientwire.SubscriptionSpec) { s.Filters = json.RawMessage(filter) })
	}
	for filter, want := range map[string]string{
		`{}`: "", `null`: "", `{"input.priority": {"$eq": "high"}}`: `{"input.priority":{"$eq":"high"}}`,
	} {
		if got := string(mustBuild(t, filtered(filter)).Filters); got != want {
			t.Errorf("%s is stored as %s", filter, got)
		}
	}
	for _, filter := range []string{`{"input.priority":"high"}`, `{"priority":{"$eq":1}}`, `[]`, `{"input.n":{"$regex":"x"}}`} {
		h := filtered(filter)
		_, err := build(h)
		if protocol.CodeOf(err) != protocol.CodeInvalidFilter || !strings.Contains(err.Error(), "news::observer:a") {
			t.Errorf("%s: %v", filter, err)
		}
	}
}

func TestBuildWorker_KeepsSinceUnlessQueueOptionsChange(t *testing.T) {
	first, later := time.Unix(1, 0), time.Unix(2, 0)
	h := observerRequest(`{"topic":"news","max_retries":3}`)
	before, err := spec.BuildWorker(&h, nil, first)
	registrytest.NoError(t, err)
	for args, want := range map[string]time.Time{
		`{"topic":"news","max_retries":3}`:                                   first,
		`{"topic":"news","max_retries":3,"queue_config":{"concurrency":9}}`:  first,
		`{"topic":"news","max_retries":3,"queue_config":{"delaySeconds":0}}`: later,
		`{"topic":"news","max_retries":4}`:                                   later,
		`{"topic":"other","max_retries":3}`:                                  later,
	} {
		h := observerRequest(args)
		w, err := spec.BuildWorker(&h, &before, later)
		registrytest.NoError(t, err)
		registrytest.Equal(t, "worker's Since with "+args, w.Since, first)
		registrytest.Equal(t, "subscription's Since with "+args, w.Subscriptions[0].Since, want)
	}
}

func TestRegisterReply_WildcardCoversAllDeliverySubjects(t *testing.T) {
	h := observerRequest(`{"topic":"news"}`)
	f := clientwire.DeclaredFunction{Namespace: "shop", ID: "f"}
	h.Frames, h.Jobs, h.Functions = true, true, []clientwire.DeclaredFunction{f, f}
	w, err := build(h)
	registrytest.NoError(t, err)
	r := spec.RegisterReply(&w, time.Second, nil)
	prefix, ok := strings.CutSuffix(r.Deliver, "*")
	if !ok || len(r.Functions) != 1 {
		t.Fatalf("got %+v, want a wildcard subject and one function", r)
	}
	for _, subject := range []string{w.Frames, r.Subscriptions[0].Deliver, r.Functions[0].Deliver} {
		if last, ok := strings.CutPrefix(subject, prefix); !ok || strings.Contains(last, ".") {
			t.Errorf("got subject %s, want a match of %s", subject, r.Deliver)
		}
	}
}
