package functions_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// queueKind is one way to name, feed and consume a queue.
type queueKind struct {
	defined, listed string
	to              client.Destination
	consume         func(c *client.Client, h client.Handler) (any, error)
}

func queueKinds(ctx context.Context) map[string]queueKind {
	work := func(route string) func(*client.Client, client.Handler) (any, error) {
		return func(c *client.Client, h client.Handler) (any, error) { return c.Work(ctx, "e", route, h) }
	}
	return map[string]queueKind{
		"route":          {"e/one", "/queue/e/one", client.Queue("e", "one"), work("one")},
		"all executions": {"*/any", "/queue/e/any", client.Queue("e", "any"), work("any")},
		"observer": {"news::@g", "news::@g", client.Topic("news"), func(c *client.Client, h client.Handler) (any, error) {
			return c.Observe(ctx, "news", h, client.ConsumerGroup("g"))
		}},
		"named": {"mail", "/jobs/mail", client.Job("mail", "default", "send"), func(c *client.Client, h client.Handler) (any, error) {
			return c.Handle(ctx, "default", "send", func(ctx context.Context, _ []byte) ([]byte, error) { return nil, h(ctx, client.JobFromContext(ctx)) })
		}},
	}
}

func (k queueKind) define(t *testing.T, c *client.Client, opts ...client.QueueOption) {
	t.Helper()
	for _, want := range []bool{true, false} {
		if changed, err := c.Define(t.Context(), k.defined, opts...); err != nil || changed != want {
			t.Fatalf("define %s: got changed = %v and %v, want %v", k.defined, changed, err, want)
		}
	}
}

func (k queueKind) start(t *testing.T, c *client.Client, h client.Handler) {
	t.Helper()
	if _, err := k.consume(c, h); err != nil {
		t.Fatal(err)
	}
}

// warningLog records whether a log has mentioned the queue's concurrency.
type warningLog struct{ atomic.Bool }

func (l *warningLog) Write(line []byte) (int, error) {
	l.CompareAndSwap(false, bytes.Contains(line, []byte("queue_concurrency")))
	return len(line), nil
}

func TestDefine_LimitsEveryKindOfQueue(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	for name, k := range queueKinds(t.Context()) {
		var log warningLog
		c := harness.Connect(t, m.URL, client.Logger(slog.New(slog.NewTextHandler(&log, nil))))
		k.define(t, c, client.QueueConcurrency(2), client.MaxRetries(1), client.Timeout(7*time.Minute))
		release := make(chan struct{})
		for _, worker := range []*client.Client{c, harness.Connect(t, m.URL)} {
			k.start(t, worker, func(ctx context.Context, d *client.Delivery) error {
				if deadline, _ := ctx.Deadline(); d.MaxRetries != 1 || time.Until(deadline).Round(time.Minute) != 7*time.Minute {
					t.Errorf("%s: got %d attempts and the deadline %v, want 1 and 7 minutes", name, d.MaxRetries, deadline)
				}
				select {
				case <-release:
				case <-ctx.Done():
				}
				return errors.New("failed")
			})
		}
		for range 5 {
			harness.Publish(t, c, k.to, "1")
		}
		harness.Await(t, name+": the warning", log.Load)
		harness.Await(t, name+": 2 running and 3 ready", func() bool { q := m.QueueNamed(k.listed); return q.InFlight == 2 && q.Ready == 3 })
		k.define(t, c, client.Reset("queue_concurrency"))
		harness.Await(t, name+": 5 running", func() bool { return m.QueueNamed(k.listed).InFlight == 5 })
		close(release)
		harness.Await(t, name+": 5 dead letters", func() bool { return m.QueueNamed(k.listed).Dead == 5 })
	}
}

func TestDefine_KeepsSerialQueuesBlockedAfterCrash(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c, kinds := harness.Connect(t, m.URL), queueKinds(t.Context())
	var isRepaired atomic.Bool
	for name, k := range kinds {
		k.define(t, c, client.Serial(true), client.OnDeadLetter(protocol.DeadLetterBlock))
		var isFirstHandled atomic.Bool
		k.start(t, c, func(_ context.Context, d *client.Delivery) error {
			if d.Group == "b" && !isFirstHandled.Load() {
				t.Errorf("%s: a message has overtaken the dead letter", name)
			}
			if !isRepaired.Load() {
				return client.Reject(errors.New("broken"))
			}
			isFirstHandled.Store(true)
			return nil
		})
		harness.Publish(t, c, k.to, "1", client.MessageGroup("a"))
		harness.Publish(t, c, k.to, "2", client.MessageGroup("b"))
		harness.Await(t, name+": the dead letter", func() bool { return m.QueueNamed(k.listed).Dead == 1 })
	}
	m.Kill()
	m.Restart()
	isRepaired.Store(true)
	for name, k := range kinds {
		harness.Await(t, name+": the restored block", func() bool {
			q := m.QueueNamed(k.listed)
			return q.BlockedGroups == 1 && (q.Consumers == 1 || name == "named")
		}) // a function attaches for its first job
		if _, err := m.Redrive(wire.DLQOpRequest{Queue: k.listed}); err != nil {
			t.Fatal(err)
		}
		harness.Await(t, name+": both messages", func() bool { return m.QueueNamed(k.listed).Counters[wire.CountAcknowledged] == 2 })
	}
}

func TestDefine_RefusesWhatWouldBreakTheOrder(t *testing.T) {
	t.Parallel()
	c, k := harness.Connect(t, harness.Start(t).URL), queueKinds(t.Context())["route"]
	k.define(t, c, client.GroupField("user"), client.Delay(time.Millisecond))
	groups := make(chan string, 1)
	handle := func(_ context.Context, d *client.Delivery) error { groups <- d.Group; return nil }
	if _, err := c.Work(t.Context(), "e", "one", handle, client.FIFO()); protocol.CodeOf(err) != protocol.CodeConflict {
		t.Errorf("worker with the publishers' groups: got %v, want CONFLICT", err)
	}
	if _, err := c.Publish(t.Context(), k.to, []byte(`{"user":"bob"}`), client.UniqueKey("k")); protocol.CodeOf(err) != protocol.CodeUnsupported {
		t.Errorf("unique key: got %v, want UNSUPPORTED", err)
	}
	harness.Publish(t, c, k.to, `{"user":"ann"}`)
	harness.Work(t, c, "e", "one", handle, client.GroupField("user"))
	if got := harness.Receive(t, "the message", groups); got != "ann" {
		t.Errorf("got group %q, want ann", got)
	}
	if _, err := c.Define(t.Context(), k.defined, client.Concurrent()); protocol.CodeOf(err) != protocol.CodeConflict {
		t.Errorf("turning off a worker's FIFO order: got %v, want CONFLICT", err)
	}
}
