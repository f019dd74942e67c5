package brokertest

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Backlog is the number of blocked messages ahead of a deliverable one, and their approximate size in bytes.
type Backlog struct{ Messages, Size int }

// Small backlogs that exceed the prefetch window of every broker.
var (
	// Artemis counts the window in bytes, and can send twice as many messages as requested.
	smallBacklog = Backlog{Messages: 600, Size: 2 << 10}
	// Artemis limits the window of a FIFO queue to 8 MiB.
	smallFIFOBacklog = Backlog{Messages: 560, Size: 16 << 10}
	// A shard sets 1,024 jobs aside for busy workers, even on the builtin broker.
	smallBusyBacklog = Backlog{Messages: 1100, Size: 1 << 10}
)

// RunHeadOfLine runs the head-of-line blocking cases one at a time, with a backlog of the given size.
// Unlike Run, it needs only URL, Broker and Capabilities to be set.
func RunHeadOfLine(t *testing.T, target Target, b Backlog) {
	run(t, target, nil, []testCase{
		{"UnservedFunction", withBacklog((*suite).pastUnservedFunction, b)},
		{"BusyFunction", withBacklog((*suite).pastBusyFunction, b)},
		{"BusyFilter", withBacklog((*suite).pastBusyFilter, b)},
		{"BlockedGroups", withBacklog((*suite).pastBlockedGroups, b)},
	})
}

// RunHeadOfLineCrash calls Target.Restart while blocked messages are moving from the broker into the mesh.
func RunHeadOfLineCrash(t *testing.T, target Target, b Backlog) {
	run(t, target, nil, []testCase{{"Crash", withBacklog((*suite).pastBlockedGroupsOverCrash, b)}})
}

func withBacklog(test func(*suite, Backlog), b Backlog) func(*suite) {
	return func(s *suite) { test(s, b) }
}

// publishBacklog publishes b and returns the message ids in no particular order. Several routers can
// reorder pipelined publishes, so a backlog with groups has only one publish per group in flight.
func (s *suite) publishBacklog(b Backlog, subject string, header func(n int) nats.Header) (ids []string) {
	s.Helper()
	inFlight := 256
	if header(0).Get(protocol.HeaderGroup) != "" {
		inFlight = blockedGroupCount
	}
	all := make([]*nats.Msg, 0, inFlight)
	padding := strings.Repeat("x", b.Size)
	for n := range b.Messages {
		all = append(all, &nats.Msg{Subject: subject, Header: header(n), Data: fmt.Appendf(nil, `{"n":%d,"padding":%q}`, n, padding)})
		if len(all) < cap(all) && n < b.Messages-1 {
			continue
		}
		for _, ack := range s.publishAll(all) {
			ids = append(ids, ack.MessageID)
		}
		all = all[:0]
	}
	return ids
}

// number returns the position of a message in its backlog.
func (d delivery) number() int {
	var payload struct {
		N int `json:"n"`
	}
	if err := json.Unmarshal(d.Data, &payload); err != nil {
		d.w.s.Errorf("invalid payload %.50q: %v", d.Data, err)
	}
	return payload.N
}

// awaitUnblocked expects w to receive the message with the given id next, and acknowledges it.
func (s *suite) awaitUnblocked(w *worker, id string) {
	s.Helper()
	start := time.Now()
	d := w.next()
	s.Logf("the deliverable message arrived after %v", time.Since(start).Round(time.Millisecond))
	equal(s, "message", d.id(), id)
	d.end(protocol.Acknowledged)
}

// drainOnce acknowledges w's deliveries until it has received each of the ids, at its first attempt.
func (s *suite) drainOnce(w *worker, ids []string) {
	s.Helper()
	open := make(map[string]bool, len(ids))
	for _, id := range ids {
		open[id] = true
	}
	for range ids {
		d := w.next()
		if !open[d.id()] || d.attempt() != 1 {
			s.Fatalf("got message %s at attempt %d, want a new message of the backlog at attempt 1", d.id(), d.attempt())
		}
		delete(open, d.id())
		d.end(protocol.Acknowledged)
	}
}

// expectHandledOnce waits until the queue is empty, and checks that n messages were each delivered once.
func (s *suite) expectHandledOnce(queue string, n int) {
	s.Helper()
	q := s.settled(queue, 0)
	for _, counter := range []string{wire.CountPublished, wire.CountDelivered, wire.CountAcknowledged} {
		equal(s, counter, q.Counters[counter], uint64(n))
	}
}

func (s *suite) enqueueBacklog(b Backlog, function string) []string {
	s.Helper()
	s.define(fmt.Sprintf(`{"concurrency": 32, "timeout_ms": %d}`, testTimeout.Milliseconds()))
	return s.publishBacklog(b, clientwire.PublishJobSubject(s.execution, s.execution), func(int) nats.Header { return jobHeader(function) })
}

// pastUnservedFunction checks that a job passes the jobs for a function without a worker.
func (s *suite) pastUnservedFunction(b Backlog) {
	ids := s.enqueueBacklog(b, "missing")
	last := s.enqueue("served", "{}").MessageID
	s.awaitUnblocked(s.jobWorker("served"), last)
	s.eventually("the blocked jobs to be counted", func() bool {
		q := s.jobs()
		return q.Ready == int64(len(ids)) && len(q.Unserved) == 1 && q.Unserved[0].Jobs == q.Ready
	})
	s.drainOnce(s.jobWorker("missing"), ids)
	s.expectHandledOnce(scope.JobsQueue(s.execution), len(ids)+1)
}

// pastBusyFunction checks that a job passes the jobs for a function whose only worker is busy.
func (s *suite) pastBusyFunction(b Backlog) {
	ids := s.enqueueBacklog(b, "slow")
	last := s.enqueue("fast", "{}").MessageID
	slow := s.unregistered()
	slow.functions = []clientwire.DeclaredFunction{{Namespace: s.execution, ID: "slow", Concurrency: 1}}
	slow.register()
	running := slow.next()
	s.awaitUnblocked(s.jobWorker("fast"), last)
	s.drainOnce(s.jobWorker("slow"), slices.DeleteFunc(ids, func(id string) bool { return id == running.id() }))
	running.end(protocol.Acknowledged)
	s.expectHandledOnce(scope.JobsQueue(s.execution), b.Messages+1)
}

// pastBusyFilter checks that a message passes those that match only a consumer without capacity.
func (s *suite) pastBusyFilter(b Backlog) {
	topic := s.topic()
	member := func(filter string, concurrency int) clientwire.SubscriptionSpec {
		spec := filtered(topic, "@g", filter)
		spec.Concurrency = &concurrency
		return spec
	}
	const backlogFilter, otherFilter = `{"input.n":{"$gte":0}}`, `{"input.n":{"$lt":0}}`
	full, idle := s.worker(member(backlogFilter, 0)), s.worker(member(otherFilter, 0))
	ids := s.publishBacklog(b, clientwire.PublishTopicSubject(topic), func(int) nats.Header { return nil })
	last := s.publishTopic(topic, []byte(`{"n":-1}`)).MessageID
	idle.register(member(otherFilter, 1))
	s.awaitUnblocked(idle, last)
	full.register(member(backlogFilter, 32))
	s.drainOnce(full, ids)
	s.expectHandledOnce(groupQueue(topic, "g"), len(ids)+1)
}

// blockedGroupCount is the number of FIFO groups in a backlog. Message n belongs to group n modulo that
// number. There are several, so that they drain concurrently.
const blockedGroupCount = 24

// blockGroups publishes a backlog of FIFO groups, followed by a message of another group, and starts a
// worker. It returns the worker, the first delivery of each group, and the id of that last message.
func (s *suite) blockGroups(b Backlog) (w *worker, heads []delivery, last string) {
	s.Helper()
	spec := s.fifo("r")
	spec.Concurrency, spec.OnDeadLetter = new(0), protocol.DeadLetterBlock
	spec.BackoffMs, spec.TimeoutMs = time.Hour.Milliseconds(), time.Hour.Milliseconds()
	w = s.worker(spec)
	s.publishBacklog(b, clientwire.PublishQueueSubject(s.execution, "r"), func(n int) nats.Header {
		return nats.Header{protocol.HeaderGroup: {strconv.Itoa(n % blockedGroupCount)}}
	})
	last = s.publish("r", []byte(`{"n":-1}`), protocol.HeaderGroup, "free").MessageID
	spec.Concurrency = new(blockedGroupCount + 1)
	w.register(spec)
	for range blockedGroupCount {
		heads = append(heads, w.next())
	}
	return w, heads, last
}

// drainInOrder acknowledges w's deliveries until all of b is done, and checks that each group receives its
// messages once and in order. attempts holds the expected attempts above 1. Both maps use message numbers.
func (s *suite) drainInOrder(w *worker, b Backlog, done map[int]bool, attempts map[int]int) {
	s.Helper()
	for len(done) < b.Messages {
		d := w.next()
		n := d.number()
		if n < 0 { // the message behind the backlog, which a restart redelivers if it is in flight
			d.end(protocol.Acknowledged)
			continue
		}
		if done[n] || n >= blockedGroupCount && !done[n-blockedGroupCount] {
			s.Fatalf("got message %d again, or before its predecessor in its group", n)
		}
		equal(s, "attempt of message "+strconv.Itoa(n), d.attempt(), max(1, attempts[n]))
		done[n] = true
		d.end(protocol.Acknowledged)
	}
}

// pastBlockedGroups checks that a message passes FIFO groups that are busy, in backoff or blocked by a dead
// letter, and that those groups then continue in order.
func (s *suite) pastBlockedGroups(b Backlog) {
	w, heads, last := s.blockGroups(b)
	const each = blockedGroupCount / 3
	failed, rejected, running := heads[:each], heads[each:2*each], heads[2*each:]
	attempts, done := make(map[int]int), make(map[int]bool)
	for i := range each {
		attempts[failed[i].number()] = 2
		failed[i].end(protocol.Failed)
		rejected[i].end(protocol.Rejected)
	}
	s.awaitUnblocked(w, last)
	attempts[running[0].number()] = 2
	running[0].end(protocol.Failed) // a delivery that began before its message was moved
	s.await("r", "the groups to be held and blocked", func(q wire.QueueInfo) bool {
		return q.HeldGroups == each+1 && q.BlockedGroups == each && q.Dead == each && q.InHandover == 0
	})
	equal(s, "deliveries to blocked groups", len(w.deliveries), 0)
	for _, d := range running[1:] {
		done[d.number()] = true
		d.end(protocol.Acknowledged)
	}
	mustRequest[wire.DelayedOpReply](s, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{Execution: s.execution})
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Queue: scope.ScopedName(s.execution, "r")}), each)
	s.drainInOrder(w, b, done, attempts)
	q := s.awaitEmpty("r", 0)
	equal(s, "acknowledged", q.Counters[wire.CountAcknowledged], uint64(b.Messages+1))
	equal(s, "superseded", q.Counters[wire.CountSuperseded], 0)
}

// pastBlockedGroupsOverCrash checks that restarts during the move of blocked FIFO groups neither lose,
// repeat nor reorder a message.
func (s *suite) pastBlockedGroupsOverCrash(b Backlog) {
	w, heads, last := s.blockGroups(b)
	attempts := make(map[int]int)
	for _, d := range heads {
		attempts[d.number()] = 2
		d.end(protocol.Failed)
	}
	s.await("r", "the groups to be held", func(q wire.QueueInfo) bool { return q.HeldGroups == blockedGroupCount })
	for fifths := int64(1); fifths <= 3; fifths++ {
		q := s.await("r", "messages in the mesh", func(q wire.QueueInfo) bool { return q.Bytes >= fifths*int64(b.Messages*b.Size)/5 })
		s.Logf("restarting with %d MiB in the mesh", q.Bytes>>20)
		s.Restart(s.T)
	}
	s.awaitUnblocked(w, last)
	mustRequest[wire.DelayedOpReply](s, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{Execution: s.execution})
	s.drainInOrder(w, b, make(map[int]bool), attempts)
	s.awaitEmpty("r", 0)
	equal(s, "extra deliveries", len(w.deliveries), 0)
}
