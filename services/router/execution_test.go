package router_test

import (
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/services/router"
)

// execution sends q to the shard, out of four, that owns the execution e1.
func (f *fixture) execution(q wire.ExecutionRequest) protocol.ExecutionStatus {
	f.Helper()
	q.Execution = "e1"
	shard := shardmap.Name("router", shardmap.ExecutionIndex(q.Execution, 4))
	status, err := mesh.RequestOwner[protocol.ExecutionStatus](f.timeoutContext(), f.nc, shard, wire.VerbExecution, q)
	f.must(err)
	return status
}

func (f *fixture) status() protocol.ExecutionStatus {
	f.Helper()
	return f.execution(wire.ExecutionRequest{})
}

// awaitSuccess closes the execution e1, and checks that it succeeds with n messages and no failed attempt.
func (f *fixture) awaitSuccess(n int64) {
	f.Helper()
	got := f.execution(wire.ExecutionRequest{Close: new(clientwire.Ending), WaitMs: testTimeout.Milliseconds()})
	if got.State != protocol.ExecutionSucceeded || got.ExecutionCounts != (protocol.ExecutionCounts{Published: n, Acknowledged: n}) {
		f.Errorf("got %+v, want a success with %d messages", got, n)
	}
}

// ackWithFollowUps returns an acknowledgment of m that emits n messages to the route "next".
func ackWithFollowUps(m *nats.Msg, n int) *nats.Msg {
	ack := &nats.Msg{Subject: m.Reply, Header: nats.Header{protocol.HeaderOutcome: {string(protocol.Acknowledged)}, clientwire.HeaderFollowUps: {"1"}}}
	for range n {
		ack.Data = frame.AppendFollowUp(ack.Data, &frame.FollowUp{Route: "next"})
	}
	return ack
}

// stallFollowUps fills a limit of 8 messages and its reserve. Of the 14 messages of the execution e1, two are
// follow-ups that the router then cannot store.
func (f *fixture) stallFollowUps() {
	f.Helper()
	f.startRouter("a", func(o *router.Options) { o.Limits.QueueMessages = 8 })
	p := f.startWorker(queueOf("r"), nil)
	p.setReport(nil)
	f.mustPublish("r")
	f.mustPublish("r")
	first, second := p.next(), p.next()
	f.must(p.nc.PublishMsg(ackWithFollowUps(first, 10)))
	f.await("the follow-ups to use the reserve", func() bool { return f.queue("next").Ready == 10 })
	if _, refused := f.publish("next"); refused == nil || refused.Code != protocol.CodeQuotaExceeded {
		f.Fatalf("publish: got %v, want QUOTA_EXCEEDED", refused)
	}
	f.must(p.nc.PublishMsg(ackWithFollowUps(second, 2)))
	f.await("the stall to be reported", func() bool {
		return strings.Contains(strings.Join(f.status().Warnings, " "), string(wire.StallFollowUpsRefused))
	})
}

func TestFollowUps_StallBeyondReserveWithoutAttempts(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.stallFollowUps()
	f.startWorker(queueOf("next"), nil).acknowledgeAll()
	f.awaitSuccess(14)
}

func TestCancel_DiscardsStalledFollowUps(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.stallFollowUps()
	got := f.execution(wire.ExecutionRequest{Cancel: true, WaitMs: testTimeout.Milliseconds()})
	if want := (protocol.ExecutionCounts{Published: 12, Acknowledged: 1, Discarded: 11}); got.ExecutionCounts != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// An in-flight report has no follow-ups, so the new owner must request the acknowledgment itself.
func TestFollowUps_ResentAfterFailover(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	first := f.startRouter("a", func(o *router.Options) { o.DrainTimeout = time.Millisecond })
	p := f.startWorker(queueOf("r"), nil)
	p.setReport(nil)
	f.mustPublish("r")
	m := p.next()
	f.must(first.Stop(f.timeoutContext()))

	_, token, _ := clientwire.SplitOutcome(m.Reply)
	p.setReport(&clientwire.InFlightReport{Completed: []clientwire.CompletedDelivery{{Token: token, Outcome: protocol.Acknowledged, FollowUps: true}}})
	p.subscribe(clientwire.WorkerSubject(p.record.ID, clientwire.VerbResend), func(request *nats.Msg) {
		if strings.Contains(string(request.Data), token) {
			f.check(p.nc.PublishMsg(ackWithFollowUps(m, 3)))
		}
	})
	f.must(p.nc.Flush())
	f.startWorker(queueOf("next"), nil).acknowledgeAll()
	f.startRouter("b", nil)
	f.awaitSuccess(4)
	if n := len(p.deliveries); n > 0 {
		t.Errorf("got %d redeliveries, want none", n)
	}
}

// The shard is empty when it counts, and the retry shard when it replies. A message arrives between the two.
func TestStatus_UnfinishedIfMessageArrivesDuringCount(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	p := f.startWorker(queueOf("r"), nil)
	f.mustPublish("r")
	p.reply(p.next(), protocol.Rejected)
	f.await("the dead letter", func() bool { return len(f.receivedBy("dlq")) == 1 })
	f.awaitEmpty("r")
	var arrives atomic.Bool
	f.serve(wire.SubjectDLQShard+"*."+wire.VerbHoldings, func([]byte) any { return wire.HoldingsReply{} })
	f.serve(wire.SubjectRetryShard+"*."+wire.VerbHoldings, func([]byte) any {
		if arrives.Load() {
			_, err := f.nc.Request(clientwire.PublishQueueSubject("e1", "unserved"), nil, testTimeout)
			f.check(err)
		}
		return wire.HoldingsReply{}
	})
	for _, want := range []bool{true, false} {
		arrives.Store(!want)
		if got := f.status(); got.Finished != want {
			t.Errorf("got %+v, want Finished to be %v", got, want)
		}
	}
}

// Cancelling an execution also discards its unsettled deliveries. A failed delivery that awaits the
// retry service's decision is not retried, and the outcome of a delivery still in flight is
// ignored.
func TestCancel_DiscardsUnsettledDeliveries(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.setDecider(nil)
	f.startRouter("a", nil)
	p := f.startWorker(queueOf("r"), func(s *wire.Subscription) { s.Concurrency = 2 })
	f.mustPublish("r")
	p.reply(p.next(), protocol.Failed)
	f.mustPublish("r")
	running := p.next()
	f.mustPublish("r")
	f.mustPublish("r")
	p.next()
	f.await("two in-flight deliveries", func() bool { return f.queue("r").InFlight == 2 })
	f.execution(wire.ExecutionRequest{Cancel: true})
	f.await("only the delivery that awaits a decision to remain", func() bool { return f.status().Pending() == 1 })
	p.reply(running, protocol.Acknowledged)
	f.setDecider(retryImmediately)
	f.await("all messages to be discarded", func() bool { return !f.status().DeletionPending })
	if went := f.receivedBy("retry"); len(went) != 0 {
		t.Errorf("retry service received %+v, want nothing", went)
	}
	if got := f.status(); got.Discarded != 4 || got.Acknowledged != 0 {
		t.Errorf("got %+v, want 4 discarded messages and none acknowledged", got)
	}
	if _, refused := f.publish("r"); refused == nil || refused.Code != protocol.CodeExecutionClosed {
		t.Errorf("publish: got %v, want EXECUTION_CLOSED", refused)
	}
}

// Until the retry service first starts, the shard holds scheduled messages and delivers them on
// time. Afterward the shard transfers them to the retry service.
func TestSchedule_HoldsMessagesUntilRetryServiceStarts(t *testing.T) {
	t.Parallel()
	f := newFixtureWithoutSinks(t)
	s := f.startRouter("a", nil)
	p := f.startWorker(queueOf("r"), nil)
	schedule := func(in time.Duration) time.Time {
		due := time.Now().Add(in)
		m := nats.NewMsg(clientwire.PublishQueueSubject("e1", "r"))
		m.Header.Set(protocol.HeaderDeliverAt, strconv.FormatInt(due.UnixMilli(), 10))
		reply, err := f.nc.RequestMsgWithContext(f.timeoutContext(), m)
		f.must(err)
		if refused := protocol.ParseErrorBody(reply.Data); refused != nil {
			t.Fatal(refused)
		}
		return due.Truncate(time.Millisecond)
	}
	due := schedule(400 * time.Millisecond)
	m := p.next()
	if early := time.Until(due); early > 0 {
		t.Errorf("delivered %v early", early)
	}
	p.reply(m, protocol.Acknowledged)
	schedule(time.Hour)
	f.must(s.Stop(f.timeoutContext()))
	f.startRouter("b", nil)
	schedule(2 * time.Hour)
	f.startSink("retry")
	f.startSink("dlq")
	f.await("both messages to be handed over", func() bool { return len(f.receivedBy("retry")) == 2 })
	for _, meta := range f.receivedBy("retry") {
		if meta.Attempt != 1 || meta.Due == 0 {
			t.Errorf("handed over as %+v, want attempt 1 with a due time", meta)
		}
	}
	f.awaitEmpty("r")
}
