package dlq_test

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost/shardhosttest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/services/dlq"
)

func TestMain(m *testing.M) {
	testseed.ConfigureRapid()
	goleak.VerifyTestMain(m)
}

func start(t *testing.T, m *shardhosttest.Mesh, instance string) *dlq.Service {
	t.Helper()
	s, err := dlq.New(dlq.Options{
		Mesh: mesh.ConnectOptions{URL: m.URL}, Instance: instance, Version: "1.2.3", Logger: shardhosttest.Logger(),
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Start(meshtest.Context(t)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { stop(t, s) })
	return s
}

func stop(t *testing.T, s *dlq.Service) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), meshtest.Timeout)
	defer cancel()
	if err := s.Stop(ctx); err != nil {
		t.Error(err)
	}
}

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

func request[R any](t *testing.T, m *shardhosttest.Mesh, subject string, q any) R {
	t.Helper()
	r, err := mesh.Request[R](meshtest.Context(t), m.Conn, subject, q)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// epoch is the base time for failures in these tests.
var epoch = time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC)

// newTestDeadLetter returns a dead letter whose last failure was at epoch + at.
func newTestDeadLetter(queue string, at time.Duration) shardhosttest.TestMessage {
	return shardhosttest.TestMessage{
		Dest:    shardmap.Name("dlq", shardmap.Index(queue, 4)),
		Message: shardhosttest.Message([]byte("body"), map[string][]string{"x-own": {"value"}}),
		Meta: message.Meta{
			Queue: queue, Attempt: 3, FirstFailure: epoch.UnixNano(), LastFailure: epoch.Add(at).UnixNano(),
			Reason: protocol.ReasonFailed, Error: "because", Source: "sub:1",
		},
	}
}

func newTestDeadLetters(n, queues int) []shardhosttest.TestMessage {
	var messages []shardhosttest.TestMessage
	for i := range n {
		// Failure times are out of order, and some are equal.
		messages = append(messages, newTestDeadLetter(queueOf(i%queues), time.Duration(i*7919%n/2)*time.Second))
	}
	return messages
}

func queueOf(i int) string { return fmt.Sprintf("/queue/e%d/route.a", i) }

// listAll reads every page of dead letters.
func listAll(t *testing.T, m *shardhosttest.Mesh, queue string, limit int) []protocol.DeadLetter {
	t.Helper()
	var all []protocol.DeadLetter
	for {
		page := request[wire.DLQPage](t, m, wire.OpDLQList.Subject, wire.DLQListRequest{Queue: queue, Offset: len(all), Limit: limit})
		if len(page.DeadLetters) == 0 {
			if int(page.Total) != len(all) {
				t.Fatalf("pages contain %d dead letters, want %d", len(all), page.Total)
			}
			return all
		}
		all = append(all, page.DeadLetters...)
	}
}

func count(t *testing.T, m *shardhosttest.Mesh) int64 {
	t.Helper()
	return request[wire.DLQPage](t, m, wire.OpDLQList.Subject, wire.DLQListRequest{Limit: 1}).Total
}

func applyOp(t *testing.T, m *shardhosttest.Mesh, subject string, q wire.DLQOpRequest) int64 {
	t.Helper()
	return request[wire.DLQOpReply](t, m, subject, q).Count
}

func TestShow_ReturnsFullMessage(t *testing.T) {
	m := startMesh(t)
	headers := map[string][]string{"x-correlation-id": {"mine"}, "Ünicode": {"ä \t\x01"}, "empty": {""}}
	for name, body := range map[string][]byte{
		"empty": {}, "null": []byte("null"), "binary": {0, 255, 10, 13}, "large": bytes.Repeat([]byte{7}, 1<<20),
	} {
		t.Run(name, func(t *testing.T) {
			p := newTestDeadLetter(queueOf(1), time.Hour)
			p.Message.Body, p.Message.Headers = body, headers
			p.Meta.Generation, p.Meta.Reason, p.Meta.Error = 2, protocol.ReasonTimeout, "line 1\nline 2"
			m.HandOver(p)
			got := request[protocol.DeadLetter](t, m, wire.OpDLQShow.Subject, wire.DLQShowRequest{MessageID: p.Message.ID.String()})
			if !bytes.Equal(got.Payload, body) || !maps.EqualFunc(got.Headers, headers, slices.Equal) {
				t.Errorf("got %d bytes with headers %q, want %d with %q", len(got.Payload), got.Headers, len(body), headers)
			}
			got.Payload, got.Headers = nil, nil
			want := protocol.DeadLetter{
				MessageID: p.Message.ID.String(), Queue: queueOf(1), Execution: "e1", Route: "route.a", Source: "sub:1",
				Reason: protocol.ReasonTimeout, Error: "line 1\nline 2", Attempts: 3, Generation: 2,
				PublishedAt: time.Unix(0, p.Message.PublishedAt).UTC(), FirstFailure: epoch, LastFailure: epoch.Add(time.Hour),
				SizeBytes: len(body), Cause: triage.CauseOf(protocol.ReasonTimeout, "line 1\nline 2", "").String(),
			}
			if fmt.Sprint(got) != fmt.Sprint(want) {
				t.Errorf("got  %+v\nwant %+v", got, want)
			}
		})
	}
}

func TestList_PaginatesInOrder(t *testing.T) {
	t.Parallel()
	m := startMesh(t)
	const n = 120
	m.HandOver(newTestDeadLetters(n, 7)...)
	for _, limit := range []int{0, 1, 7, 1000} {
		all := listAll(t, m, "", limit)
		seen := map[string]bool{}
		for i, letter := range all {
			if seen[letter.MessageID] {
				t.Errorf("limit %d: %s is listed twice", limit, letter.MessageID)
			}
			seen[letter.MessageID] = true
			if i > 0 && letter.LastFailure.Before(all[i-1].LastFailure) {
				t.Errorf("limit %d: dead letter %d is out of order", limit, i)
			}
			if letter.Payload != nil || letter.Headers != nil {
				t.Errorf("limit %d: list includes payload or headers", limit)
			}
		}
		if len(all) != n {
			t.Errorf("limit %d: got %d dead letters, want %d", limit, len(all), n)
		}
	}
	of := listAll(t, m, queueOf(3), 5)
	for _, letter := range of {
		if letter.Queue != queueOf(3) || letter.Error != "because" || letter.Attempts != 3 {
			t.Errorf("got %+v", letter)
		}
	}
	if len(of) != (n+6-3)/7 {
		t.Errorf("unexpected number of dead letters in the queue: %d", len(of))
	}
	if none := listAll(t, m, "/queue/e1/nothing.here", 0); len(none) != 0 {
		t.Errorf("unknown queue has %d dead letters, want 0", len(none))
	}
}

func TestList_LargeOffsets(t *testing.T) {
	t.Parallel()
	m := startMesh(t)
	const n = 3000
	m.HandOver(newTestDeadLetters(n, 16)...)
	all := listAll(t, m, "", 1000)
	if len(all) != n {
		t.Fatalf("got %d dead letters, want %d", len(all), n)
	}
	for _, offset := range []int{999, 1000, 1001, 1500, 2222, 2990, 2999, 3000, 9999} {
		page := request[wire.DLQPage](t, m, wire.OpDLQList.Subject, wire.DLQListRequest{Offset: offset, Limit: 20})
		want := all[min(offset, n):min(offset+20, n)]
		same := func(a, b protocol.DeadLetter) bool { return a.MessageID == b.MessageID }
		if !slices.EqualFunc(page.DeadLetters, want, same) || page.Total != n {
			t.Errorf("offset %d: page (%d dead letters, total %d) differs from the full list", offset, len(page.DeadLetters), page.Total)
		}
	}
}

func TestList_LimitsPageSize(t *testing.T) {
	t.Parallel()
	m := startMesh(t)
	messages := newTestDeadLetters(300, 5)
	for i := range messages {
		messages[i].Meta.Error = strings.Repeat("\x01", protocol.MaxErrorText) // six bytes each in JSON
	}
	m.HandOver(messages...)
	respond, err := m.Conn.RequestWithContext(meshtest.Context(t), wire.OpDLQList.Subject, []byte(`{"limit":1000}`))
	if err != nil {
		t.Fatal(err)
	}
	if len(respond.Data) > 1<<20 {
		t.Errorf("page has %d bytes, want at most 1 MiB", len(respond.Data))
	}
	if all := listAll(t, m, "", 1000); len(all) != len(messages) {
		t.Errorf("got %d dead letters, want %d", len(all), len(messages))
	}
}

func TestRedrive_ResetsAttempts(t *testing.T) {
	t.Parallel()
	m := startMesh(t)
	one := newTestDeadLetter(queueOf(1), 0)
	one.Message.Body, one.Meta.Generation, one.Meta.WorkerLost, one.Meta.Incomplete = []byte{}, 4, 5, 6
	m.HandOver(one, newTestDeadLetter(queueOf(1), 1), newTestDeadLetter(queueOf(2), 2))
	id := one.Message.ID.String()
	if n := applyOp(t, m, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: id}); n != 1 {
		t.Errorf("redrove %d, want 1", n)
	}
	got := m.Await(1)[0]
	if want := (message.Meta{Queue: queueOf(1), Generation: 5, Attempt: 1}); fmt.Sprint(got.Meta) != fmt.Sprint(want) {
		t.Errorf("got %+v, want %+v", got.Meta, want)
	}
	if got.Message.ID != one.Message.ID || len(got.Message.Body) != 0 ||
		!maps.EqualFunc(got.Message.Headers, one.Message.Headers, slices.Equal) || got.Message.PublishedAt != one.Message.PublishedAt {
		t.Errorf("got %+v, want %+v", got.Message, one.Message)
	}
	for _, q := range []wire.DLQOpRequest{{MessageID: id}, {MessageID: "no-such-id"}, {Queue: "/queue/none/here"}} {
		if n := applyOp(t, m, wire.OpDLQRedrive.Subject, q); n != 0 {
			t.Errorf("%+v redrove %d, want 0", q, n)
		}
	}
	if n := applyOp(t, m, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Queue: queueOf(2)}); n != 1 {
		t.Errorf("redrive by queue: got %d, want 1", n)
	}
	if n := applyOp(t, m, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{All: true}); n != 1 {
		t.Errorf("redrive all: got %d, want 1", n)
	}
	m.Await(3)
	if n := count(t, m); n != 0 {
		t.Errorf("%d dead letters remain, want 0", n)
	}
	meshtest.Eventually(t, "redrives are counted and handovers are complete", func() bool {
		stats := request[wire.Stats](t, m, wire.OpStats.Subject, protocol.Empty{})
		return stats.Counters[wire.CountRedriven] == 3 && stats.Gauges["messages_in_handover"] == 0 && stats.Gauges["messages_dead"] == 0
	})
}

func TestDiscard_DeletesDeadLetters(t *testing.T) {
	t.Parallel()
	m := startMesh(t)
	one := newTestDeadLetter(queueOf(1), 0)
	m.HandOver(one, newTestDeadLetter(queueOf(1), 1), newTestDeadLetter(queueOf(2), 2), newTestDeadLetter(queueOf(3), 3))
	id := one.Message.ID.String()
	for i, want := range []int64{1, 0} {
		if n := applyOp(t, m, wire.OpDLQDiscard.Subject, wire.DLQOpRequest{MessageID: id}); n != want {
			t.Errorf("discard %d: got %d, want %d", i+1, n, want)
		}
	}
	_, err := mesh.Request[protocol.DeadLetter](meshtest.Context(t), m.Conn, wire.OpDLQShow.Subject, wire.DLQShowRequest{MessageID: id})
	if protocol.CodeOf(err) != protocol.CodeNotFound {
		t.Errorf("show after discard: got %v, want NOT_FOUND", err)
	}
	if n := applyOp(t, m, wire.OpDLQDiscard.Subject, wire.DLQOpRequest{Queue: queueOf(2)}); n != 1 {
		t.Errorf("discard by queue: got %d, want 1", n)
	}
	if n := applyOp(t, m, wire.OpDLQDiscard.Subject, wire.DLQOpRequest{All: true}); n != 2 {
		t.Errorf("discard all: got %d, want 2", n)
	}
	if n, back := count(t, m), len(m.Arrivals()); n != 0 || back != 0 {
		t.Errorf("%d dead letters remain and %d were redriven, want 0 and 0", n, back)
	}
	page := request[wire.QueuesPage](t, m, wire.OpDLQQueues.Subject, wire.QueuesRequest{Queue: queueOf(1)})
	if len(page.Queues) != 1 || page.Queues[0].Counters[wire.CountDiscarded] != 2 || page.Queues[0].Dead != 0 {
		t.Errorf("got %+v, want two discarded", page.Queues)
	}
}

// A message that failed in several queues has one dead letter per queue, possibly on different
// shards.
func TestDeadLetters_SameMessageInSeveralQueues(t *testing.T) {
	t.Parallel()
	m := startMesh(t)
	msg := shardhosttest.Message([]byte("one body"), nil)
	for i := range 6 {
		p := newTestDeadLetter(queueOf(i), time.Duration(i*5%6)*time.Hour) // the second failed last
		p.Message = msg
		m.HandOver(p)
	}
	id := msg.ID.String()
	shown := func() string {
		return request[protocol.DeadLetter](t, m, wire.OpDLQShow.Subject, wire.DLQShowRequest{MessageID: id}).Queue
	}
	if got := shown(); got != queueOf(1) {
		t.Errorf("show returned queue %s, want %s, which failed last", got, queueOf(1))
	}
	if n := applyOp(t, m, wire.OpDLQDiscard.Subject, wire.DLQOpRequest{Queue: queueOf(1)}); n != 1 {
		t.Errorf("discard by queue: got %d, want 1", n)
	}
	if got := shown(); got != queueOf(2) {
		t.Errorf("show returned queue %s, want %s", got, queueOf(2))
	}
	if n := applyOp(t, m, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: id}); n != 5 {
		t.Errorf("redrove %d, want the remaining 5", n)
	}
	back := map[string]bool{}
	for _, a := range m.Await(5) {
		back[a.Meta.Queue] = true
	}
	if len(back) != 5 || back[queueOf(1)] {
		t.Errorf("redriven to %v, want the 5 remaining queues", back)
	}
}

func TestRequests_RejectInvalidArguments(t *testing.T) {
	t.Parallel()
	m := startMesh(t)
	m.HandOver(newTestDeadLetter(queueOf(1), 0))
	for _, q := range []wire.DLQOpRequest{{}, {Queue: queueOf(1), All: true}, {MessageID: "x", Queue: "y", Topic: "z"}} {
		for _, subject := range []string{wire.OpDLQRedrive.Subject, wire.OpDLQDiscard.Subject} {
			_, err := mesh.Request[wire.DLQOpReply](meshtest.Context(t), m.Conn, subject, q)
			if protocol.CodeOf(err) != protocol.CodeInvalidArgs {
				t.Errorf("%s %+v: got %v, want INVALID_ARGS", subject, q, err)
			}
		}
	}
	for _, q := range []wire.DLQListRequest{{Offset: -1}, {Limit: -1}, {Limit: 1001}} {
		_, err := mesh.Request[wire.DLQPage](meshtest.Context(t), m.Conn, wire.OpDLQList.Subject, q)
		if protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%+v: got %v, want INVALID_ARGS", q, err)
		}
	}
	act := wire.SubjectDLQShard + shardmap.Name("dlq", shardmap.Index(queueOf(1), 4)) + ".apply"
	_, err := mesh.Request[protocol.Empty](meshtest.Context(t), m.Conn, act, map[string]any{"action": "whatever", "limit": 9})
	if protocol.CodeOf(err) != protocol.CodeInvalidArgs {
		t.Errorf("unknown action: got %v, want INVALID_ARGS", err)
	}
	if n := count(t, m); n != 1 {
		t.Errorf("got %d dead letters, want 1", n)
	}
}

// Two redrives and a discard of the same dead letters run concurrently.
func TestConcurrentOps_ApplyOncePerDeadLetter(t *testing.T) {
	t.Parallel()
	m := startMesh(t)
	const n = 2000
	m.HandOver(newTestDeadLetters(n, 9)...)
	var (
		wg     sync.WaitGroup
		counts [3]int64
	)
	for i, subject := range []string{wire.OpDLQRedrive.Subject, wire.OpDLQRedrive.Subject, wire.OpDLQDiscard.Subject} {
		wg.Go(func() {
			reply, err := mesh.Request[wire.DLQOpReply](meshtest.Context(t), m.Conn, subject, wire.DLQOpRequest{All: true})
			if err != nil {
				t.Error(err)
			}
			counts[i] = reply.Count
		})
	}
	wg.Wait()
	if counts[0]+counts[1]+counts[2] != n {
		t.Errorf("got counts %v, want a sum of %d", counts, n)
	}
	redriven := int(counts[0] + counts[1])
	seen := map[protocol.MessageID]bool{}
	for _, a := range m.Await(redriven) {
		seen[a.Message.ID] = true
	}
	meshtest.Eventually(t, "handovers are complete", func() bool {
		return request[wire.Stats](t, m, wire.OpStats.Subject, protocol.Empty{}).Gauges["messages_in_handover"] == 0
	})
	if back := len(m.Arrivals()); back != redriven || len(seen) != redriven {
		t.Errorf("%d messages arrived (%d distinct), want %d", back, len(seen), redriven)
	}
}

// A redrive applies only to the dead letters that existed when it began, even if they fail again
// while it runs. Each redrive increments Generation, the message's redrive count.
func TestRedrive_IgnoresNewDeadLetters(t *testing.T) {
	t.Parallel()
	m := startMesh(t)
	const n, rounds = 12, 3
	m.HandOver(newTestDeadLetters(n, 4)...)
	for round := range rounds {
		redriven := make(chan int64, 1)
		go func() {
			reply, err := mesh.Request[wire.DLQOpReply](meshtest.Context(t), m.Conn, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{All: true})
			if err != nil {
				t.Error(err)
			}
			redriven <- reply.Count
		}()
		for failed := n * round; failed < n*(round+1); failed++ {
			back := m.Await(failed + 1)[failed]
			again := newTestDeadLetter(back.Meta.Queue, time.Hour)
			again.Message, again.Meta.Generation = back.Message, back.Meta.Generation
			m.HandOver(again)
		}
		if got := <-redriven; got != n {
			t.Errorf("round %d redrove %d, want %d", round, got, n)
		}
	}
	for _, letter := range listAll(t, m, "", 1000) {
		if letter.Generation != rounds {
			t.Errorf("%s has generation %d, want %d", letter.MessageID, letter.Generation, rounds)
		}
	}
}

func TestDeadLetters_SurviveRestart(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	m.StartRouter(4)
	s := start(t, m, "one")
	meshtest.Eventually(t, "ready", func() bool {
		return request[wire.Ready](t, m, wire.OpReady.Subject, protocol.Empty{}).Ready
	})
	m.HandOver(newTestDeadLetters(60, 5)...)
	before := listAll(t, m, "", 7)
	applyOp(t, m, wire.OpDLQDiscard.Subject, wire.DLQOpRequest{MessageID: before[10].MessageID})
	applyOp(t, m, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: before[20].MessageID})
	want := slices.Delete(slices.Delete(slices.Clone(before), 20, 21), 10, 11)
	stop(t, s)
	start(t, m, "one")
	after := listAll(t, m, "", 7)
	if !slices.EqualFunc(after, want, func(a, b protocol.DeadLetter) bool { return fmt.Sprint(a) == fmt.Sprint(b) }) {
		t.Errorf("dead letters differ after restart: %d before, %d after", len(want), len(after))
	}
	m.Await(1)
}

func TestService_AnyInstanceServesAllShards(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	m.StartRouter(4)
	first := start(t, m, "one")
	start(t, m, "two")
	meshtest.Eventually(t, "both instances own shards", func() bool {
		stats, err := meshtest.Gather[wire.Stats](meshtest.Context(t), m.Conn, wire.OpStats.Subject, protocol.Empty{}, 0)
		return err == nil && len(stats) == 2 && stats[0].Gauges["shards"] == 2 && stats[1].Gauges["shards"] == 2
	})
	const n = 80
	m.HandOver(newTestDeadLetters(n, 11)...)
	for range 6 { // either instance may serve a request
		if all := listAll(t, m, "", 30); len(all) != n {
			t.Fatalf("got %d dead letters, want %d", len(all), n)
		}
	}
	stop(t, first)
	if all := listAll(t, m, "", 30); len(all) != n {
		t.Fatalf("after stopping one instance: got %d dead letters, want %d", len(all), n)
	}
	if got := applyOp(t, m, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{All: true}); got != n {
		t.Errorf("redrove %d, want %d", got, n)
	}
	m.Await(n)
}

// A second instance with the same name takes the shards from the first, which simulates a crash.
func TestRedrive_SurvivesFailover(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	m.StartRouter(4)
	start(t, m, "one")
	const n = 3000
	m.HandOver(newTestDeadLetters(n, 13)...)
	var redriving sync.WaitGroup
	redriving.Go(func() {
		// The reply may be lost in the failover, so only the final state is checked.
		_, err := mesh.Request[wire.DLQOpReply](meshtest.Context(t), m.Conn, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{All: true})
		if err != nil {
			t.Logf("interrupted redrive: %v", err)
		}
	})
	start(t, m, "one")
	redriving.Wait()
	meshtest.Eventually(t, "the remaining dead letters are redriven", func() bool {
		_, err := mesh.Request[wire.DLQOpReply](meshtest.Context(t), m.Conn, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{All: true})
		return err == nil && len(m.Arrivals()) >= n
	})
	seen := map[protocol.MessageID]bool{}
	for _, a := range m.Arrivals() {
		if seen[a.Message.ID] {
			t.Errorf("%s was redriven twice", a.Message.ID)
		}
		seen[a.Message.ID] = true
	}
}
