package scope_test

import (
	"context"
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// recorder is a fake Queue that records its calls.
type recorder struct {
	published  []string
	data       []string
	subscribed []string
	who        []scope.Subscriber
	handlers   []func() error
	err        error
}

func (r *recorder) PublishTo(_ context.Context, name string, data []byte, _ ...string) (int, error) {
	r.published, r.data = append(r.published, name), append(r.data, string(data))
	return len(r.published), r.err
}

func (r *recorder) SubscribeTo(_ context.Context, name string, identity scope.Subscriber, h func() error, _ ...string) (int, error) {
	r.subscribed, r.who, r.handlers = append(r.subscribed, name), append(r.who, identity), append(r.handlers, h)
	return len(r.subscribed), r.err
}

const execution = "019ce6d0-7b1c-7000-8000-0123456789ab"

func mustScope(t *testing.T, q *recorder, execution string) *scope.ScopedQueue[string, int, func() error, string, int] {
	t.Helper()
	scoped, err := scope.Scoped(q, execution)
	if err != nil {
		t.Fatal(err)
	}
	return scoped
}

func TestScoped_RewritesOnPublish(t *testing.T) {
	var q recorder
	scoped := mustScope(t, &q, execution)
	for _, name := range []string{"scraping.tasks", "/queue/scraping.tasks", "/queue/" + execution + "/scraping.tasks", "/topic/config.reloaded"} {
		if _, err := scoped.Publish(t.Context(), name, []byte(name)); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
	}
	own := "/queue/" + execution + "/scraping.tasks"
	if diff := cmp.Diff([]string{own, own, own, "/topic/config.reloaded"}, q.published); diff != "" {
		t.Error(diff)
	}
	if q.data[0] != "scraping.tasks" {
		t.Errorf("got payload %q, want it unchanged", q.data[0])
	}
}

func TestScoped_RewritesOnSubscribe(t *testing.T) {
	var q recorder
	scoped := mustScope(t, &q, execution)
	refusal := errors.New("handled")
	handle := func() error { return refusal }
	for _, name := range []string{"scraping.tasks", "/topic/config.reloaded"} {
		if _, err := scoped.Subscribe(t.Context(), name, "web-scraper", handle); err != nil {
			t.Fatal(err)
		}
	}
	if diff := cmp.Diff([]string{"/queue/" + execution + "/scraping.tasks", "/topic/config.reloaded"}, q.subscribed); diff != "" {
		t.Error(diff)
	}
	identity := scope.Subscriber{Name: "web-scraper:019ce6d0", Execution: execution}
	if diff := cmp.Diff([]scope.Subscriber{identity, identity}, q.who); diff != "" {
		t.Error(diff)
	}
	if err := q.handlers[0](); !errors.Is(err, refusal) {
		t.Errorf("handler returned %v, want its original error", err)
	}
}

func TestScoped_IsolatesExecutions(t *testing.T) {
	var q recorder
	for _, execution := range []string{"E", "E1", "E-1"} {
		if _, err := mustScope(t, &q, execution).Publish(t.Context(), "r", nil); err != nil {
			t.Fatal(err)
		}
	}
	if diff := cmp.Diff([]string{"/queue/E/r", "/queue/E1/r", "/queue/E-1/r"}, q.published); diff != "" {
		t.Error(diff)
	}
}

func TestScoped_ValidatesBeforeForwarding(t *testing.T) {
	for _, execution := range []string{"", "*", ">", "a.b", "a/b"} {
		if _, err := scope.Scoped(&recorder{}, execution); protocol.CodeOf(err) != protocol.CodeInvalidName {
			t.Errorf("execution %q: %v", execution, err)
		}
	}
	var q recorder
	scoped := mustScope(t, &q, "E1")
	for _, name := range []string{"", "/queue/E2/r", "a b", "r.dlq", "/topic/", "/topic/a b", "*"} {
		if _, err := scoped.Publish(t.Context(), name, nil); protocol.CodeOf(err) != protocol.CodeInvalidName {
			t.Errorf("publish to %q: %v", name, err)
		}
		if _, err := scoped.Subscribe(t.Context(), name, "s", nil); protocol.CodeOf(err) != protocol.CodeInvalidName {
			t.Errorf("subscribe to %q: %v", name, err)
		}
	}
	if _, err := scoped.Subscribe(t.Context(), "r", "a b", nil); protocol.CodeOf(err) != protocol.CodeInvalidName {
		t.Errorf("subscription a b: %v", err)
	}
	if len(q.published)+len(q.subscribed) != 0 {
		t.Errorf("invalid names reached the queue: published %q, subscribed %q", q.published, q.subscribed)
	}
}

func TestScoped_ReturnsQueueError(t *testing.T) {
	q := recorder{err: errors.New("broker unavailable")}
	scoped := mustScope(t, &q, "E1")
	if _, err := scoped.Publish(t.Context(), "r", nil); !errors.Is(err, q.err) {
		t.Errorf("publish: %v", err)
	}
	if _, err := scoped.Subscribe(t.Context(), "r", "s", nil); !errors.Is(err, q.err) {
		t.Errorf("subscribe: %v", err)
	}
}
