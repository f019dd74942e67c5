//go:build integration

package single_test

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

var (
	similarIDs = []string{"a", "aa", "A", "a-b", "a_b", "ab", "-", "_", "queue", "topic", "E", strings.Repeat("x", 64), strings.Repeat("x", 63)}
	invalidIDs = []string{"", "*", ">", "a.b", "a.*", "a b", "a\tb", "a/b", "a:b", "ä", "$SYS", "a>", strings.Repeat("x", 65)}
)

// No message may cross between executions with similar ids and equal routes, whether it is new,
// retried, dead-lettered or redriven.
func TestExecutions_SimilarIDsAreIsolated(t *testing.T) {
	t.Parallel()
	const messages = 20
	m := harness.Start(t)
	c := m.Connect()
	n := &executionCounter{m: m, count: make(map[string]int)}
	for _, execution := range similarIDs {
		work(t, c, execution, "r", n.handle(t, execution), client.Concurrency(messages), client.Backoff(time.Millisecond))
	}
	for i := range messages {
		for _, execution := range similarIDs {
			kind := []string{"fails once ", "rejected ", "fine "}[i%3]
			publish(t, c, execution, "r", []byte(kind+execution), client.Header("owner", execution))
		}
	}
	dead := (messages + 1) / 3
	for _, execution := range similarIDs {
		if q := m.AwaitIdle(execution, harness.Timeout)[scope.ScopedName(execution, "r")]; q.Dead != int64(dead) {
			t.Errorf("%s has %d dead, want %d", execution, q.Dead, dead)
		}
	}
	before := n.counts()
	for i, execution := range similarIDs {
		redriven, err := m.Redrive(wire.DLQOpRequest{Queue: scope.ScopedName(execution, "r")})
		if err != nil || redriven != int64(dead) {
			t.Errorf("%s: %d redriven, %v", execution, redriven, err)
		}
		m.AwaitIdle(execution, harness.Timeout)
		before[execution] += dead
		if after := n.counts(); !maps.Equal(before, after) {
			t.Fatalf("redrive of %s (%d): handled %v, want %v", execution, i, after, before)
		}
	}
}

// executionCounter counts the deliveries per execution.
type executionCounter struct {
	m     *harness.Mesh
	mu    sync.Mutex
	count map[string]int
}

func (n *executionCounter) counts() map[string]int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return maps.Clone(n.count)
}

func (n *executionCounter) handle(t *testing.T, execution string) client.Handler {
	return func(_ context.Context, d *client.Delivery) error {
		n.mu.Lock()
		n.count[execution]++
		n.mu.Unlock()
		kind, owner, _ := strings.CutLast(string(d.Data), " ")
		if owner != execution || d.Header("owner") != execution || d.Execution != execution {
			t.Errorf("%s received %q, which belongs to %s", execution, d.Data, d.Header("owner"))
		}
		switch {
		case kind == "fails once" && d.Attempt == 1:
			return errOnPurpose
		case kind == "rejected" && d.Generation == 0:
			return client.Reject(errOnPurpose)
		default:
			return nil
		}
	}
}

// Each execution has its own client and must handle exactly its own messages.
func TestExecutions_ManyRunConcurrently(t *testing.T) {
	t.Parallel()
	const executions, routes, messages = 50, 20, 3
	m := harness.Start(t)
	handled := make(chan struct{}, executions*routes*messages)
	var starting errgroup.Group
	starting.SetLimit(8) // under the race detector, 50 queued registrations can exceed the SDK's request timeout
	for e := range executions {
		c := m.Connect()
		starting.Go(func() error { return workRoutes(t, c, fmt.Sprintf("run-%d", e), routes, handled) })
	}
	if err := starting.Wait(); err != nil {
		t.Fatal(err)
	}
	var all []client.Message
	for i := range executions * routes * messages {
		execution, route := fmt.Sprintf("run-%d", i%executions), fmt.Sprintf("step.%d", i/executions%routes)
		all = append(all, client.Message{To: client.Queue(execution, route), Data: []byte(execution + "/" + route)})
	}
	if _, err := m.Connect().PublishMany(t.Context(), all); err != nil {
		t.Fatal(err)
	}
	for range all {
		harness.Receive(t, "a delivery", handled)
	}
	m.AwaitIdle("", harness.Timeout)
	if n := len(handled); n != 0 {
		t.Errorf("got %d extra deliveries", n)
	}
}

// workRoutes starts a worker on every route of an execution.
func workRoutes(t *testing.T, c *client.Client, execution string, routes int, handled chan<- struct{}) error {
	t.Helper()
	for r := range routes {
		route := fmt.Sprintf("step.%d", r)
		_, err := c.Work(t.Context(), execution, route, func(_ context.Context, d *client.Delivery) error {
			if string(d.Data) != execution+"/"+route {
				t.Errorf("%s of %s received %q", route, execution, d.Data)
			}
			handled <- struct{}{}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// The SDK, the CLI and the services must each return INVALID_NAME, store nothing and leave other
// executions unaffected.
func TestExecutions_InvalidIDsAreRejected(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	h := newManualHandler()
	work(t, c, "a", "r", h.run)
	harness.Await(t, "the router to list the queue", func() bool { return m.Queue("a", "r").Consumers == 1 })
	before := m.Queues("")
	for _, execution := range invalidIDs {
		_, err := c.Publish(t.Context(), client.Queue(execution, "r"), nil)
		wantCode(t, "publish to "+execution, err, protocol.CodeInvalidName)
		_, err = c.Work(t.Context(), execution, "r", h.run)
		wantCode(t, "work on "+execution, err, protocol.CodeInvalidName)
		for _, command := range [][]string{{"pub", "queue", "--", execution, "r", "x"}, {"work", "--", execution, "r"}} {
			if result := m.Run(command...); result.Code != 2 || !strings.Contains(result.Stderr, string(protocol.CodeInvalidName)) {
				t.Errorf("%q: %+v", command, result)
			}
		}
	}
	for _, queue := range []string{"/queue/*/r", "/queue/>/r", "/queue/a/*", "/queue/", "*", ">", "a"} {
		if n, err := m.Redrive(wire.DLQOpRequest{Queue: queue}); n != 0 {
			t.Errorf("redrive of %s: %d, %v", queue, n, err)
		}
	}
	checkRawRequestsRejected(t, m)
	if after := m.Queues(""); len(after) != len(before) {
		t.Errorf("queues %v, before %v", after, before)
	}
	h.wantNone(t)
	id := publish(t, c, "a", "r", []byte("x"))
	wantDelivery(t, h.next(t), id, 1, 0)
	h.results <- nil
}

// checkRawRequestsRejected bypasses the SDK's validation to publish to invalid subjects and
// register invalid executions.
func checkRawRequestsRejected(t *testing.T, m *harness.Mesh) {
	t.Helper()
	nc, err := nats.Connect(m.URL, nats.Timeout(harness.Timeout), nats.SkipSubjectValidation())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	for _, name := range []string{"*.r", ">", "a.*", "a.>", "*.*", "a", "a.r.dlq", "a.b/c", strings.Repeat("x", 65) + ".r"} {
		wantRefusal(t, nc, clientwire.SubjectPublishQueue+name, nil)
	}
	for _, execution := range invalidIDs {
		wantRefusal(t, nc, clientwire.SubjectRegister, clientwire.RegisterRequest{
			WorkerID: "0123456789012345678901", Revision: 1,
			Subscriptions: []clientwire.SubscriptionSpec{{Ref: "1", Execution: execution, Route: "r"}},
		})
	}
}

func wantRefusal(t *testing.T, nc *nats.Conn, subject string, body any) {
	t.Helper()
	data, err := json.Marshal(body)
	if err != nil {
		t.Fatal(err)
	}
	result, err := nc.Request(subject, data, harness.Timeout)
	if err != nil {
		t.Errorf("%s %s: %v", subject, data, err)
		return
	}
	if e := protocol.ParseErrorBody(result.Data); e == nil || e.Code != protocol.CodeInvalidName {
		t.Errorf("%s %s: got %s, want INVALID_NAME", subject, data, result.Data)
	}
}
