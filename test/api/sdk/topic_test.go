package sdk_test

import (
	"context"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func done(context.Context, *client.Delivery) error { return nil }

// awaitSubscription waits for a registration with n subscriptions and returns the last
// subscription.
func (s *fakeMesh) awaitSubscription(n int) clientwire.SubscriptionSpec {
	s.t.Helper()
	for {
		h := receive(s.t, s.registrations)
		if len(h.Subscriptions) == n {
			return h.Subscriptions[n-1]
		}
	}
}

func TestTopic_RegistersListenersAndObservers(t *testing.T) {
	s := startFakeMesh(t)
	c := s.connect()
	if _, err := c.Listen(t.Context(), "/topic/news", done, client.Timeout(time.Second), client.InExecution("e1")); err != nil {
		t.Fatal(err)
	}
	if spec := s.awaitSubscription(1); spec.Kind != protocol.KindListen || spec.Topic != "news" || spec.Execution != "e1" || spec.TimeoutMs != 1000 || spec.Route != "" {
		t.Errorf("declared: %+v", spec)
	}
	if _, err := c.Observe(t.Context(), "news", done, client.ConsumerGroup("g"), client.MaxRetries(5)); err != nil {
		t.Fatal(err)
	}
	if spec := s.awaitSubscription(2); spec.Kind != protocol.KindObserve || spec.Group != "g" || spec.ObserverID != "" || spec.MaxRetries != 5 {
		t.Errorf("declared: %+v", spec)
	}
}

// TestObserve_GeneratedIDIsStable checks that the ID that the client generates for an observer (a
// durable topic subscriber) is unique and survives reconnects.
func TestObserve_GeneratedIDIsStable(t *testing.T) {
	s := startFakeMesh(t)
	c := s.connect(client.Name("host/billing"), client.Namespace("shop"))
	w, err := c.Observe(t.Context(), "t", done)
	if err != nil {
		t.Fatal(err)
	}
	uuid := regexp.MustCompile(`^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$`)
	if id := s.awaitSubscription(1).ObserverID; !uuid.MatchString(id) || id != w.ObserverID() {
		t.Errorf("registered id %q, ObserverID() = %q, want the same UUID", id, w.ObserverID())
	}
	s.cut()
	if id := s.awaitSubscription(1).ObserverID; id != w.ObserverID() {
		t.Errorf("id changed to %q after a reconnect", id)
	}
	other, err := c.Observe(t.Context(), "t", done)
	if err != nil || other.ObserverID() == w.ObserverID() {
		t.Errorf("second observer: got id %q (error %v), want a different id", other.ObserverID(), err)
	}
	pinned, err := c.Observe(t.Context(), "t", done, client.ObserverID("mine"))
	if err != nil || s.awaitSubscription(3).ObserverID != "mine" || pinned.ObserverID() != "mine" {
		t.Errorf("observer with an explicit id: %v", err)
	}
}

func TestSubscribe_RejectsInvalidOptions(t *testing.T) {
	s := startFakeMesh(t)
	c := s.connect()
	for what, err := range map[string]error{
		"topic":                second(c.Observe(t.Context(), "a b", done)),
		"no handler":           second(c.Observe(t.Context(), "t", nil)),
		"id":                   second(c.Observe(t.Context(), "t", done, client.ObserverID("a::b"))),
		"group":                second(c.Observe(t.Context(), "t", done, client.ConsumerGroup("*"))),
		"execution":            second(c.Listen(t.Context(), "t", done, client.InExecution("a.b"))),
		"a listener's retries": second(c.Listen(t.Context(), "t", done, client.MaxRetries(2))),
		"a listener's id":      second(c.Listen(t.Context(), "t", done, client.ObserverID("x"))),
		"a route's group":      second(c.Work(t.Context(), "e", "r", done, client.ConsumerGroup("g"))),
		"a topic published":    second(c.Publish(t.Context(), client.Topic("a::b"), nil)),
	} {
		if code := protocol.CodeOf(err); code != protocol.CodeInvalidArgs && code != protocol.CodeInvalidName {
			t.Errorf("%s: %v", what, err)
		}
	}
}

func second[T any](_ T, err error) error { return err }

// TestObserve_IDConflictFailsOrRetries checks registration with an observer ID that is already in
// use. A new subscription fails. A subscription that was accepted earlier keeps retrying until the
// registry accepts it again.
func TestObserve_IDConflictFailsOrRetries(t *testing.T) {
	t.Parallel()
	s := startFakeMesh(t)
	c := s.connect()
	s.setTakenIDs("taken")
	if _, err := c.Observe(t.Context(), "t", done, client.ObserverID("taken")); protocol.CodeOf(err) != protocol.CodeObserverIDConflict {
		t.Fatalf("got %v", err)
	}
	w, err := c.Observe(t.Context(), "t", done, client.ObserverID("mine"))
	if err != nil {
		t.Fatal(err)
	}
	s.setTakenIDs("mine")
	s.cut()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	for readyWithin(w, 100*time.Millisecond) { // The reply to an earlier, successful registration may still be in transit.
		select {
		case <-ticker.C:
		case <-ctx.Done():
			t.Fatal("worker is ready although its id is rejected")
		}
	}
	s.setTakenIDs()
	if err := w.Ready(ctx); err != nil {
		t.Errorf("Ready() after the conflict ended: %v", err)
	}
	if err := w.Dispose(ctx); err != nil {
		t.Error(err)
	}
}

func TestObserve_SucceedsAfterIDConflict(t *testing.T) {
	s := startFakeMesh(t)
	c := s.connect()
	s.setTakenIDs("taken")
	for i := range 50 {
		if _, err := c.Observe(t.Context(), "t", done, client.ObserverID("taken")); protocol.CodeOf(err) != protocol.CodeObserverIDConflict {
			t.Fatalf("got %v", err)
		}
		if _, err := c.Observe(t.Context(), "t", done, client.ObserverID("mine-"+strconv.Itoa(i))); err != nil {
			t.Fatal(err)
		}
	}
}

func readyWithin(w *client.Worker, d time.Duration) bool {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	return w.Ready(ctx) == nil
}
