package registry_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry"
)

// observerRequest returns a registration with one observer (a durable topic subscriber) that is
// specified by function id and args.
func observerRequest(args string, change ...func(*clientwire.SubscriptionSpec)) clientwire.RegisterRequest {
	spec := clientwire.SubscriptionSpec{Ref: "r", FunctionID: protocol.FunctionOnMessage, Args: json.RawMessage(args), ObserverID: "a"}
	for _, f := range change {
		f(&spec)
	}
	return clientwire.RegisterRequest{WorkerID: "w1", Name: "host/w1", Revision: 1, Subscriptions: []clientwire.SubscriptionSpec{spec}}
}

func registerObserver(t *testing.T, nc *nats.Conn, h clientwire.RegisterRequest) wire.Subscription {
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

func registerErrorCode(t *testing.T, nc *nats.Conn, h clientwire.RegisterRequest) protocol.Code {
	t.Helper()
	h.Revision = 1 << 40
	_, err := mesh.Request[clientwire.RegisterReply](meshtest.Context(t), nc, clientwire.SubjectRegister, h)
	return protocol.CodeOf(err)
}

// Workers can neither call nor serve protocol.FunctionOnMessage. Its observers receive messages
// only from publishes.
func TestOnMessage_IsPrivate(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	for _, namespace := range []string{"default", "mine"} {
		_, err := mesh.Request[protocol.Empty](meshtest.Context(t), nc, clientwire.FunctionSubject(namespace, protocol.FunctionOnMessage), map[string]int{})
		if protocol.CodeOf(err) != protocol.CodeForbidden {
			t.Errorf("called in %s: %v", namespace, err)
		}
	}
	h := clientwire.RegisterRequest{WorkerID: "w1", Name: "w1", Functions: []clientwire.DeclaredFunction{{Namespace: "mine", ID: protocol.FunctionOnMessage}}}
	if code := registerErrorCode(t, nc, h); code != protocol.CodeForbidden {
		t.Errorf("served: %s", code)
	}
}

func TestObserver_ActiveWhileTargetIsServed(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	shard := startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	h := observerRequest(`{"topic":"news"}`, func(s *clientwire.SubscriptionSpec) { s.Target = &clientwire.FunctionSpec{ID: "orders::process"} })
	h.Namespace = "mine"
	r := register(t, nc, h)
	if len(r.Warnings) != 1 || !strings.Contains(r.Warnings[0], string(protocol.CodeObserverNotActive)) || !strings.Contains(r.Warnings[0], "orders::process") {
		t.Errorf("warnings: %q", r.Warnings)
	}
	if w, _ := shard.last(); !w.Subscriptions[0].Inactive || !w.Subscriptions[0].Draining {
		t.Errorf("before its function is served: %+v", w)
	}
	h.Revision, h.Functions = 2, []clientwire.DeclaredFunction{{Namespace: "default", ID: "orders::process"}}
	register(t, nc, h)
	if w, _ := shard.last(); !w.Subscriptions[0].Inactive {
		t.Errorf("with the function of another namespace: %+v", w)
	}
	h.Revision, h.Functions = 3, []clientwire.DeclaredFunction{{Namespace: "mine", ID: "orders::process"}}
	if r := register(t, nc, h); len(r.Warnings) > 0 {
		t.Errorf("warnings: %q", r.Warnings)
	}
	w, _ := shard.last()
	if sub := w.Subscriptions[0]; sub.Inactive || sub.Draining || sub.Target == nil || sub.Target.Namespace != "mine" {
		t.Errorf("with its function: %+v", sub)
	}
	all := request[wire.SubscriptionsPage](t, nc, wire.OpSubscription.Subject, wire.SubscriptionsRequest{}).Subscriptions
	if w.Namespace != "mine" || len(all) != 1 || all[0].Namespace != "mine" {
		t.Errorf("namespace: %+v, %+v", w, all)
	}
}
