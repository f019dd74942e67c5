package brokertest

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	testTimeout     = 3 * time.Minute        // only prevents hangs; no test measures time with it
	requestTimeout  = 10 * time.Second       // a possibly lost request is retried after this time
	minPollInterval = 10 * time.Millisecond  // the initial polling interval
	maxPollInterval = 160 * time.Millisecond // the limit of the polling backoff
	quietPeriod     = 300 * time.Millisecond // how long to watch for an event that must not happen
)

// suite holds the state of one test case.
type suite struct {
	*testing.T
	Target
	users
	execution string
	topics    []string
	permitted context.Context //nolint:containedctx // ends with the case, or when NATS denies a subject
	deny      context.CancelCauseFunc
}

func newSuite(t *testing.T, target Target, caseName string) *suite {
	s := &suite{T: t, Target: target, execution: "e" + nuid.Next()}
	s.permitted, s.deny = context.WithCancelCause(t.Context())
	s.Cleanup(s.failIfDenied)
	s.logIn(caseName)
	s.Cleanup(s.logQueuesOnFailure)
	return s
}

// logQueuesOnFailure logs the state of the test's queues if the test has failed.
func (s *suite) logQueuesOnFailure() {
	if !s.Failed() {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	requested := []wire.QueuesRequest{{Execution: s.execution}, {Queue: scope.JobsQueue(s.execution)}}
	for _, topic := range s.topics {
		requested = append(requested, wire.QueuesRequest{Topic: topic})
	}
	for _, q := range requested {
		for _, subject := range queueSubjects {
			page, err := meshtest.Gather[json.RawMessage](ctx, s.operator.nc, subject, q, 0)
			s.Logf("%s of %+v: %s %v", subject, q, page, err)
		}
	}
}

// callContext returns a context for one call, limited by testTimeout. It also ends if NATS denies
// a subject to one of the case's users, because the call would then get no reply.
func (s *suite) callContext() context.Context {
	ctx, cancel := context.WithTimeout(s.permitted, testTimeout)
	s.Cleanup(cancel)
	return ctx
}

// publish publishes to a route of the test's execution and expects it to be
// stored.
func (s *suite) publish(route string, data []byte, headers ...string) protocol.PublishAck {
	s.Helper()
	return s.publishTo(s.execution, route, data, headers...)
}

func (s *suite) publishTo(execution, route string, data []byte, headers ...string) protocol.PublishAck {
	s.Helper()
	ack, refused := s.tryPublish(clientwire.PublishQueueSubject(execution, route), data, pairs(headers))
	if refused != nil {
		s.Fatalf("publishing to %s of %s: %v", route, execution, refused)
	}
	return ack
}

// tryPublish publishes a message and returns the acknowledgment or the mesh's error.
func (s *suite) tryPublish(subject string, data []byte, headers nats.Header) (protocol.PublishAck, *protocol.Error) {
	s.Helper()
	m := &nats.Msg{Subject: s.producer.subject(subject), Data: data, Header: headers}
	var response *nats.Msg
	s.eventually("a reply to a publish", func() bool {
		var err error
		response, err = s.producer.nc.RequestMsgWithContext(s.callContext(), m)
		if err != nil && !errors.Is(err, nats.ErrNoResponders) {
			s.Fatalf("publishing on %s: %v", subject, err)
		}
		return err == nil
	})
	if refused := protocol.ParseErrorBody(response.Data); refused != nil {
		return protocol.PublishAck{}, refused
	}
	var ack protocol.PublishAck
	if err := json.Unmarshal(response.Data, &ack); err != nil {
		s.Fatalf("invalid publish acknowledgment %q: %v", response.Data, err)
	}
	return ack, nil
}

func pairs(headers []string) nats.Header {
	h := nats.Header{}
	for i := 0; i+1 < len(headers); i += 2 {
		h[headers[i]] = []string{headers[i+1]}
	}
	return h
}

// request sends a request to a service as the least privileged user that may send it.
func request[R any](s *suite, subject string, q any) (R, error) {
	return mesh.Request[R](s.callContext(), s.userFor(subject).nc, subject, q)
}

// mustRequest sends a request to a service and fails the test on an error.
func mustRequest[R any](s *suite, subject string, q any) R {
	s.Helper()
	r, err := request[R](s, subject, q)
	if err != nil {
		s.Fatalf("request on %s: %v", subject, err)
	}
	return r
}

// registryRequest is like mustRequest, but repeats the request while the registry reports UNAVAILABLE, as
// the protocol requires of clients.
func registryRequest[R any](s *suite, subject string, q any) (r R) {
	s.Helper()
	s.eventually("a reply on "+subject, func() bool {
		var err error
		if r, err = request[R](s, subject, q); err != nil && protocol.CodeOf(err) != protocol.CodeUnavailable {
			s.Fatalf("request on %s: %v", subject, err)
		}
		return err == nil
	})
	return r
}

// queue returns the state of a queue, summed over all services.
func (s *suite) queue(execution, route string) wire.QueueInfo {
	s.Helper()
	return s.queueNamed(scope.ScopedName(execution, route))
}

func (s *suite) queueNamed(name string) wire.QueueInfo {
	s.Helper()
	sum := wire.QueueInfo{Queue: name, Counters: map[string]uint64{}}
	for _, subject := range queueSubjects {
		for _, q := range s.queues(subject, wire.QueuesRequest{Queue: name}) {
			add(&sum, q)
		}
	}
	return sum
}

// queueSubjects are the queue-listing subjects of the router, retry and dlq services.
var queueSubjects = []string{wire.OpQueues.Subject, wire.OpDelayedQueues.Subject, wire.OpDLQQueues.Subject}

// queues lists a service's queues. It retries while the service or one of its shards is
// unavailable.
func (s *suite) queues(subject string, q wire.QueuesRequest) []wire.QueueInfo {
	s.Helper()
	var pages []wire.QueuesPage
	s.eventually("a reply on "+subject, func() bool {
		ctx, cancel := context.WithTimeout(s.Context(), requestTimeout)
		defer cancel()
		var err error
		pages, err = meshtest.GatherUntil(ctx, s.operator.nc, subject, q, time.Second, coverAllShards)
		if code := protocol.CodeOf(err); err != nil && code != protocol.CodeUnavailable && code != protocol.CodeTimeout {
			s.Fatalf("listing queues: %v", err)
		}
		return err == nil && coverAllShards(pages)
	})
	var queues []wire.QueueInfo
	for _, page := range pages {
		queues = append(queues, page.Queues...)
	}
	return queues
}

// coverAllShards reports whether the replies cover each of their service's shards exactly once.
func coverAllShards(pages []wire.QueuesPage) bool {
	shards := 0
	for _, page := range pages {
		shards += len(page.Shards)
	}
	missing, _ := wire.MissingShards(pages)
	return len(pages) > 0 && missing == 0 && shards == pages[0].Total
}

func add(sum *wire.QueueInfo, q wire.QueueInfo) {
	sum.Topic = q.Topic
	if !q.DetachedAt.IsZero() {
		sum.DetachedAt, sum.Receiving, sum.RetainedUntil, sum.Retention = q.DetachedAt, q.Receiving, q.RetainedUntil, q.Retention
	}
	sum.Ready += q.Ready
	sum.Bytes += q.Bytes
	sum.InFlight += q.InFlight
	sum.Delayed += q.Delayed
	sum.Dead += q.Dead
	sum.OldestReadyMs = max(sum.OldestReadyMs, q.OldestReadyMs)
	sum.PartialReason = cmp.Or(sum.PartialReason, q.PartialReason)
	sum.InHandover += q.InHandover
	sum.Consumers += q.Consumers
	sum.Paused = sum.Paused || q.Paused
	sum.Type = cmp.Or(sum.Type, q.Type)
	sum.Incompatible = cmp.Or(sum.Incompatible, q.Incompatible)
	sum.WaitsFor = append(sum.WaitsFor, q.WaitsFor...)
	sum.RateLimits = cmp.Or(sum.RateLimits, q.RateLimits)
	sum.Groups += q.Groups
	sum.HeldGroups += q.HeldGroups
	sum.BlockedGroups += q.BlockedGroups
	sum.Unserved = append(sum.Unserved, q.Unserved...)
	for name, n := range q.Counters {
		sum.Counters[name] += n
	}
}

// await waits until the route's queue satisfies f.
func (s *suite) await(route, what string, f func(q wire.QueueInfo) bool) wire.QueueInfo {
	s.Helper()
	var q wire.QueueInfo
	s.eventually(what, func() bool {
		q = s.queue(s.execution, route)
		return f(q)
	})
	return q
}

// wantReady checks that a queue has n ready messages. The builtin broker must report them
// immediately; a remote broker's count may lag behind its confirmations.
func (s *suite) wantReady(queue string, n int64) wire.QueueInfo {
	s.Helper()
	q := s.queueNamed(queue)
	if s.Capabilities.ExternalProducers {
		s.eventually(fmt.Sprintf("%d ready in %s", n, queue), func() bool {
			q = s.queueNamed(queue)
			return q.Ready == n
		})
	}
	equal(s, "ready in "+queue, q.Ready, n)
	return q
}

// awaitEmpty waits until a route has the given number of dead letters and no other messages.
func (s *suite) awaitEmpty(route string, dead int64) wire.QueueInfo {
	s.Helper()
	return s.settled(scope.ScopedName(s.execution, route), dead)
}

// settled waits until a queue has the given number of dead letters and no other messages. The
// services are polled in turn and could miss a message that is moving from one to another, so two
// consecutive polls must find no other message and have equal counters.
func (s *suite) settled(queue string, dead int64) wire.QueueInfo {
	s.Helper()
	isEmpty := func(q wire.QueueInfo) bool {
		return q.Ready+q.InFlight+q.Delayed+q.InHandover == 0 && q.PartialReason == "" && q.Dead == dead
	}
	var before, now wire.QueueInfo
	s.eventually(fmt.Sprintf("%s to be empty except for %d dead letters", queue, dead), func() bool {
		before, now = now, s.queueNamed(queue)
		return isEmpty(before) && isEmpty(now) && maps.Equal(before.Counters, now.Counters)
	})
	return now
}

// listDeadLetters lists dead letters. It retries while a broker is unavailable.
func (s *suite) listDeadLetters(q wire.DLQListRequest) (page wire.DLQPage) {
	s.Helper()
	s.eventually(fmt.Sprintf("the brokers to be available for dead letter request %+v", q), func() bool {
		page = mustRequest[wire.DLQPage](s, wire.OpDLQList.Subject, q)
		return len(page.UnavailableBrokers) == 0
	})
	return page
}

// deadLetters returns the dead letters of a route, including their payloads.
func (s *suite) deadLetters(execution, route string) []protocol.DeadLetter {
	s.Helper()
	page := s.listDeadLetters(wire.DLQListRequest{Queue: scope.ScopedName(execution, route)})
	whole := make([]protocol.DeadLetter, 0, len(page.DeadLetters))
	for _, l := range page.DeadLetters {
		whole = append(whole, mustRequest[protocol.DeadLetter](s, wire.OpDLQShow.Subject, wire.DLQShowRequest{MessageID: l.MessageID}))
	}
	return whole
}

// awaitDeadLetters waits for n dead letters.
func (s *suite) awaitDeadLetters(route string, n int) []protocol.DeadLetter {
	s.Helper()
	s.await(route, "dead letters", func(q wire.QueueInfo) bool { return q.Dead >= int64(n) })
	deadLetters := s.deadLetters(s.execution, route)
	if len(deadLetters) != n {
		s.Fatalf("%d dead letters, want %d", len(deadLetters), n)
	}
	return deadLetters
}

// eventually waits until f is true.
func (s *suite) eventually(what string, f func() bool) {
	s.Helper()
	deadline := time.NewTimer(testTimeout)
	defer deadline.Stop()
	for pause := minPollInterval; !f(); pause = min(2*pause, maxPollInterval) {
		select {
		case <-time.After(pause):
		case <-deadline.C:
			s.Fatalf("waited %v for %s", testTimeout, what)
		}
	}
}

// retryWithLongerWait calls try with increasing wait times until it observes a transient state. On
// a slow machine, a short wait can elapse before the state is observed. Each call gets its own
// route.
func (s *suite) retryWithLongerWait(what string, first time.Duration, try func(route string, wait time.Duration) (seen bool)) {
	s.Helper()
	const attempts, longer = 3, 4
	wait := first
	for n := range attempts {
		if try(fmt.Sprint("r", n), wait) {
			return
		}
		s.Logf("%s: not observed within %v", what, wait)
		wait *= longer
	}
	s.Fatalf("never observed: %s", what)
}

// awaitBeforeDelivery waits until a queue satisfies f or w receives a delivery. It reports whether
// f was satisfied.
func (s *suite) awaitBeforeDelivery(w *worker, route, what string, f func(q wire.QueueInfo) bool) (seen bool) {
	s.Helper()
	s.eventually(what, func() bool {
		seen = f(s.queue(s.execution, route))
		return seen || len(w.deliveries) > 0
	})
	return seen
}

// consistently fails the test unless f stays true for quietPeriod.
func (s *suite) consistently(what string, f func() bool) {
	s.Helper()
	end := time.NewTimer(quietPeriod)
	defer end.Stop()
	t := time.NewTicker(minPollInterval)
	defer t.Stop()
	for {
		if !f() {
			s.Fatalf("condition did not hold: %s", what)
		}
		select {
		case <-t.C:
		case <-end.C:
			return
		}
	}
}

func equal[T comparable](s *suite, what string, got, want T) {
	s.Helper()
	if got != want {
		s.Errorf("%s: got %v, want %v", what, got, want)
	}
}
