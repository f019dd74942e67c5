package registry_test

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry"
)

func withGrace(grace time.Duration) registry.Options {
	ms := grace.Milliseconds()
	return registry.Options{Config: registry.ConfigOptions{Change: config.Overrides{ObserverGraceMs: &ms}.Document()}}
}

func namedObserver(worker, name, namespace string) clientwire.RegisterRequest {
	h := topicRequest(worker, "news", "a")
	h.Name, h.Namespace = name, namespace
	return h
}

// tryObserve registers a worker and reports whether its observer (a durable topic subscriber) was
// accepted. If not, it also returns the error message.
func tryObserve(t *testing.T, nc *nats.Conn, h clientwire.RegisterRequest) (bool, string) {
	t.Helper()
	r := register(t, nc, h)
	if len(r.Refused) == 0 {
		return true, ""
	}
	if r.Refused[0].Error.Code != protocol.CodeObserverIDConflict {
		t.Fatalf("%+v", r)
	}
	return false, r.Refused[0].Error.Message
}

func deregister(t *testing.T, nc *nats.Conn, worker string) {
	t.Helper()
	request[protocol.Empty](t, nc, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: worker})
}

// After a worker leaves, its observer id is reserved for a worker with the same name and namespace.
// Other workers get an error with the owner and the expiry time.
func TestObserverID_ReservedForPreviousOwner(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	tryObserve(t, nc, namedObserver("w1", "billing", "shop"))
	deregister(t, nc, "w1")
	for _, other := range []clientwire.RegisterRequest{namedObserver("w2", "billing", ""), namedObserver("w3", "mail", "shop")} {
		ok, reason := tryObserve(t, nc, other)
		if ok || !strings.Contains(reason, "worker billing in namespace shop") || !strings.Contains(reason, "until 20") {
			t.Errorf("%s in namespace %q: accepted = %v, error = %s", other.Name, other.Namespace, ok, reason)
		}
	}
	if ok, reason := tryObserve(t, nc, namedObserver("w4", "billing", "shop")); !ok {
		t.Errorf("previous owner was refused: %s", reason)
	}
	if ok, reason := tryObserve(t, nc, namedObserver("w5", "mail", "shop")); ok || !strings.Contains(reason, "while registered") {
		t.Errorf("after the owner returned: accepted = %v, error = %s", ok, reason)
	}
}

func TestObserverGrace_IsConfigurable(t *testing.T) {
	t.Parallel()
	server := meshtest.Server(t)
	mustStart(t, server, withGrace(time.Second))
	startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	tryObserve(t, nc, namedObserver("w1", "billing", ""))
	left := time.Now()
	deregister(t, nc, "w1")
	if ok, _ := tryObserve(t, nc, namedObserver("w2", "mail", "")); ok && time.Since(left) < time.Second {
		t.Error("another worker got the id within the grace period")
	}
	other := namedObserver("w2", "mail", "")
	meshtest.Eventually(t, "the id is available after the grace period", func() bool {
		other.Revision++
		ok, _ := tryObserve(t, nc, other)
		return ok
	})
	if early := time.Second - time.Since(left); early > 0 {
		t.Errorf("the id was available %v early", early)
	}
}

// The id of an explicitly removed observer is available to other workers immediately.
func TestObserverID_FreeAfterUnsubscribe(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	h := namedObserver("w1", "billing", "")
	tryObserve(t, nc, h)
	h.Revision, h.Subscriptions = 2, nil
	register(t, nc, h)
	if ok, reason := tryObserve(t, nc, namedObserver("w2", "mail", "")); !ok {
		t.Errorf("refused after the observer was removed: %s", reason)
	}
}

// The reservation survives a registry restart, and its grace period restarts because the owner
// could not register in the meantime.
func TestObserverGrace_RestartsWithRegistry(t *testing.T) {
	t.Parallel()
	server := meshtest.Server(t)
	r := mustStart(t, server, withGrace(2*time.Second))
	startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	tryObserve(t, nc, namedObserver("w1", "billing", ""))
	deregister(t, nc, "w1")
	left := time.Now()
	mustStop(t, r)
	sleepUntil(t, left.Add(2*time.Second))
	back := time.Now()
	mustStart(t, server, registry.Options{})
	other := namedObserver("w2", "mail", "")
	meshtest.Eventually(t, "the id is available after another grace period", func() bool {
		other.Revision++
		ok, _ := tryObserve(t, nc, other)
		return ok
	})
	if early := 2*time.Second - time.Since(back); early > 0 {
		t.Errorf("the id was available %v early after the restart", early)
	}
}

// A NATS outage longer than the grace period expires neither reserved ids nor connected observers.
func TestObserverGrace_RestartsAfterNATSOutage(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first, err := natsserver.Start(meshtest.Context(t), natsserver.Options{DataDir: dir, Port: porttest.Port(t)})
	if err != nil {
		t.Fatal(err)
	}
	const grace = 2 * keepaliveTimeout
	o := withGrace(grace)
	o.KeepaliveTimeout = keepaliveTimeout
	mustStart(t, first, o)
	startFakeRouter(t, first)
	nc := meshtest.Connect(t, first)
	tryObserve(t, nc, namedObserver("w1", "billing", ""))
	live := namedObserver("w2", "mail", "")
	live.Subscriptions[0].ObserverID = "live"
	tryObserve(t, nc, live)
	deregister(t, nc, "w1")
	second, back := mustRestart(t, first, dir, grace+time.Second)
	fresh := meshtest.Connect(t, second)
	meshtest.Eventually(t, "the registry has reconnected", func() bool {
		_, err := mesh.Request[wire.StoredConfig](meshtest.Context(t), fresh, wire.OpConfig.Subject, protocol.Empty{})
		return err == nil
	})
	other := namedObserver("w3", "other", "")
	meshtest.Eventually(t, "another worker gets the reserved id", func() bool {
		other.Revision++
		ok, _ := tryObserve(t, fresh, other)
		return ok
	})
	meshtest.Eventually(t, "the workers without keepalives expire", func() bool { return len(workers(t, fresh)) == 0 })
	if early := grace - time.Since(back); early > 0 {
		t.Errorf("the grace period ended %v early after the outage", early)
	}
}

// A worker with observers does not expire within the grace period after the registry starts.
func TestObserverGrace_DelaysExpiryAfterStart(t *testing.T) {
	t.Parallel()
	server := meshtest.Server(t)
	const grace = 2 * keepaliveTimeout
	o := withGrace(grace)
	o.KeepaliveTimeout = keepaliveTimeout
	r := mustStart(t, server, o)
	startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	tryObserve(t, nc, namedObserver("w1", "billing", ""))
	register(t, nc, routeRequest("w2", execution, "r"))
	mustStop(t, r)
	next := watchWorkers(t, nc)
	back := time.Now()
	mustStart(t, server, registry.Options{KeepaliveTimeout: keepaliveTimeout})
	for _, want := range []string{"w2", "w1"} { // w1 has observers
		if w := nextRemoved(t, next); w.ID != want {
			t.Errorf("%s expired, want %s", w.ID, want)
		}
	}
	if listed := workers(t, nc); len(listed) != 0 {
		t.Errorf("%+v are still listed", listed)
	}
	if early := grace - time.Since(back); early > 0 {
		t.Errorf("the worker expired %v early", early)
	}
}

// sleepUntil sleeps until the given time.
func sleepUntil(t *testing.T, until time.Time) {
	t.Helper()
	select {
	case <-time.After(time.Until(until)):
	case <-meshtest.Context(t).Done():
		t.Fatal("test timed out while sleeping")
	}
}

func TestRegister_SyncsOnlyChangedShards(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	shard := startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	h := topicRequest("w1", "news", "a")
	for revision := range uint64(3) {
		h.Revision = revision + 1
		register(t, nc, h)
		if _, n := shard.last(); n != 1 {
			t.Errorf("after registration %d: got %d sync requests, want 1", h.Revision, n)
		}
	}
	h.Revision, h.Subscriptions[0].MaxRetries = 4, 7
	register(t, nc, h)
	if w, n := shard.last(); n != 2 || w.Subscriptions[0].MaxRetries != 7 {
		t.Errorf("after a change: got %d sync requests, want 2", n)
	}
	h.Revision, h.Subscriptions = 5, nil
	register(t, nc, h)
	if w, n := shard.last(); n != 3 || len(w.Subscriptions) != 0 {
		t.Errorf("after unsubscribing: got %d sync requests, want 3", n)
	}
}
