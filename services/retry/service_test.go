package retry_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"go.uber.org/goleak"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardhost/shardhosttest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/services/retry"
)

func TestMain(m *testing.M) {
	testseed.ConfigureRapid()
	goleak.VerifyTestMain(m)
}

func newService(t *testing.T, m *shardhosttest.Mesh, instance string) *retry.Service {
	t.Helper()
	s, err := retry.New(retry.Options{
		Mesh: mesh.ConnectOptions{URL: m.URL}, Instance: instance, Version: "1.2.3", Logger: shardhosttest.Logger(),
	})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func start(t *testing.T, m *shardhosttest.Mesh, instance string) *retry.Service {
	t.Helper()
	s := newService(t, m, instance)
	if err := s.Start(meshtest.Context(t)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { stop(t, s) })
	return s
}

func stop(t *testing.T, s *retry.Service) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), meshtest.Timeout)
	defer cancel()
	if err := s.Stop(ctx); err != nil {
		t.Error(err)
	}
}

func request[R any](t *testing.T, m *shardhosttest.Mesh, subject string, q any) R {
	t.Helper()
	r, err := mesh.Request[R](meshtest.Context(t), m.Conn, subject, q)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// newDelayedMessage returns a message for shard dest that is due after the given delay.
func newDelayedMessage(dest, queue string, after time.Duration) shardhosttest.TestMessage {
	now := time.Now()
	return shardhosttest.TestMessage{
		Dest:    dest,
		Message: shardhosttest.Message([]byte("body of "+queue), map[string][]string{"x-own": {"value"}}),
		Meta: message.Meta{
			Queue: queue, Attempt: 2, WorkerLost: 3, Incomplete: 4, Due: now.Add(after).UnixNano(),
			FirstFailure: now.UnixNano(), LastFailure: now.UnixNano(), Error: "because", Source: "sub",
		},
	}
}

func queueOf(i int) string { return fmt.Sprintf("/queue/e%d/route.a", i) }

func TestDecide_RepliesInRequestOrder(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	start(t, m, "one")
	at := time.Now().UnixNano()
	q := wire.DecideRequest{
		Items: []wire.DecideItem{
			{Outcome: protocol.Failed, At: at, Attempt: 1, MaxRetries: 2, BackoffMs: 100},
			{Outcome: protocol.Failed, At: at, Attempt: 2, MaxRetries: 2, BackoffMs: 100},
			{Outcome: protocol.Cancelled, At: at, Attempt: 2},
		},
	}
	got := request[wire.DecideReply](t, m, wire.OpDecide.Subject, q)
	want := []wire.Decision{
		{Action: wire.ActionRetryAt, Attempt: 2, Due: at + int64(100*time.Millisecond)},
		{Action: wire.ActionDeadLetter, Attempt: 2, Reason: protocol.ReasonFailed},
		{Action: wire.ActionReturn, Attempt: 2},
	}
	if !slices.Equal(got.Items, want) {
		t.Errorf("got %+v, want %+v", got.Items, want)
	}
	if again := request[wire.DecideReply](t, m, wire.OpDecide.Subject, q); !slices.Equal(again.Items, want) {
		t.Errorf("repeated request: got %+v, want %+v", again.Items, want)
	}
}

func TestDelayedMessage_ReturnsUnchangedWhenDue(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	m.StartRouter(2)
	start(t, m, "one")
	p := newDelayedMessage("retry-00", queueOf(1), 300*time.Millisecond)
	p.Message.Body = []byte{0, 1, 2, 0xff}
	m.HandOver(p)

	got := m.Await(1)[0]
	if early := time.Unix(0, p.Meta.Due).Sub(got.At); early > 0 {
		t.Errorf("message arrived %v early", early)
	}
	if got.Message.ID != p.Message.ID || !bytes.Equal(got.Message.Body, p.Message.Body) ||
		!maps.EqualFunc(got.Message.Headers, p.Message.Headers, slices.Equal) || got.Message.PublishedAt != p.Message.PublishedAt {
		t.Errorf("got message %+v, want %+v", got.Message, p.Message)
	}
	meta := got.Meta
	if meta.Due != 0 || meta.Attempt != 2 || meta.WorkerLost != 3 || meta.Incomplete != 4 ||
		meta.Queue != p.Meta.Queue || meta.FirstFailure != p.Meta.FirstFailure {
		t.Errorf("got meta %+v, want %+v with no due time", meta, p.Meta)
	}
}

func TestDelayedMessages_NeverEarlyOrLost(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	m.StartRouter(4)
	start(t, m, "one")
	const n = 600
	due := map[protocol.MessageID]int64{}
	var messages []shardhosttest.TestMessage
	for i := range n {
		p := newDelayedMessage(shardmap.Name("retry", i%4), queueOf(i%7), time.Duration(i*7919%1000)*time.Millisecond)
		due[p.Message.ID] = p.Meta.Due
		messages = append(messages, p)
	}
	m.HandOver(messages...)
	for _, a := range m.Await(n) {
		want, known := due[a.Message.ID]
		if !known {
			t.Fatalf("%s arrived twice or was never sent", a.Message.ID)
		}
		delete(due, a.Message.ID)
		if early := time.Duration(want - a.At.UnixNano()); early > 0 {
			t.Errorf("%s arrived %v early", a.Message.ID, early)
		}
	}
	meshtest.Eventually(t, "no delayed messages remain", func() bool {
		stats := request[wire.Stats](t, m, wire.OpStats.Subject, protocol.Empty{})
		return stats.Gauges["messages_delayed"] == 0 && stats.Gauges["messages_in_handover"] == 0
	})
	if got := len(m.Arrivals()); got != n {
		t.Errorf("%d messages arrived, want %d", got, n)
	}
}

func TestDelayedMessages_SurviveRestart(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	m.StartRouter(2)
	s := start(t, m, "one")
	soon, late := newDelayedMessage("retry-00", queueOf(1), 50*time.Millisecond), newDelayedMessage("retry-01", queueOf(2), time.Hour)
	later := newDelayedMessage("retry-02", queueOf(3), 700*time.Millisecond)
	m.HandOver(later, late)
	stop(t, s)
	start(t, m, "one")
	m.HandOver(soon)
	due := map[protocol.MessageID]int64{soon.Message.ID: soon.Meta.Due, later.Message.ID: later.Meta.Due}
	for _, got := range m.Await(2) {
		at, awaited := due[got.Message.ID]
		if !awaited {
			t.Errorf("%s arrived twice or before its due time", got.Message.ID)
		}
		delete(due, got.Message.ID)
		if early := time.Unix(0, at).Sub(got.At); early > 0 {
			t.Errorf("%s arrived %v early", got.Message.ID, early)
		}
	}
	meshtest.Eventually(t, "only the message due in an hour remains", func() bool {
		page := request[wire.QueuesPage](t, m, wire.OpDelayedQueues.Subject, wire.QueuesRequest{})
		return len(page.Queues) == 1 && page.Queues[0].Queue == queueOf(2) && page.Queues[0].Delayed == 1
	})
}

func TestFailover_AfterGracefulStop(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	m.StartRouter(2)
	first := start(t, m, "one")
	var messages []shardhosttest.TestMessage
	for i := range 40 {
		messages = append(messages, newDelayedMessage(shardmap.Name("retry", i%4), queueOf(i), 500*time.Millisecond))
	}
	m.HandOver(messages...)
	start(t, m, "two")
	stop(t, first)
	m.Await(len(messages))
	meshtest.Eventually(t, "the second instance owns and has drained all shards", func() bool {
		stats := request[wire.Stats](t, m, wire.OpStats.Subject, protocol.Empty{})
		return stats.Gauges["shards"] == 4 && stats.Gauges["messages_delayed"] == 0 && stats.Gauges["messages_in_handover"] == 0
	})
	if got := len(m.Arrivals()); got != len(messages) {
		t.Errorf("%d messages arrived, want %d", got, len(messages))
	}
}

// A second instance with the same name takes the shards from the first, which simulates a crash.
func TestFailover_AfterCrash(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	m.StartRouter(2)
	start(t, m, "one")
	var messages []shardhosttest.TestMessage
	for i := range 200 {
		messages = append(messages, newDelayedMessage(shardmap.Name("retry", i%4), queueOf(i), time.Duration(i*3)*time.Millisecond))
	}
	m.HandOver(messages...)
	start(t, m, "one")
	seen := map[protocol.MessageID]bool{}
	for _, a := range m.Await(len(messages)) {
		if seen[a.Message.ID] {
			t.Errorf("%s arrived twice", a.Message.ID)
		}
		seen[a.Message.ID] = true
	}
}

func TestService_ReportsQueuesAndStats(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	s := start(t, m, "one")
	ready := request[wire.Ready](t, m, wire.OpReady.Subject, protocol.Empty{})
	if ready.Ready || len(ready.NotReady) != 1 {
		t.Errorf("before a router has started: got %+v, want one reason", ready)
	}
	m.StartRouter(2)
	meshtest.Eventually(t, "ready", func() bool {
		return request[wire.Ready](t, m, wire.OpReady.Subject, protocol.Empty{}).Ready
	})

	loads, err := m.Conn.SubscribeSync(wire.SubjectLoad)
	if err != nil {
		t.Fatal(err)
	}
	m.HandOver(newDelayedMessage("retry-00", queueOf(1), time.Hour), newDelayedMessage("retry-01", queueOf(1), time.Hour), newDelayedMessage("retry-01", queueOf(2), time.Hour))
	meshtest.Eventually(t, "a load of three messages", func() bool {
		var memory int64
		for _, shard := range nextLoad(t, loads).Shards {
			for _, usage := range shard.Queues {
				memory += usage.Memory
			}
		}
		return memory == ledger.EstimateUsage(3, 0).Memory
	})

	page := request[wire.QueuesPage](t, m, wire.OpDelayedQueues.Subject, wire.QueuesRequest{Execution: "e1"})
	if page.Instance != "one" || len(page.Queues) != 1 || page.More {
		t.Fatalf("got %+v, want one queue", page)
	}
	if q := page.Queues[0]; q.Queue != queueOf(1) || q.Execution != "e1" || q.Route != "route.a" || q.Delayed != 2 || q.InHandover != 0 || q.Bytes == 0 {
		t.Errorf("got %+v, want the sum over two shards", q)
	}
	page = request[wire.QueuesPage](t, m, wire.OpDelayedQueues.Subject, wire.QueuesRequest{Limit: 1})
	if len(page.Queues) != 1 || page.Queues[0].Queue != queueOf(1) || !page.More {
		t.Errorf("the first page: got %+v, want the first queue and more", page)
	}
	page = request[wire.QueuesPage](t, m, wire.OpDelayedQueues.Subject, wire.QueuesRequest{Limit: 1, After: queueOf(1)})
	if len(page.Queues) != 1 || page.Queues[0].Queue != queueOf(2) || page.More {
		t.Errorf("after the first queue: got %+v", page)
	}
	stats := request[wire.Stats](t, m, wire.OpStats.Subject, protocol.Empty{})
	if stats.Service != "retry" || stats.Instance != "one" || stats.Version != "1.2.3" || stats.Gauges["messages_delayed"] != 3 {
		t.Errorf("got %+v", stats)
	}
	stop(t, s)
	select {
	case <-s.Done():
		if s.Err() != nil {
			t.Errorf("Err() = %v, want nil", s.Err())
		}
	default:
		t.Error("Done is not closed after Stop")
	}
}

func nextLoad(t *testing.T, loads *nats.Subscription) (load wire.Load) {
	t.Helper()
	msg, err := loads.NextMsgWithContext(meshtest.Context(t))
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(msg.Data, &load); err != nil {
		t.Fatal(err)
	}
	return load
}

func TestService_StartAndStopInAnyOrder(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	m.StartRouter(1)
	for i := range 6 {
		s := newService(t, m, "one")
		var stops sync.WaitGroup
		for range 1 + i%2 {
			stops.Go(func() { stop(t, s) })
		}
		if err := s.Start(meshtest.Context(t)); err == nil {
			stop(t, s)
		}
		stops.Wait()
		if err := s.Start(meshtest.Context(t)); protocol.CodeOf(err) != protocol.CodeConflict {
			t.Errorf("a second start: got %v, want CONFLICT", err)
		}
	}
	for range 5 {
		s := newService(t, m, "one")
		if err := s.Start(meshtest.Context(t)); err != nil {
			t.Fatal(err)
		}
		stop(t, s)
	}
}

func TestService_RejectsInvalidOptions(t *testing.T) {
	for _, o := range []retry.Options{{Instance: "a b"}, {Instance: "a.b"}, {Ledgers: -1}, {BodyCacheSize: -1}, {Ledgers: layout.MaxShards + 1}} {
		if _, err := retry.New(o); err == nil {
			t.Errorf("New accepted invalid options %+v", o)
		}
	}
	s, err := retry.New(retry.Options{Mesh: mesh.ConnectOptions{URL: "nats://127.0.0.1:1"}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := s.Start(ctx); protocol.CodeOf(err) != protocol.CodeUnavailable {
		t.Errorf("without NATS: got %v, want UNAVAILABLE", err)
	}
}
