package conformance

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

// shardCounts has the number of shards of each service.
var shardCounts = map[string]int{"router": harness.RouterShards, "retry": 4, "dlq": 4}

// A cancelled execution leaves only its summary. The registry has no record of it, and the ledgers have no messages
// and no queues except the one that sums the counters of deleted queues.
func TestCancelledExecutions_LeaveOnlySummaries(t *testing.T) {
	t.Parallel()
	m := Start(t, Options{})
	if records := m.recordsAfter(t, harness.Size(16, 128)); len(records) > 0 {
		t.Errorf("got the registry records %v, want none", records)
	}
	m.stopServices(t)
	nc := m.connect(t)
	defer nc.Close()
	for service, ledgers := range shardCounts {
		for i := range ledgers {
			inspect(t, nc, shardmap.StreamOf(shardmap.Name(service, i), ledgers), shardmap.Name(service, i))
		}
	}
}

// recordsAfter uses and cancels n executions, waits until they are deleted and returns the number of
// registry records by subject.
func (m *Mesh) recordsAfter(t *testing.T, n int) map[string]uint64 {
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
		group.Go(func() error { return useAndCancel(ctx, c, nc, fmt.Sprintf("run-%d", i)) })
	}
	err = group.Wait()
	if err := errors.Join(err, c.Close(context.WithoutCancel(t.Context()))); err != nil {
		t.Fatal(err)
	}
	awaitDeleted(t, nc, n)
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	s, err := js.Stream(t.Context(), "KV_"+layout.RegistryBucket)
	if err != nil {
		t.Fatal(err)
	}
	harness.Await(t, "the change event for the worker's departure", func() bool {
		info, err := s.Info(t.Context(), jetstream.WithSubjectFilter("$KV."+layout.RegistryBucket+".announced.>"))
		return err == nil && len(info.State.Subjects) == 0
	})
	info, err := s.Info(t.Context(), jetstream.WithSubjectFilter(">"))
	if err != nil {
		t.Fatal(err)
	}
	return info.State.Subjects
}

func (m *Mesh) connect(t *testing.T) *nats.Conn {
	t.Helper()
	nc, err := mesh.Connect(t.Context(), mesh.ConnectOptions{URL: m.server.URL()})
	if err != nil {
		t.Fatal(err)
	}
	return nc
}

// useAndCancel creates an execution with a ready, a delayed and a dead message, a policy and a
// subscription, and then cancels it.
func useAndCancel(ctx context.Context, c *client.Client, nc *nats.Conn, id string) error {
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
	_, err = admin.CancelExecution(ctx, nc, id, clientwire.ExecutionCancelRequest{})
	return err
}

// awaitDeleted waits until the mesh lists n cancelled executions whose deletion is complete.
func awaitDeleted(t *testing.T, nc *nats.Conn, n int) {
	t.Helper()
	meshtest.Eventually(t, "the executions to be deleted", func() bool {
		page, err := admin.AllExecutions(meshtest.Context(t), nc, wire.ExecutionsRequest{State: protocol.ExecutionCancelled, Newest: true, Limit: 7})
		if err != nil || len(page.Executions) != n {
			t.Fatalf("got %d executions and %v, want %d", len(page.Executions), err, n)
		}
		return !slices.ContainsFunc(page.Executions, func(e protocol.ExecutionStatus) bool { return e.DeletionPending })
	})
}

// inspect opens a ledger and fails the test if it contains more than summaries.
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
		if !strings.HasPrefix(key, wire.ExecutionKeyPrefix) {
			i.Errorf("%s has the metadata entry %s", l.Name(), key)
		}
	}
}

func (i *inspector) Handle([]struct{})                                           {}
func (i *inspector) Committed(*ledger.Commit)                                    {}
func (i *inspector) Loaded(*ledger.Entry, *message.Message, message.Meta, error) {}
func (i *inspector) Incoming(*message.Message, *message.Meta) error              { return nil }
func (i *inspector) Tick(time.Time) time.Time                                    { return time.Time{} }
func (i *inspector) Closed(error, []any)                                         {}
