package router_test

import (
	"maps"
	"strconv"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// framedWorker starts a worker that accepts frames, which are batches of deliveries in one NATS
// message. It unpacks them into individual messages on its deliveries channel.
func (f *fixture) framedWorker(queue string, change func(*wire.Subscription)) *fakeWorker {
	f.Helper()
	p := f.startWorker(queue, change)
	p.enableFrames(wire.DeliverSubject("local", p.record.ID+"."+wire.DeliverFrames))
	return p
}

func (p *fakeWorker) enableFrames(subject string) {
	p.f.Helper()
	p.subscribe(subject, p.unpackFrame)
	p.f.must(p.nc.Flush())
	p.record.Frames = subject
	p.f.announceWorker(p.record)
}

func (p *fakeWorker) unpackFrame(m *nats.Msg) {
	shard, _, _ := clientwire.SplitOutcome(m.Reply)
	epoch, all := frame.Deliveries(m.Data)
	for d, err := range all {
		if err != nil || epoch == 0 || d.Subscription != p.record.Subscriptions[0].ID {
			p.f.Errorf("invalid frame: epoch %d, subscription %s, error %v", epoch, d.Subscription, err)
			return
		}
		header := nats.Header{protocol.HeaderAttempt: {strconv.FormatUint(uint64(d.Attempt), 10)}, protocol.HeaderMessageID: {d.ID.String()}}
		maps.Copy(header, d.Headers)
		p.deliveries <- &nats.Msg{Subject: m.Subject, Reply: clientwire.SubjectOutcome + shard + "." + string(d.Token), Data: d.Body, Header: header}
	}
}

// replyInFrame sends outcomes in one frame. All deliveries must come from the same shard.
func (p *fakeWorker) replyInFrame(outcomes map[*nats.Msg]protocol.Outcome) {
	p.f.Helper()
	var b []byte
	var shard string
	for m, o := range outcomes {
		var token string
		shard, token, _ = clientwire.SplitOutcome(m.Reply)
		b = frame.AppendOutcome(b, &frame.Outcome{Token: token, Outcome: o, Text: "why"})
	}
	p.f.must(p.nc.Publish(clientwire.SubjectOutcome+shard+"."+clientwire.OutcomeFrame, b))
}

func TestFrames_CarryDeliveriesAndOutcomes(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	for range 4 {
		f.mustPublish("r")
	}
	p := f.framedWorker(queueOf("r"), nil)
	a, b, c, d := p.next(), p.next(), p.next(), p.next()
	p.replyInFrame(map[*nats.Msg]protocol.Outcome{
		a: protocol.Acknowledged, b: protocol.Failed, c: protocol.Rejected, d: protocol.Cancelled,
	})
	again := p.next() // the canceled delivery; the failed and rejected messages went to the retry and DLQ services
	if again.Header.Get(protocol.HeaderMessageID) != d.Header.Get(protocol.HeaderMessageID) || again.Header.Get(protocol.HeaderAttempt) != "1" {
		t.Errorf("redelivered %v, want %v", again.Header, d.Header)
	}
	p.replyInFrame(map[*nats.Msg]protocol.Outcome{again: protocol.Acknowledged, a: protocol.Failed})
	q := f.awaitEmpty("r")
	for counter, want := range map[string]uint64{
		wire.CountAcknowledged: 2, wire.CountFailed: 1, wire.CountRejected: 1, wire.CountDelivered: 5,
	} {
		if q.Counters[counter] != want {
			t.Errorf("%s is %d, want %d", counter, q.Counters[counter], want)
		}
	}
}

// If nothing subscribes to the worker's frame subject, the frame's deliveries are requeued. They
// are delivered once the worker subscribes.
func TestFrames_NoRespondersRequeuesFrame(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	for range 5 {
		f.mustPublish("r")
	}
	p := f.startWorker(queueOf("r"), func(s *wire.Subscription) { s.Concurrency = 0 })
	f.await("the worker to register", func() bool { return f.queue("r").Consumers == 1 })
	p.record.Frames = wire.DeliverSubject("local", p.record.ID+"."+wire.DeliverFrames)
	p.record.Subscriptions[0].Concurrency = 5
	p.setReport(nil) // the worker does not report its running deliveries, so only "no responders" can requeue them
	f.announceWorker(p.record)
	f.await("the deliveries to be requeued", func() bool { return f.queue("r").InFlight == 0 })
	p.enableFrames(p.record.Frames)
	for range 5 {
		p.reply(p.next(), protocol.Acknowledged)
	}
	q := f.awaitEmpty("r")
	if q.Counters[wire.CountAcknowledged] != 5 || q.Counters[wire.CountWorkerLost] != 0 {
		t.Errorf("unexpected counters: %v", q.Counters)
	}
}

// A worker can reply "no responders" to one delivery of a frame. The other deliveries stay in
// flight.
func TestFrames_NoRespondersRequeuesSingleDelivery(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	f.mustPublish("r")
	f.mustPublish("r")
	p := f.framedWorker(queueOf("r"), nil)
	a, b := p.next(), p.next()
	f.must(p.nc.PublishMsg(&nats.Msg{Subject: a.Reply, Header: nats.Header{protocol.HeaderStatus: {protocol.StatusNoResponders}}}))
	again := p.next()
	if again.Reply != a.Reply {
		t.Errorf("redelivered %s, want %s", again.Reply, a.Reply)
	}
	p.reply(again, protocol.Acknowledged)
	p.reply(b, protocol.Acknowledged)
	if q := f.awaitEmpty("r"); q.Counters[wire.CountDelivered] != 2 {
		t.Errorf("unexpected counters: %v", q.Counters)
	}
}

func TestFrames_IgnoresMalformedOutcomes(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	f.mustPublish("r")
	p := f.framedWorker(queueOf("r"), nil)
	m := p.next()
	shard, token, _ := clientwire.SplitOutcome(m.Reply)
	for _, b := range [][]byte{nil, {}, {9}, []byte("junk"), append(frame.AppendOutcome(nil, &frame.Outcome{Token: token + "x"}), 0xff)} {
		f.must(p.nc.Publish(clientwire.SubjectOutcome+shard+"."+clientwire.OutcomeFrame, b))
	}
	p.reply(m, protocol.Acknowledged)
	if q := f.awaitEmpty("r"); q.Counters[wire.CountAcknowledged] != 1 || q.Counters[wire.CountDelivered] != 1 {
		t.Errorf("unexpected counters: %v", q.Counters)
	}
}
