package router_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// setExecutionState sends the state of execution e1 to every shard, as the registry does. It
// returns the numbers of remaining messages and queues.
func (f *fixture) setExecutionState(q wire.CloseRequest) (left, queues int64) {
	f.Helper()
	q.Execution = "e1"
	for i := range 4 {
		subject := wire.SubjectRouterShard + shardmap.Name("router", i) + "." + wire.VerbClose
		r, err := mesh.Request[wire.CloseReply](f.timeoutContext(), f.nc, subject, q)
		f.must(err)
		left, queues = left+r.Live, queues+r.Queues
	}
	return left, queues
}

// Purging an execution also discards its unsettled deliveries. A failed delivery that awaits the
// retry service's decision is not retried, and the outcome of a delivery still in flight is
// ignored.
func TestPurge_DiscardsUnsettledDeliveries(t *testing.T) {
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
	purged := wire.CloseRequest{State: wire.ExecutionPurged}
	f.await("only the delivery that awaits a decision to remain", func() bool { left, _ := f.setExecutionState(purged); return left == 1 })
	p.reply(running, protocol.Acknowledged)
	f.setDecider(retryImmediately)
	f.await("all messages to be discarded", func() bool { left, _ := f.setExecutionState(purged); return left == 0 })
	if went := f.receivedBy("retry"); len(went) != 0 {
		t.Errorf("retry service received %+v, want nothing", went)
	}
	if q := f.queue("r"); q.Counters[wire.CountDiscarded] != 4 || q.Counters[wire.CountAcknowledged] != 0 {
		t.Errorf("unexpected counters: %v", q.Counters)
	}
	if _, refused := f.publish("r"); refused == nil || refused.Code != protocol.CodeExecutionClosed {
		t.Errorf("publish: got %v, want EXECUTION_CLOSED", refused)
	}
	f.setExecutionState(wire.CloseRequest{State: wire.ExecutionClosed, Delete: true})
	if _, queues := f.setExecutionState(purged); queues != 1 {
		t.Errorf("got %d queues, want only the one with a consumer", queues)
	}
	p.record.Subscriptions = nil
	f.announceWorker(p.record)
	f.await("the queue to be deleted", func() bool {
		_, queues := f.setExecutionState(wire.CloseRequest{State: wire.ExecutionClosed, Delete: true})
		return queues == 0
	})
	f.setExecutionState(wire.CloseRequest{State: wire.ExecutionOpen})
	f.mustPublish("r")
	if q := f.queue("r"); q.Ready != 1 {
		t.Errorf("after reopening: got %+v, want 1 ready", q)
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
