package registry_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/mesh/meshtest"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry"
)

// observerRequest returns a registration with one observer that is specified by function id and
// args.
func normalizeSource(args string, change ...func(*protocol.SubscriptionSpec)) protocol.RegisterRequest {
	spec := protocol.SubscriptionSpec{Ref: "r", FunctionID: protocol.FunctionOnMessage, Args: json.RawMessage(args), ObserverID: "a"}
	for _, f := range change {
		f(&spec)
	}
	return protocol.RegisterRequest{WorkerID: "w1", Name: "host/w1", Revision: 1, Subscriptions: []protocol.SubscriptionSpec{spec}}
}

func registerObserver(t *testing.T, nc *nats.Conn, h protocol.RegisterRequest) protocol.Subscription {
	t.Helper()
	h.Revision = nextRevision(t, nc)
	if r := register(t, nc, h); len(r.Subscriptions) != 1 {
		t.Fatalf("%+v", r)
	}
	return workers(t, nc)[0].Subscriptions[0]
}

func nextRevision(t *testing.T, nc *nats.Conn) uint64 {
	t.Helper()
	if all := workers(t, nc); len(all) > 0 {
		return all[0].Revision + 1
	}
	return 1
}

func registerErrorCode(t *testing.T, nc *nats.Conn, h protocol.RegisterRequest) protocol.Code {
	t.Helper()
	h.Revision = 1 << 40
	_, err := mesh.Request[protocol.RegisterReply](meshtest.Context(t), nc, protocol.SubjectRegister, h)
	return protocol.CodeOf(err)
}

func TestOnMessage_Arguments(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	for args, want := range map[string]protocol.Subscription{
		`{"topic":"news"}`:              {Queue: "news::observer:a"},
		`{"queue":"news","group":null}`: {Queue: "news::observer:a"},
		`{"topic":"news","queue": "news","max_retries":1,"backoff_ms":50}`:     {Queue: "news::observer:a", MaxRetries: 1, BackoffMs: 50},
		`{"topic":"/topic/news","maxRetries":7,"backoffDelayMs":9}`:            {Queue: "news::observer:a", MaxRetries: 7, BackoffMs: 9},
		`{"topic":"news","group":"g","max_retries":2,"maxRetries":2}`:          {Queue: "news::@g", MaxRetries: 2},
		`{"topic":"orders.created","backoff_ms":9007199254,"queue_config":{}}`: {Queue: "orders.created::observer:a", BackoffMs: 9007199254},
	} {
		got := registerObserver(t, nc, normalizeSource(args))
		if got.Kind != protocol.KindObserve || got.Queue != want.Queue || got.MaxRetries != want.MaxRetries || got.BackoffMs != want.BackoffMs ||
			got.TimeoutMs != protocol.DefaultObserverTimeoutMs || !got.ConcurrencyDefault {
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
		if code := registerErrorCode(t, nc, normalizeSource(args)); code != protocol.CodeInvalidArgs {
			t.Errorf("%s: %s", args, code)
		}
	}
	for _, args := range []string{`{"topic":"a b"}`, `{"topic":"a.>"}`, `{"topic":"news","group":""}`, `{"topic":"news","group":"a*"}`} {
		if code := registerErrorCode(t, nc, normalizeSource(args)); code != protocol.CodeInvalidName {
			t.Errorf("%s: %s", args, code)
		}
	}
}

// A subscription is refused if it duplicates its args in fields or uses options of another kind.
func TestObserve_RejectsConflictingFields(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	const args = `{"topic":"news"}`
	register(t, nc, protocol.RegisterRequest{WorkerID: "w9", Name: "w9", Revision: 1, Functions: []protocol.DeclaredFunction{{FunctionSpec: protocol.FunctionSpec{Namespace: "x", ID: "orders::created"}}}})
	for field, refused := range map[string]struct {
		change func(*protocol.SubscriptionSpec)
		code   protocol.Code
	}{
		"kind":             {func(s *protocol.SubscriptionSpec) { s.Kind = protocol.KindListen }, protocol.CodeInvalidArgs},
		"topic":            {func(s *protocol.SubscriptionSpec) { s.Topic = "news" }, protocol.CodeInvalidArgs},
		"route":            {func(s *protocol.SubscriptionSpec) { s.Route = "r" }, protocol.CodeInvalidArgs},
		"max_retries":      {func(s *protocol.SubscriptionSpec) { s.MaxRetries = 3 }, protocol.CodeInvalidArgs},
		"queue_config":     {func(s *protocol.SubscriptionSpec) { s.QueueConfig = []byte(`{}`) }, protocol.CodeInvalidArgs},
		"no function":      {func(s *protocol.SubscriptionSpec) { s.FunctionID = "" }, protocol.CodeInvalidArgs},
		"unknown function": {func(s *protocol.SubscriptionSpec) { s.FunctionID = "queue::on-massage" }, protocol.CodeFunctionNotFound},
		"other function":   {func(s *protocol.SubscriptionSpec) { s.FunctionID = "orders::created" }, protocol.CodeUnsupported},
		"no topic": {func(s *protocol.SubscriptionSpec) {
			*s = protocol.SubscriptionSpec{Ref: "r", Kind: protocol.KindObserve, Topic: " "}
		}, protocol.CodeInvalidArgs},
		"a queue's target": {func(s *protocol.SubscriptionSpec) {
			*s = protocol.SubscriptionSpec{Ref: "r", Execution: execution, Route: "r", Target: &protocol.FunctionSpec{ID: "f"}}
		}, protocol.CodeInvalidArgs},
		"a queue's filters": {func(s *protocol.SubscriptionSpec) {
			*s = protocol.SubscriptionSpec{Ref: "r", Execution: execution, Route: "r", Filters: []byte(`{}`)}
		}, protocol.CodeInvalidArgs},
		"a target's name": {func(s *protocol.SubscriptionSpec) { s.Target = &protocol.FunctionSpec{ID: "a b"} }, protocol.CodeInvalidName},
		"built-in target": {func(s *protocol.SubscriptionSpec) {
			s.Target = &protocol.FunctionSpec{ID: protocol.FunctionOnMessage}
		}, protocol.CodeForbidden},
	} {
		if code := registerErrorCode(t, nc, normalizeSource(args, refused.change)); code != refused.code {
			t.Errorf("%s: %s", field, code)
		}
	}
	h := normalizeSource(args)
	h.Namespace = "a.b"
	if code := registerErrorCode(t, nc, h); code != protocol.CodeInvalidName {
		t.Errorf("namespace: %s", code)
	}
}

// Workers can neither call nor serve the function. Messages come only from publishes.
func TestOnMessage_IsPrivate(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	for _, namespace := range []string{"default", "mine"} {
		_, err := mesh.Request[protocol.Empty](meshtest.Context(t), nc, protocol.FunctionSubject(namespace, protocol.FunctionOnMessage), map[string]int{})
		if protocol.CodeOf(err) != protocol.CodeForbidden {
			t.Errorf("called in %s: %v", namespace, err)
		}
	}
	h := protocol.RegisterRequest{WorkerID: "w1", Name: "w1", Functions: []protocol.DeclaredFunction{{FunctionSpec: protocol.FunctionSpec{Namespace: "mine", ID: protocol.FunctionOnMessage}}}}
	if code := registerErrorCode(t, nc, h); code != protocol.CodeForbidden {
		t.Errorf("served: %s", code)
	}
}

func TestObserver_ActiveWhileTargetIsServed(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	shard := startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	h := normalizeSource(`{"topic":"news"}`, func(s *protocol.SubscriptionSpec) { s.Target = &protocol.FunctionSpec{ID: "orders::process"} })
	h.Namespace = "mine"
	r := register(t, nc, h)
	if len(r.Warnings) != 1 || !strings.Contains(r.Warnings[0], string(protocol.CodeObserverNotActive)) || !strings.Contains(r.Warnings[0], "orders::process") {
		t.Errorf("warnings: %q", r.Warnings)
	}
	if w, _ := shard.last(); !w.Subscriptions[0].Inactive || !w.Subscriptions[0].Draining {
		t.Errorf("before its function is served: %+v", w)
	}
	h.Revision, h.Functions = 2, []protocol.DeclaredFunction{{FunctionSpec: protocol.FunctionSpec{Namespace: "default", ID: "orders::process"}}}
	register(t, nc, h)
	if w, _ := shard.last(); !w.Subscriptions[0].Inactive {
		t.Errorf("with the function of another namespace: %+v", w)
	}
	h.Revision, h.Functions = 3, []protocol.DeclaredFunction{{FunctionSpec: protocol.FunctionSpec{Namespace: "mine", ID: "orders::process"}}}
	if r := register(t, nc, h); len(r.Warnings) > 0 {
		t.Errorf("warnings: %q", r.Warnings)
	}
	w, _ := shard.last()
	if sub := w.Subscriptions[0]; sub.Inactive || sub.Draining || sub.Target == nil || sub.Target.Namespace != "mine" {
		t.Errorf("with its function: %+v", sub)
	}
	all := request[protocol.SubscriptionsPage](t, nc, protocol.SubjectSubscription, protocol.SubscriptionsRequest{}).Subscriptions
	if w.Namespace != "mine" || len(all) != 1 || all[0].Namespace != "mine" {
		t.Errorf("namespace: %+v, %+v", w, all)
	}
}
