package shard

import (
	"context"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/staging"
)

const runID = "run1"

var orders = scope.ScopedName(runID, "orders")

// Components declare their dependencies and callbacks as exported fields. A missing one would panic
// only on first use, which may be on a rare failure path.
func TestWire_LeavesNoDependencyNil(t *testing.T) {
	t.Parallel()
	var missing []string
	newFixture(t, new(tracing.Tracer)).run(func(sh *shard) {
		v := reflect.ValueOf(sh).Elem()
		for i := range v.NumField() {
			missing = append(missing, nilFields(v.Type().Field(i).Name, v.Field(i))...)
		}
	})
	if len(missing) > 0 {
		t.Errorf("nil dependencies: got %v, want none", missing)
	}
}

// nilFields returns the paths of the nil functions, pointers, channels and interfaces in v and,
// recursively, its exported fields. It does not follow pointers.
func nilFields(path string, v reflect.Value) (paths []string) {
	switch kind := v.Kind(); {
	case kind == reflect.Struct:
		for i := range v.NumField() {
			if field := v.Type().Field(i); field.IsExported() {
				paths = append(paths, nilFields(path+"."+field.Name, v.Field(i))...)
			}
		}
	case kind == reflect.Interface && !v.IsNil():
		return nilFields(path, v.Elem()) // it may hold a nil pointer
	case kind == reflect.Func, kind == reflect.Pointer, kind == reflect.Chan, kind == reflect.Interface:
		if v.IsNil() {
			return []string{path}
		}
	}
	return paths
}

func wantDelivery(t *testing.T, m *nats.Msg, id protocol.MessageID, body string) {
	t.Helper()
	shardtest.Equal(t, "delivered id", m.Header.Get(protocol.HeaderMessageID), id.String())
	shardtest.Equal(t, "delivered body", string(m.Data), body)
	shardtest.Equal(t, "attempt", m.Header.Get(protocol.HeaderAttempt), "1")
}

func TestShard_DeliversPublishAndSettlesAcknowledgment(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	id, receipt := f.publish(orders, "order")
	if !strings.Contains(receipt, id.String()) {
		t.Fatalf("receipt: got %s, want one with the id %s", receipt, id)
	}
	f.wantCounts("after the receipt", orders, counts{ready: 1, published: 1})

	delivery := f.receive(f.subscribe(orders))
	wantDelivery(t, delivery, id, "order")
	f.wantCounts("after the delivery", orders, counts{inFlight: 1, published: 1})

	f.acknowledge(delivery)
	f.reopen()
	f.wantCounts("after the acknowledgment", orders, counts{published: 1, acknowledged: 1})
}

func TestShard_RecoversStoredEntryAfterReopen(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	id, _ := f.publish(orders, "order")
	f.reopen()
	f.wantCounts("after reopening", orders, counts{ready: 1, published: 1})

	deliveries := f.subscribe(orders)
	// The worker sends no in-flight report, so the entry is held back until recovery times out.
	f.RegistryLoaded()
	f.run(func(sh *shard) { sh.Tick(time.Now().Add(clientwire.KeepaliveTimeout)) })
	wantDelivery(t, f.receive(deliveries), id, "order")
}

func TestHandle_RefusesWorkAfterClose(t *testing.T) {
	t.Parallel()
	f, ctx := newFixture(t, nil), meshtest.Context(t)
	f.stop()
	shardtest.Equal(t, "close reason", f.Err(), nil)

	submitErr := f.Submit(&publish.Request{Route: &publish.Route{Queue: orders}, Size: 1})
	_, listErr := f.ListQueues(ctx, wire.QueuesRequest{})
	_, closeErr := f.Executions().Handle(ctx, wire.ExecutionRequest{Execution: runID, Close: new(clientwire.Ending)})
	for name, err := range map[string]error{"Submit": submitErr, "ListQueues": listErr, "Close": closeErr} {
		if !errors.Is(err, publish.ErrShardMoving) {
			t.Errorf("%s: got %v, want %v", name, err, publish.ErrShardMoving)
		}
	}
	shardtest.Equal(t, "Post accepted a task", f.shard.Post(func() {}), false)
}

func TestSubmit_RefusesFloodedQueueFirst(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	f, body := newFixture(t, nil), make([]byte, size)
	flooded, other := &publish.Route{Queue: orders}, &publish.Route{Queue: "/queue/other/r"}
	request := func(to *publish.Route) *publish.Request {
		return &publish.Request{Route: to, Size: size, Message: message.Message{Body: body}}
	}
	countAccepted := func(to *publish.Route) (n int) {
		for f.Submit(request(to)) == nil {
			n++
		}
		return n
	}
	f.run(func(sh *shard) { // no commit completes while this runs
		for range 2 {
			sh.admission.Reserve(size)
			sh.stager.Submit(&staging.Publication{Request: *request(flooded)})
		}
		shardtest.Equal(t, "MiB accepted for the flooded queue", 2+countAccepted(flooded), 63)
		shardtest.Equal(t, "MiB accepted for another queue", countAccepted(other), 8)
		shardtest.Equal(t, "a rejection for the flooded queue is recorded", f.reserve(flooded, 0), false)
		sh.drain()
	})
}

func TestDefine_RemovalKeepsPauseOfDefaultQueue(t *testing.T) {
	f := newFixture(t, nil)
	ctx, name := meshtest.Context(t), scope.JobsQueue(protocol.DefaultQueue)
	_, err := f.Controls().Pauses.Pause(ctx, wire.QueuePauseRequest{Queue: name})
	f.must(err)
	_, err = f.Define(ctx, wire.ShardDefineRequest{Queue: protocol.DefaultQueue, Revision: 1})
	f.must(err)
	f.run(func(sh *shard) { shardtest.Equal(t, "paused queues", sh.controls.Pauses.Count(), 1) })
}

// The removal of a named queue would miss the jobs that are moving from a broker to the ledger.
func TestDefine_RemovalWaitsForTransfer(t *testing.T) {
	t.Parallel()
	f, name := newFixture(t, nil), scope.JobsQueue("jobs")
	removal := wire.ShardDefineRequest{Queue: "jobs", Purge: true, Check: true}
	f.run(func(sh *shard) { sh.backlog.BeginTransfer(sh.queues.GetOrCreate(name), nil) })
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := f.Define(ctx, removal); err == nil {
		t.Error("during the transfer: got a reply, want a timeout")
	}
	f.run(func(sh *shard) { sh.queues.EndTransfer(sh.queues.Lookup(name)) })
	_, err := f.Define(meshtest.Context(t), removal)
	f.must(err)
}

func TestRemote_IsUnusedWithoutBrokers(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	f.run(func(sh *shard) {
		shardtest.Equal(t, "remote component", sh.queues.Remote, queue.NoRemote)
		saved := sh.remote
		sh.remote = remote.Component{} // its parts now panic when they use the shard
		t.Cleanup(func() { f.run(func(sh *shard) { sh.remote = saved }) })
	})
	deliveries := f.subscribe(orders)
	id, _ := f.publish(orders, "m")
	m := f.receive(deliveries)
	wantDelivery(t, m, id, "m")
	f.acknowledge(m)
}
