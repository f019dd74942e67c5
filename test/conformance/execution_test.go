package conformance

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry"
	"github.com/waybill-mq/waybill/test/harness"
)

// shardCounts has the default number of shards of each service.
var shardCounts = map[string]int{"router": 16, "retry": 4, "dlq": 4}

// A purged execution leaves a tombstone, a record that keeps it closed for a while. After the
// tombstones expire, the registry has no record of the executions. The ledgers (the shards' storage
// logs) have no messages, no metadata entries and no queues except the one that sums the counters
// of deleted queues.
func TestPurgedExecutions_LeaveNoState(t *testing.T) {
	t.Parallel()
	executions := harness.Size(16, 128)
	m := Start(t, Options{Tombstone: 3 * time.Second})
	before := m.recordsAfter(t, "first", 1)
	after := m.recordsAfter(t, "run", executions)
	if len(before)+len(after) > 0 {
		t.Errorf("got the registry records %v after 1 execution and %v after %d more, want none", before, after, executions)
	}
	m.restart(t) // makes every ledger check for expired tombstones
	m.stopServices(t)
	nc := m.connect(t)
	defer nc.Close()
	for service, ledgers := range shardCounts {
		for i := range ledgers {
			inspect(t, nc, shardmap.StreamOf(shardmap.Name(service, i), ledgers), shardmap.Name(service, i))
		}
	}
}

// The purge request of one registry can arrive after another registry has reopened the execution. The
// test delays such a request by recording it and sending it again.
func TestReopenedExecution_SurvivesLatePurgeRequest(t *testing.T) {
	t.Parallel()
	m, ctx := Start(t, Options{}), meshtest.Context(t)
	nc := m.connect(t)
	defer nc.Close()
	purge := recordPurge(t, nc, "run")
	if _, err := mesh.Request[protocol.Empty](ctx, nc, wire.OpExecutionReopen.Subject, wire.ExecutionReopenRequest{Execution: "run"}); err != nil {
		t.Fatal(err)
	}
	if _, err := nc.RequestWithContext(ctx, clientwire.PublishQueueSubject("run", "parse"), []byte("kept")); err != nil {
		t.Fatal(err)
	}
	check := func(nc *nats.Conn, when string) {
		t.Helper()
		for service, shards := range shardCounts {
			for i := range shards {
				subject := clientwire.Prefix + service + ".shard." + shardmap.Name(service, i) + "." + wire.VerbClose
				if _, err := mesh.Request[wire.CloseReply](ctx, nc, subject, purge); protocol.CodeOf(err) != protocol.CodeConflict {
					t.Errorf("%s, %s: got %v, want CONFLICT", when, subject, err)
				}
			}
		}
		page, err := mesh.Request[wire.QueuesPage](ctx, nc, wire.OpQueues.Subject, wire.QueuesRequest{Execution: "run"})
		if err != nil || len(page.Queues) != 1 || page.Queues[0].Ready != 1 {
			t.Fatalf("%s: got queues %+v and error %v, want one ready message", when, page.Queues, err)
		}
	}
	check(nc, "before the restart")
	m.restart(t)
	restarted := m.connect(t)
	defer restarted.Close()
	check(restarted, "after the restart")
	recordPurge(t, restarted, "run") // a new purge is not refused
}

// recordPurge purges an execution and returns the request that the registry sent to the shards.
func recordPurge(t *testing.T, nc *nats.Conn, id string) json.RawMessage {
	t.Helper()
	ctx := meshtest.Context(t)
	sub, err := nc.SubscribeSync(wire.SubjectRouterShard + shardmap.Name("router", 0) + "." + wire.VerbClose)
	if err != nil {
		t.Fatal(err)
	}
	defer sub.Unsubscribe()
	closed, err := mesh.Request[wire.Execution](ctx, nc, wire.OpExecutionClose.Subject, wire.ExecutionCloseRequest{Execution: id, Purge: true})
	if err != nil || closed.Remaining != 0 {
		t.Fatalf("purge: got %+v, %v; want no remaining messages", closed, err)
	}
	request, err := sub.NextMsgWithContext(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return request.Data
}

// recordsAfter uses and purges n executions, waits until they are deleted and returns the number of
// registry records by subject.
func (m *Mesh) recordsAfter(t *testing.T, prefix string, n int) map[string]uint64 {
	t.Helper()
	const atOnce = 32
	nc := m.connect(t)
	defer nc.Close()
	c, err := client.Connect(t.Context(), m.server.URL(), client.DrainTimeout(0))
	if err != nil {
		t.Fatal(err)
	}
	group, ctx := errgroup.WithContext(t.Context())
	group.SetLimit(atOnce)
	for i := range n {
		group.Go(func() error { return useAndPurge(ctx, c, nc, fmt.Sprintf("%s-%d", prefix, i)) })
	}
	err = group.Wait()
	if err := errors.Join(err, c.Close(context.WithoutCancel(t.Context()))); err != nil {
		t.Fatal(err)
	}
	awaitDeleted(t, nc)
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	s, err := js.Stream(t.Context(), "KV_"+registry.Bucket)
	if err != nil {
		t.Fatal(err)
	}
	records := func(pattern string) map[string]uint64 {
		info, err := s.Info(t.Context(), jetstream.WithSubjectFilter("$KV."+registry.Bucket+"."+pattern))
		if err != nil {
			t.Fatal(err)
		}
		return info.State.Subjects
	}
	// An execution leaves the list when its delete marker is stored, which precedes the purge.
	meshtest.Eventually(t, "the executions' records are purged", func() bool { return len(records("execution.>")) == 0 })
	return records(">")
}

func (m *Mesh) connect(t *testing.T) *nats.Conn {
	t.Helper()
	nc, err := mesh.Connect(t.Context(), mesh.ConnectOptions{URL: m.server.URL()})
	if err != nil {
		t.Fatal(err)
	}
	return nc
}

// useAndPurge creates an execution with a ready, a delayed and a dead message, a policy and a
// subscription, and then purges it.
func useAndPurge(ctx context.Context, c *client.Client, nc *nats.Conn, id string) error {
	ctx, cancel := context.WithTimeout(ctx, harness.Timeout)
	defer cancel()
	died := make(chan struct{})
	w, err := c.Work(ctx, id, "dies", func(context.Context, *client.Delivery) error {
		defer close(died)
		return client.Reject(fmt.Errorf("it must die"))
	}, client.MaxRetries(7))
	if err != nil {
		return err
	}
	for route, opt := range map[string]client.PublishOption{"stays": client.Delay(0), "waits": client.Delay(time.Hour), "dies": client.Delay(0)} {
		if _, err := c.Publish(ctx, client.Queue(id, route), []byte(route), opt); err != nil {
			return err
		}
	}
	select {
	case <-died:
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := w.Stop(ctx); err != nil {
		return err
	}
	closed, err := mesh.Request[wire.Execution](ctx, nc, wire.OpExecutionClose.Subject, wire.ExecutionCloseRequest{Execution: id, Purge: true})
	if err == nil && closed.Remaining != 0 {
		err = fmt.Errorf("%s: %d messages are left", id, closed.Remaining)
	}
	return err
}

// awaitDeleted waits until the mesh lists no executions and no queues.
func awaitDeleted(t *testing.T, nc *nats.Conn) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for {
		closed, err := mesh.Request[wire.ExecutionsPage](ctx, nc, wire.OpExecutions.Subject, wire.ExecutionsRequest{})
		if err != nil {
			t.Fatal(err)
		}
		queues := 0
		for _, subject := range []string{wire.OpQueues.Subject, wire.OpDelayedQueues.Subject, wire.OpDLQQueues.Subject} {
			page, err := mesh.Request[wire.QueuesPage](ctx, nc, subject, wire.QueuesRequest{})
			if err != nil {
				t.Fatal(err)
			}
			queues += len(page.Queues)
		}
		if len(closed.Executions)+queues == 0 {
			return
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			t.Fatalf("%d closed executions and %d queues remain", len(closed.Executions), queues)
		}
	}
}

// inspect opens a ledger and fails the test if it contains any execution's state.
func inspect(t *testing.T, nc *nats.Conn, stream, name string) {
	t.Helper()
	l, err := ledger.Open[struct{}](t.Context(), ledger.Options{Conn: nc, Stream: stream, Name: name}, &inspector{T: t})
	if err != nil {
		t.Fatal(err)
	}
	if err := l.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// inspector receives the callbacks of an opened ledger and checks its contents without changing
// them.
type inspector struct{ *testing.T }

func (i *inspector) Opened(l *ledger.Ledger) {
	if n, _ := l.Live(); n > 0 {
		i.Errorf("%s has %d messages", l.Name(), n)
	}
	for q := range l.Queues() {
		if q.Name != "" {
			i.Errorf("%s has the queue %s", l.Name(), q.Name)
		}
	}
	for key := range l.AllMetadata() {
		i.Errorf("%s has the metadata entry %s", l.Name(), key)
	}
}

func (i *inspector) Handle([]struct{})                                           {}
func (i *inspector) Committed(*ledger.Commit)                                    {}
func (i *inspector) Loaded(*ledger.Entry, *message.Message, message.Meta, error) {}
func (i *inspector) Incoming(*message.Message, *message.Meta) error              { return nil }
func (i *inspector) Tick(time.Time) time.Time                                    { return time.Time{} }
func (i *inspector) Closed(error, []any)                                         {}
