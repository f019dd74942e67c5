package retry_test

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardhost/shardhosttest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func startMesh(t *testing.T) *shardhosttest.Mesh {
	t.Helper()
	m := shardhosttest.Start(t)
	m.StartRouter(4)
	start(t, m, "one")
	meshtest.Eventually(t, "ready", func() bool {
		return request[wire.Ready](t, m, wire.OpReady.Subject, protocol.Empty{}).Ready
	})
	return m
}

// newDelayedMessages returns n messages spread over all shards and the given number of queues. They
// are due in an hour or later, in shuffled order.
func newDelayedMessages(n, queues int) []shardhosttest.TestMessage {
	var messages []shardhosttest.TestMessage
	for i := range n {
		queue := queueOf(i % queues)
		messages = append(messages, newDelayedMessage(shardmap.Name("retry", i%4), queue, time.Hour+time.Duration(i*7919%n/2)*time.Second))
	}
	return messages
}

// listAll reads every page of delayed messages.
func listAll(t *testing.T, m *shardhosttest.Mesh, q wire.DelayedListRequest) []wire.DelayedMessage {
	t.Helper()
	var all []wire.DelayedMessage
	for {
		page := request[wire.DelayedPage](t, m, wire.OpDelayedList.Subject, q)
		all = append(all, page.Messages...)
		if page.Next == "" {
			if int(page.Total) != len(all) {
				t.Fatalf("pages contain %d messages, want %d", len(all), page.Total)
			}
			return all
		}
		q.After = page.Next
	}
}

func applyOp(t *testing.T, m *shardhosttest.Mesh, subject string, q wire.DelayedOpRequest) int64 {
	t.Helper()
	return request[wire.DelayedOpReply](t, m, subject, q).Count
}

func TestList_ReportsDueTimeAndReason(t *testing.T) {
	m := startMesh(t)
	failed := newDelayedMessage("retry-01", queueOf(1), time.Hour)
	failed.Meta.Error, failed.Meta.Generation = "line 1\nline 2", 2
	scheduled := newDelayedMessage("retry-02", queueOf(2), 2*time.Hour)
	scheduled.Meta = message.Meta{Queue: queueOf(2), Attempt: 1, Due: scheduled.Meta.Due}
	m.HandOver(scheduled, failed)
	got := listAll(t, m, wire.DelayedListRequest{})
	want := []wire.DelayedMessage{
		{
			MessageID: failed.Message.ID.String(), Queue: queueOf(1), Execution: "e1", Route: "route.a", Attempt: 2, Generation: 2,
			Reason: wire.DelayRetry, Due: time.Unix(0, failed.Meta.Due).UTC(), Error: "line 1\nline 2", Source: "sub",
			PublishedAt: time.Unix(0, failed.Message.PublishedAt).UTC(), LastFailure: time.Unix(0, failed.Meta.LastFailure).UTC(),
			SizeBytes: len(failed.Message.Body),
		},
		{
			MessageID: scheduled.Message.ID.String(), Queue: queueOf(2), Execution: "e2", Route: "route.a", Attempt: 1,
			Reason: wire.DelayScheduled, Due: time.Unix(0, scheduled.Meta.Due).UTC(),
			PublishedAt: time.Unix(0, scheduled.Message.PublishedAt).UTC(), SizeBytes: len(scheduled.Message.Body),
		},
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}

func TestList_PaginatesInOrder(t *testing.T) {
	m := startMesh(t)
	messages := newDelayedMessages(300, 7)
	m.HandOver(messages...)
	for _, c := range []struct {
		q    wire.DelayedListRequest
		want func(p shardhosttest.TestMessage) bool
	}{
		{wire.DelayedListRequest{Limit: 7}, func(shardhosttest.TestMessage) bool { return true }},
		{wire.DelayedListRequest{Limit: 1000}, func(shardhosttest.TestMessage) bool { return true }},
		{wire.DelayedListRequest{Queue: queueOf(3), Limit: 10}, func(p shardhosttest.TestMessage) bool { return p.Meta.Queue == queueOf(3) }},
		{wire.DelayedListRequest{Execution: "e4"}, func(p shardhosttest.TestMessage) bool { return p.Meta.Queue == queueOf(4) }},
	} {
		var want []string
		for _, p := range messages {
			if c.want(p) {
				want = append(want, p.Message.ID.String())
			}
		}
		var got []string
		for _, w := range listAll(t, m, c.q) {
			got = append(got, w.MessageID)
		}
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) {
			t.Errorf("%+v: got %d messages, want %d, each once", c.q, len(got), len(want))
		}
	}
	due := time.Time{}
	for _, w := range listAll(t, m, wire.DelayedListRequest{Limit: 9}) {
		if w.Due.Before(due) {
			t.Errorf("%s is out of order", w.MessageID)
		}
		due = w.Due
	}
}

func TestList_LimitsPageSize(t *testing.T) {
	m := startMesh(t)
	messages := newDelayedMessages(400, 1)
	for i := range messages {
		messages[i].Meta.Error = strings.Repeat("\x01", protocol.MaxErrorText)
	}
	m.HandOver(messages...)
	if got := len(listAll(t, m, wire.DelayedListRequest{Limit: 1000})); got != len(messages) {
		t.Errorf("got %d messages, want %d", got, len(messages))
	}
}

func TestRelease_BySelector(t *testing.T) {
	m := startMesh(t)
	messages := newDelayedMessages(60, 3)
	m.HandOver(messages...)
	item := messages[4] // in queue 1
	if n := applyOp(t, m, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{MessageID: item.Message.ID.String()}); n != 1 {
		t.Errorf("released %d, want 1", n)
	}
	got := m.Await(1)[0]
	if got.Message.ID != item.Message.ID || got.Meta.Attempt != 2 || got.Meta.WorkerLost != 3 || got.Meta.Due != 0 {
		t.Errorf("got %s %+v, want the released message at attempt 2 with no due time", got.Message.ID, got.Meta)
	}
	if n := applyOp(t, m, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{Queue: queueOf(1)}); n != 19 {
		t.Errorf("release by queue: got %d, want 19", n)
	}
	if n := applyOp(t, m, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{Execution: "e2"}); n != 20 {
		t.Errorf("release by execution: got %d, want 20", n)
	}
	if n := applyOp(t, m, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{All: true}); n != 20 {
		t.Errorf("release all: got %d, want 20", n)
	}
	m.Await(60)
	if n := applyOp(t, m, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{MessageID: item.Message.ID.String()}); n != 0 {
		t.Errorf("repeated release: got %d, want 0", n)
	}
}

func TestSnapshot_LimitsOperationToCountedMessages(t *testing.T) {
	m := startMesh(t)
	m.HandOver(newDelayedMessages(10, 2)...)
	ofQueue, ofAll := wire.DelayedOpRequest{Queue: queueOf(1), DryRun: true}, wire.DelayedOpRequest{All: true, DryRun: true}
	cancel := request[wire.DelayedOpReply](t, m, wire.OpDelayedCancel.Subject, ofQueue)
	release := request[wire.DelayedOpReply](t, m, wire.OpDelayedRelease.Subject, ofAll)
	if cancel.Count != 5 || release.Count != 10 {
		t.Errorf("counted %d and %d, want 5 and 10", cancel.Count, release.Count)
	}
	m.HandOver(newDelayedMessages(40, 2)...)
	foreign := request[wire.DelayedOpReply](t, startMesh(t), wire.OpDelayedCancel.Subject, ofAll)
	for _, q := range []wire.DelayedOpRequest{{All: true, Snapshot: cancel.Snapshot}, {All: true, Snapshot: foreign.Snapshot}, {MessageID: "no id", DryRun: true}} {
		if _, err := mesh.Call(meshtest.Context(t), m.Conn, wire.OpDelayedCancel, q); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%+v: got %v, want INVALID_ARGS", q, err)
		}
	}
	if n := applyOp(t, m, wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{Queue: queueOf(1), Snapshot: cancel.Snapshot}); n != 5 {
		t.Errorf("cancelled %d, want 5", n)
	}
	if n := applyOp(t, m, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{All: true, Snapshot: release.Snapshot}); n != 5 {
		t.Errorf("released %d, want the other 5", n)
	}
	if left := listAll(t, m, wire.DelayedListRequest{}); len(left) != 40 {
		t.Errorf("%d are still delayed, want 40", len(left))
	}
}

func TestCancel_DiscardsAndCounts(t *testing.T) {
	m := startMesh(t)
	messages := newDelayedMessages(40, 2)
	soon := newDelayedMessage("retry-00", queueOf(9), 700*time.Millisecond)
	m.HandOver(append(messages, soon)...)
	if n := applyOp(t, m, wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{MessageID: messages[0].Message.ID.String()}); n != 1 {
		t.Errorf("canceled %d, want 1", n)
	}
	if n := applyOp(t, m, wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{Queue: queueOf(1)}); n != 20 {
		t.Errorf("cancel by queue: got %d, want 20", n)
	}
	if n := applyOp(t, m, wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{Queue: queueOf(0)}); n != 19 {
		t.Errorf("cancel by queue: got %d, want 19", n)
	}
	if left := listAll(t, m, wire.DelayedListRequest{Execution: "e0"}); len(left) != 0 {
		t.Errorf("still delayed: %+v", left)
	}
	if got := m.Await(1); got[0].Message.ID != soon.Message.ID {
		t.Errorf("got message %s, want the one that was not canceled", got[0].Message.ID)
	}
	meshtest.Eventually(t, "discards are counted", func() bool {
		return request[wire.Stats](t, m, wire.OpStats.Subject, protocol.Empty{}).Counters[wire.CountDiscarded] == 40
	})
}

// Releases, cancellations and due times race, and each message is processed exactly once.
func TestConcurrentOps_ApplyOncePerMessage(t *testing.T) {
	m := startMesh(t)
	const n = 600
	var messages []shardhosttest.TestMessage
	for i := range n {
		messages = append(messages, newDelayedMessage(shardmap.Name("retry", i%4), queueOf(i%5), time.Duration(i)*2*time.Millisecond))
	}
	m.HandOver(messages...)
	var counts [4]int64
	var operators sync.WaitGroup
	for i, subject := range []string{wire.OpDelayedRelease.Subject, wire.OpDelayedCancel.Subject, wire.OpDelayedRelease.Subject, wire.OpDelayedCancel.Subject} {
		operators.Go(func() {
			reply, err := mesh.Request[wire.DelayedOpReply](meshtest.Context(t), m.Conn, subject, wire.DelayedOpRequest{All: true})
			if err != nil {
				t.Error(err)
			}
			counts[i] = reply.Count
		})
	}
	operators.Wait()
	cancelled := int(counts[1] + counts[3])
	arrived := map[protocol.MessageID]bool{}
	for _, a := range m.Await(n - cancelled) {
		if arrived[a.Message.ID] {
			t.Errorf("%s arrived twice", a.Message.ID)
		}
		arrived[a.Message.ID] = true
	}
	meshtest.Eventually(t, "no delayed messages remain", func() bool {
		stats := request[wire.Stats](t, m, wire.OpStats.Subject, protocol.Empty{})
		return stats.Gauges["messages_delayed"] == 0 && stats.Gauges["messages_in_handover"] == 0 && stats.Counters[wire.CountDiscarded] == uint64(cancelled)
	})
	if got := len(m.Arrivals()); got != n-cancelled {
		t.Errorf("%d arrived and %d were canceled, want a sum of %d", got, cancelled, n)
	}
}

// A release or cancel request runs in batches. Later batches ignore the messages that arrived after
// the first batch.
func TestBatches_IgnoreLaterArrivals(t *testing.T) {
	m := startMesh(t)
	const n = 30
	for range n {
		m.HandOver(newDelayedMessage("retry-02", queueOf(0), time.Hour))
	}
	type done struct {
		Count int64  `json:"count"`
		Until uint64 `json:"until"`
		More  bool   `json:"more"`
	}
	total := int64(0)
	for until, more := uint64(0), true; more; {
		got := request[done](t, m, wire.SubjectRetryShard+"retry-02.op",
			map[string]any{"action": "cancel", "queue": queueOf(0), "until": until, "limit": 7})
		if got.Count > 7 || until != 0 && got.Until != until {
			t.Fatalf("batch of 7 until key %d: got %+v", until, got)
		}
		total += got.Count
		until, more = got.Until, got.More
		m.HandOver(newDelayedMessage("retry-02", queueOf(0), time.Hour))
	}
	if left := len(listAll(t, m, wire.DelayedListRequest{})); total != n || left != (n+6)/7 {
		t.Errorf("canceled %d and left %d, want %d and the %d later arrivals", total, left, n, (n+6)/7)
	}
}

func TestService_AnyInstanceServesAllShards(t *testing.T) {
	m := shardhosttest.Start(t)
	m.StartRouter(4)
	first := start(t, m, "one")
	start(t, m, "two")
	messages := newDelayedMessages(40, 4)
	m.HandOver(messages...)
	for range 6 { // either instance may serve a request
		if got := len(listAll(t, m, wire.DelayedListRequest{Limit: 15})); got != 40 {
			t.Errorf("got %d messages, want 40", got)
		}
	}
	if n := applyOp(t, m, wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{Queue: queueOf(1)}); n != 10 {
		t.Errorf("canceled %d, want 10", n)
	}
	stop(t, first)
	if n := applyOp(t, m, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{All: true}); n != 30 {
		t.Errorf("released %d, want 30", n)
	}
	m.Await(30)
}

func TestRequests_RejectInvalidArguments(t *testing.T) {
	m := startMesh(t)
	m.HandOver(newDelayedMessage("retry-00", queueOf(0), time.Hour))
	for _, subject := range []string{wire.OpDelayedRelease.Subject, wire.OpDelayedCancel.Subject} {
		for _, q := range []wire.DelayedOpRequest{
			{}, {All: true, Queue: queueOf(0)}, {MessageID: "x", All: true}, {Queue: queueOf(0), Execution: "e0"},
		} {
			_, err := mesh.Request[wire.DelayedOpReply](meshtest.Context(t), m.Conn, subject, q)
			if protocol.CodeOf(err) != protocol.CodeInvalidArgs {
				t.Errorf("%+v: got %v, want INVALID_ARGS", q, err)
			}
		}
		for _, q := range []wire.DelayedOpRequest{{MessageID: "no id"}, {Queue: "/queue/>/*"}, {Execution: "*"}, {Execution: "e"}} {
			if n := applyOp(t, m, subject, q); n != 0 {
				t.Errorf("%+v: affected %d messages, want 0", q, n)
			}
		}
	}
	for _, q := range []wire.DelayedListRequest{{Limit: -1}, {Limit: 1001}, {After: "x"}, {After: "1.x"}} {
		_, err := mesh.Request[wire.DelayedPage](meshtest.Context(t), m.Conn, wire.OpDelayedList.Subject, q)
		if protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%+v: got %v, want INVALID_ARGS", q, err)
		}
	}
	if got := len(listAll(t, m, wire.DelayedListRequest{})); got != 1 {
		t.Errorf("got %d delayed messages, want 1", got)
	}
}

// Requests sent directly to a shard are untrusted. Invalid ones must not crash the service or
// modify messages.
func TestShardRequests_AreValidated(t *testing.T) {
	m := startMesh(t)
	for i := range 3 {
		m.HandOver(newDelayedMessage("retry-01", queueOf(i), time.Hour))
	}
	subject := wire.SubjectRetryShard + "retry-01."
	for _, limit := range []int{-1, 0, 1, math.MinInt, math.MaxInt} {
		page := request[struct{ Messages []any }](t, m, subject+"list", map[string]any{"limit": limit})
		if n := len(page.Messages); n == 0 || n > 3 {
			t.Errorf("limit %d: got %d messages of 3", limit, n)
		}
	}
	for verb, bodies := range map[string][]any{
		"op":              {map[string]any{}, map[string]any{"action": "redrive", "limit": 9}},
		wire.VerbHoldings: {wire.HoldingsRequest{}, wire.HoldingsRequest{Purge: true}, wire.HoldingsRequest{Execution: "a/b"}},
	} {
		for _, body := range bodies {
			_, err := mesh.Request[protocol.Empty](meshtest.Context(t), m.Conn, subject+verb, body)
			if code := protocol.CodeOf(err); code != protocol.CodeInvalidArgs && code != protocol.CodeInvalidName {
				t.Errorf("%s %+v: got %v, want INVALID_ARGS or INVALID_NAME", verb, body, err)
			}
		}
	}
	if got := len(listAll(t, m, wire.DelayedListRequest{})); got != 3 {
		t.Errorf("got %d delayed messages, want 3", got)
	}
}

// Release and cancel apply to recovered messages even if none has arrived since the restart.
func TestOps_ApplyAfterRestart(t *testing.T) {
	m := shardhosttest.Start(t)
	m.StartRouter(2)
	s := start(t, m, "one")
	released, canceled := newDelayedMessage("retry-00", queueOf(1), time.Hour), newDelayedMessage("retry-01", queueOf(2), time.Hour)
	m.HandOver(released, canceled)
	stop(t, s)
	start(t, m, "one")
	meshtest.Eventually(t, "ready", func() bool {
		return request[wire.Ready](t, m, wire.OpReady.Subject, protocol.Empty{}).Ready
	})
	if n := applyOp(t, m, wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{Queue: queueOf(2)}); n != 1 {
		t.Fatalf("canceled %d, want 1", n)
	}
	if n := applyOp(t, m, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{All: true}); n != 1 {
		t.Fatalf("released %d, want 1", n)
	}
	if got := m.Await(1)[0].Message.ID; got != released.Message.ID {
		t.Errorf("got message %s, want %s", got, released.Message.ID)
	}
}
