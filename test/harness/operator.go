package harness

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	requestTimeout = 5 * time.Second // a request is retried after this time
	pageSize       = 500
)

// requestWithin calls op, usually a function of package admin, once with a timeout.
func requestWithin[Q, A any](m *Mesh, within time.Duration, op func(context.Context, *nats.Conn, Q) (A, error), req Q) (A, error) {
	ctx, cancel := context.WithTimeout(m.t.Context(), within)
	defer cancel()
	return op(ctx, m.admin, req)
}

// mustRequest calls op and retries while the mesh is unavailable.
func mustRequest[Q, A any](m *Mesh, op func(context.Context, *nats.Conn, Q) (A, error), req Q) A {
	m.t.Helper()
	return requestUntil(m, op, req, func(A) bool { return true })
}

// requestUntil repeats a read-only request while its service is unavailable or the predicate
// rejects the reply. Any other error fails the test immediately.
func requestUntil[Q, A any](m *Mesh, op func(context.Context, *nats.Conn, Q) (A, error), req Q, is func(A) bool) A {
	m.t.Helper()
	var reply A
	var err error
	if !poll(Timeout, func() bool {
		reply, err = requestWithin(m, requestTimeout, op, req)
		if err != nil && !isUnavailable(err) {
			m.t.Fatalf("%T%+[1]v: %v", req, err)
		}
		return err == nil && is(reply)
	}) {
		m.t.Fatalf("%T%+[1]v: %v, %+v", req, err, reply)
	}
	return reply
}

// isUnavailable reports whether a request failed because NATS, a service or a shard
// could not be reached, which is expected just after an injected fault.
func isUnavailable(err error) bool {
	code := protocol.CodeOf(err)
	return code == protocol.CodeUnavailable || code == protocol.CodeTimeout
}

// Queue returns the state of a queue, summed over all services.
func (m *Mesh) Queue(execution, route string) wire.QueueInfo {
	m.t.Helper()
	return m.QueueNamed(scope.ScopedName(execution, route))
}

// QueueNamed is like Queue but takes the queue's full name, such as /queue/<execution>/<route>.
func (m *Mesh) QueueNamed(name string) wire.QueueInfo {
	m.t.Helper()
	sum := wire.QueueInfo{Queue: name, Counters: make(map[string]uint64)}
	for _, q := range m.queues(wire.QueuesRequest{Queue: name}) {
		add(&sum, q)
	}
	return sum
}

// Queues returns the state of each queue of an execution, or of all queues if execution is empty.
// A pattern such as run-* selects the executions with that prefix.
func (m *Mesh) Queues(execution string) map[string]wire.QueueInfo {
	m.t.Helper()
	sums := make(map[string]wire.QueueInfo)
	prefix, isPattern := strings.CutSuffix(execution, "*")
	if isPattern {
		execution = ""
	}
	for _, q := range m.queues(wire.QueuesRequest{Execution: execution}) {
		if isPattern && !strings.HasPrefix(scope.ExecutionOf(q.Queue), prefix) {
			continue
		}
		sum, known := sums[q.Queue]
		if !known {
			sum.Counters = make(map[string]uint64)
		}
		add(&sum, q)
		sums[q.Queue] = sum
	}
	return sums
}

// queues lists the queues of the router, retry and dlq services, in the order in which messages
// move between them.
func (m *Mesh) queues(req wire.QueuesRequest) (all []wire.QueueInfo) {
	m.t.Helper()
	for _, of := range []struct {
		service string
		op      wire.Operation[wire.QueuesRequest, wire.QueuesPage]
	}{
		{"router", wire.OpQueues}, {"retry", wire.OpDelayedQueues}, {"dlq", wire.OpDLQQueues},
	} {
		if m.instanceCount != nil {
			all = append(all, m.queuesOfAll(of.op.Subject, req, m.instanceCount(of.service))...)
			continue
		}
		for more := true; more; {
			page := requestUntil(m, mesh.Sender(of.op), req, func(p wire.QueuesPage) bool { return len(p.Shards) == p.Total })
			all = append(all, page.Queues...)
			if more = page.More && len(page.Queues) > 0; more {
				req.After = page.Queues[len(page.Queues)-1].Queue
			}
		}
		req.After = ""
	}
	return all
}

func add(sum *wire.QueueInfo, q wire.QueueInfo) {
	sum.RateLimits = cmp.Or(sum.RateLimits, q.RateLimits)
	sum.Incompatible = cmp.Or(sum.Incompatible, q.Incompatible)
	sum.WaitsFor = append(sum.WaitsFor, q.WaitsFor...)
	sum.OldestReadyMs = max(sum.OldestReadyMs, q.OldestReadyMs)
	sum.Unserved = append(sum.Unserved, q.Unserved...)
	sum.Queue, sum.Execution, sum.Route = q.Queue, q.Execution, q.Route
	sum.Ready += q.Ready
	sum.InFlight += q.InFlight
	if q.Type != "" {
		sum.Type = q.Type
	}
	sum.Delayed += q.Delayed
	sum.Dead += q.Dead
	sum.PartialReason = cmp.Or(sum.PartialReason, q.PartialReason)
	sum.InHandover += q.InHandover
	sum.Bytes += q.Bytes
	sum.Consumers += q.Consumers
	sum.BlockedGroups += q.BlockedGroups
	for name, n := range q.Counters {
		sum.Counters[name] += n
	}
}

// DelayedInMesh returns the number of a queue's delayed messages that the mesh holds, excluding
// those on a remote broker.
func (m *Mesh) DelayedInMesh(queue string) (n int64) {
	m.t.Helper()
	page := mustRequest(m, mesh.Sender(wire.OpDelayedQueues), wire.QueuesRequest{Queue: queue})
	for _, q := range page.Queues {
		n += q.Delayed
	}
	return n
}

// AwaitIdle waits until the mesh reports that the execution has only dead letters left. The
// services are polled in turn, and one poll can miss a message that moves between two of them without
// changing a counter. AwaitIdle therefore requires two consecutive idle polls with equal counters.
//
// The result is the mesh's own claim and is no evidence that messages were handled. Tests judge
// loss, duplicates and order from what their clients recorded; see Audit.
func (m *Mesh) AwaitIdle(execution string, within time.Duration) map[string]wire.QueueInfo {
	m.t.Helper()
	var before, now map[string]wire.QueueInfo
	if !poll(within, func() bool {
		before, now = now, m.Queues(execution)
		return isIdle(before) && isIdle(now) && maps.EqualFunc(before, now, sameCounters)
	}) {
		m.t.Fatalf("not idle after %v: %+v", within, now)
	}
	return now
}

// AwaitDead waits until a route has the given number of dead letters and no other messages.
func (m *Mesh) AwaitDead(execution, route string, dead int64) {
	m.t.Helper()
	AwaitWithin(m.t, 2*Timeout, route+" to become idle", func() bool {
		q := m.Queue(execution, route)
		return q.Ready+q.InFlight+q.Delayed+q.InHandover == 0 && q.Dead == dead
	})
}

func isIdle(queues map[string]wire.QueueInfo) bool {
	for _, q := range queues {
		if q.Ready+q.InFlight+q.Delayed+q.InHandover != 0 || q.PartialReason != "" {
			return false
		}
	}
	return true
}

func sameCounters(a, b wire.QueueInfo) bool { return maps.Equal(a.Counters, b.Counters) }

// DeadLetters returns the dead letters of a queue, or of all queues if the name is empty, in the
// mesh's order and without payloads. It waits until all brokers are available. If a remote queue is long or slow
// to read, the broker's own tools show its dead letters as unacknowledged for up to 30 s afterwards.
func (m *Mesh) DeadLetters(queue string) (deadLetters []protocol.DeadLetter) {
	m.t.Helper()
	for {
		page := requestUntil(m, mesh.Sender(wire.OpDLQList), wire.DLQListRequest{
			Queue: queue, Offset: len(deadLetters), Limit: pageSize,
		}, func(p wire.DLQPage) bool { return len(p.UnavailableBrokers) == 0 })
		if page.Total > maxListedDeadLetters {
			return m.searchDeadLetters(queue)
		}
		deadLetters = append(deadLetters, page.DeadLetters...)
		if len(page.DeadLetters) == 0 || int64(len(deadLetters)) >= page.Total {
			return deadLetters
		}
	}
}

// maxListedDeadLetters is the largest queue that DeadLetters reads by offset. A remote broker reads
// every such page from the head of the queue and rejects large offsets, so larger queues are searched.
const maxListedDeadLetters = 4 * pageSize

// searchDeadLetters returns a queue's dead letters by paging with a cursor.
func (m *Mesh) searchDeadLetters(queue string) (deadLetters []protocol.DeadLetter) {
	m.t.Helper()
	for q := (wire.DLQSearchRequest{Selector: wire.DLQSelector{Queue: queue}, Limit: pageSize}); ; {
		page := requestUntil(m, admin.SearchDeadLetters, q, func(p wire.DLQSearchPage) bool { return len(p.UnavailableBrokers) == 0 })
		deadLetters = append(deadLetters, page.DeadLetters...)
		if q.After = page.Next; q.After == "" {
			return deadLetters
		}
	}
}

// OldestDeadLetters returns up to limit of a queue's oldest dead letters. It does not retry if the
// mesh is unavailable.
func (m *Mesh) OldestDeadLetters(queue string, limit int) ([]protocol.DeadLetter, error) {
	page, err := requestWithin(m, requestTimeout, mesh.Sender(wire.OpDLQList), wire.DLQListRequest{Queue: queue, Limit: limit})
	return page.DeadLetters, err
}

// DeadLetter returns one dead letter, including its payload.
func (m *Mesh) DeadLetter(id string) protocol.DeadLetter {
	m.t.Helper()
	return mustRequest(m, mesh.Sender(wire.OpDLQShow), wire.DLQShowRequest{MessageID: id})
}

// Redrive sends one redrive request and returns the number of redriven dead letters.
func (m *Mesh) Redrive(what wire.DLQOpRequest) (int64, error) {
	return m.deadLetterOp(Timeout, admin.Redrive, what)
}

// Discard sends one discard request and returns the number of discarded dead letters.
func (m *Mesh) Discard(what wire.DLQOpRequest) (int64, error) {
	return m.deadLetterOp(Timeout, admin.Discard, what)
}

// TryRedrive is like Redrive with a short timeout, for a mesh that may be unavailable. After a
// timeout, the redrive may still have happened.
func (m *Mesh) TryRedrive(what wire.DLQOpRequest) (int64, error) {
	return m.deadLetterOp(requestTimeout, admin.Redrive, what)
}

// TryDiscard is like Discard with a short timeout. See TryRedrive.
func (m *Mesh) TryDiscard(what wire.DLQOpRequest) (int64, error) {
	return m.deadLetterOp(requestTimeout, admin.Discard, what)
}

func (m *Mesh) deadLetterOp(within time.Duration, op func(context.Context, *nats.Conn, admin.Selection) (wire.DLQOpReply, error), what wire.DLQOpRequest) (int64, error) {
	reply, err := requestWithin(m, within, op, admin.Selection{
		Sources:   []admin.Source{{Queue: what.Queue, Topic: what.Topic, Execution: what.Execution}},
		MessageID: what.MessageID, All: what.All, Actor: what.Actor,
	})
	return reply.Count, err
}

// Close sends one request to close or cancel an execution.
func (m *Mesh) Close(execution string, cancel bool) (protocol.ExecutionStatus, error) {
	return m.close(Timeout, execution, cancel)
}

// TryClose is like Close with a short timeout. See TryRedrive.
func (m *Mesh) TryClose(execution string, cancel bool) (protocol.ExecutionStatus, error) {
	return m.close(requestTimeout, execution, cancel)
}

func (m *Mesh) close(within time.Duration, execution string, cancel bool) (protocol.ExecutionStatus, error) {
	return requestWithin(m, within, func(ctx context.Context, nc *nats.Conn, id string) (protocol.ExecutionStatus, error) {
		if cancel {
			return admin.CancelExecution(ctx, nc, id, clientwire.ExecutionCancelRequest{})
		}
		return admin.CloseExecution(ctx, nc, id, clientwire.ExecutionCloseRequest{})
	}, execution)
}

// Counter returns the sum of a counter over all services.
func (m *Mesh) Counter(counter string) (n uint64) {
	m.t.Helper()
	for _, s := range m.Stats() {
		n += s.Counters[counter]
	}
	return n
}

// Stats returns the counters and gauges of each service, by service name.
func (m *Mesh) Stats() map[string]wire.Stats {
	m.t.Helper()
	inbox := m.nc.NewRespInbox()
	replies, err := m.nc.SubscribeSync(inbox)
	if err != nil {
		m.t.Fatal(err)
	}
	defer func() { _ = replies.Unsubscribe() }()
	if err := m.nc.PublishRequest(wire.OpStats.Subject, inbox, []byte("{}")); err != nil {
		m.t.Fatal(err)
	}
	stats := make(map[string]wire.Stats)
	for _, service := range []string{"router", "retry", "dlq", "registry"} {
		for stats[service].Service == "" {
			msg, err := replies.NextMsg(Timeout)
			if err != nil {
				m.t.Fatalf("no stats from %s (got %v): %v", service, stats, err)
			}
			var s wire.Stats
			if err := json.Unmarshal(msg.Data, &s); err != nil {
				m.t.Fatal(err)
			}
			stats[s.Service] = s
		}
	}
	return stats
}

// ExpireWorkers deregisters the killed workers with the given name, so that a test that kills many workers in turn need
// not wait for each liveness timeout.
func (m *Mesh) ExpireWorkers(name string) {
	m.t.Helper()
	for _, w := range mustRequest(m, admin.AllWorkers, wire.WorkersRequest{}) {
		if w.Name == name {
			mustRequest(m, mesh.Sender(wire.OpDeregister), clientwire.DeregisterRequest{WorkerID: w.ID})
		}
	}
}
