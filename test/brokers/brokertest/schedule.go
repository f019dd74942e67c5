package brokertest

import (
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// scheduled checks that a scheduled message is not delivered early, gets all of its attempts, and
// arrives without the scheduling headers.
func (s *suite) scheduled() {
	if !s.Capabilities.Scheduling {
		s.expectUnsupportedHeader(protocol.HeaderDelayMs, "400")
		return
	}
	w := s.worker(s.on("r"))
	for _, c := range []struct {
		name, value string
		due         time.Time
	}{
		{protocol.HeaderDelayMs, "400", time.Now().Add(400 * time.Millisecond)},
		{"waybill-delay-ms", "1", time.Now().Add(time.Millisecond)},
		{protocol.HeaderDeliverAt, time.Now().Add(300 * time.Millisecond).Format(time.RFC3339Nano), time.Now().Add(300*time.Millisecond - time.Microsecond)},
		{protocol.HeaderDeliverAt, strconv.FormatInt(time.Now().Add(300*time.Millisecond).UnixMilli(), 10), time.Now().Add(299 * time.Millisecond)},
	} {
		ack := s.publish("r", []byte(c.name), c.name, c.value, "x-own", "1")
		d := w.next()
		if early := c.due.Sub(d.arrived); early > 0 {
			s.Errorf("%s %s: delivered %v early", c.name, c.value, early)
		}
		equal(s, "message", d.id(), ack.MessageID)
		equal(s, "attempt", d.attempt(), 1)
		equal(s, "own header", d.Header.Get("x-own"), "1")
		equal(s, "header", len(d.Header[c.name]), 0)
		for attempt := 1; attempt <= 3; attempt++ {
			equal(s, "attempt", d.attempt(), attempt)
			d.end(protocol.Failed)
			if attempt < 3 {
				d = w.next()
			}
		}
	}
	for _, deadLetter := range s.awaitDeadLetters("r", 4) {
		equal(s, "attempts", deadLetter.Attempts, 3)
	}
}

// scheduledPast checks that a time in the past or a zero delay causes immediate delivery.
func (s *suite) scheduledPast() {
	w := s.worker(s.on("r"))
	for _, header := range [][2]string{
		{protocol.HeaderDelayMs, "0"}, {protocol.HeaderDeliverAt, "0"}, {protocol.HeaderDeliverAt, "1999-12-31T23:59:59+01:00"},
	} {
		ack := s.publish("r", nil, header[0], header[1])
		d := w.next()
		equal(s, "message", d.id(), ack.MessageID)
		d.end(protocol.Acknowledged)
	}
	s.awaitEmpty("r", 0)
}

// scheduleRefused checks that malformed or too distant times are rejected and nothing is stored.
func (s *suite) scheduleRefused() {
	ahead := time.Now().Add(protocol.MaxSchedule + time.Hour)
	subject := clientwire.PublishQueueSubject(s.execution, "r")
	for _, h := range []nats.Header{
		{protocol.HeaderDelayMs: {"-1"}}, {protocol.HeaderDeliverAt: {"1898856000"}}, {protocol.HeaderDeliverAt: {"+1"}}, {protocol.HeaderDelayMs: {"1.5"}}, {protocol.HeaderDelayMs: {"1M"}}, {protocol.HeaderDelayMs: {""}},
		{protocol.HeaderDelayMs: {"9223372036854775807"}}, {protocol.HeaderDelayMs: {"9999999999999999999"}},
		{protocol.HeaderDeliverAt: {""}}, {protocol.HeaderDeliverAt: {"tomorrow"}}, {protocol.HeaderDeliverAt: {"2030-01-02T03:04:05"}},
		{protocol.HeaderDeliverAt: {"2030-01-02"}}, {protocol.HeaderDeliverAt: {ahead.Format(time.RFC3339)}},
		{protocol.HeaderDeliverAt: {strconv.FormatInt(ahead.UnixMilli(), 10)}}, {protocol.HeaderDeliverAt: {"9223372036854775807"}},
		{protocol.HeaderDelayMs: {"1"}, protocol.HeaderDeliverAt: {"1"}}, {protocol.HeaderDelayMs: {"1"}, "waybill-delay-MS": {"1"}},
	} {
		if _, refused := s.tryPublish(subject, nil, h); refused == nil || refused.Code != protocol.CodeInvalidArgs {
			s.Errorf("%v: got %v, want %s", h, refused, protocol.CodeInvalidArgs)
		}
	}
	equal(s, "stored", s.queue(s.execution, "r").Counters[wire.CountPublished], 0)
}

// scheduledAdmin checks that scheduled messages can be listed, released and canceled.
func (s *suite) scheduledAdmin() {
	if !s.Capabilities.Scheduling {
		s.expectUnsupportedHeader(protocol.HeaderDelayMs, "3600000")
		return
	}
	queue := scope.ScopedName(s.execution, "r")
	first := s.publish("r", []byte("1"), protocol.HeaderDelayMs, "3600000", protocol.HeaderDedup, "once")
	equal(s, "duplicate", s.publish("r", []byte("1"), protocol.HeaderDelayMs, "3600000", protocol.HeaderDedup, "once").Duplicate, true)
	s.publish("r", []byte("2"), protocol.HeaderDelayMs, strconv.FormatInt((10*365*24*time.Hour).Milliseconds(), 10))
	s.await("r", "both to be delayed", func(q wire.QueueInfo) bool { return q.Delayed == 2 && q.Ready+q.InHandover == 0 })
	list := mustRequest[wire.DelayedPage](s, wire.OpDelayedList.Subject, wire.DelayedListRequest{Queue: queue})
	if len(list.Messages) != 2 || list.Messages[0].MessageID != first.MessageID || list.Messages[0].Reason != wire.DelayScheduled || list.Messages[0].Attempt != 1 {
		s.Fatalf("got %+v, want the 2 scheduled messages", list)
	}
	w := s.worker(s.on("r"))
	equal(s, "released", mustRequest[wire.DelayedOpReply](s, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{MessageID: first.MessageID}).Count, 1)
	d := w.next()
	equal(s, "message", d.id(), first.MessageID)
	equal(s, "attempt", d.attempt(), 1)
	d.end(protocol.Acknowledged)
	equal(s, "cancelled", mustRequest[wire.DelayedOpReply](s, wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{Queue: queue}).Count, 1)
	q := s.awaitEmpty("r", 0)
	equal(s, "discarded", q.Counters[wire.CountDiscarded], 1)
	equal(s, "delivered", q.Counters[wire.CountDelivered], 1)
}

// scheduledOverRestart checks that a restart neither loses a scheduled message nor delivers it
// early.
func (s *suite) scheduledOverRestart() {
	due := time.Now().Add(2 * time.Second)
	if !s.Capabilities.Scheduling {
		s.expectUnsupportedHeader(protocol.HeaderDeliverAt, due.Format(time.RFC3339Nano))
		return
	}
	ack := s.publish("r", []byte("x"), protocol.HeaderDeliverAt, due.Format(time.RFC3339Nano))
	s.Restart(s.T)
	w := s.worker(s.on("r"))
	d := w.next()
	if early := due.Sub(d.arrived); early > 0 {
		s.Errorf("delivered %v early", early)
	}
	equal(s, "message", d.id(), ack.MessageID)
	equal(s, "attempt", d.attempt(), 1)
	d.end(protocol.Acknowledged)
	s.awaitEmpty("r", 0)
}

// scheduledInFIFO checks that builtin delivers a message that is scheduled for a FIFO route, subscriber or named queue,
// and that a remote broker refuses it and stores it in no queue.
func (s *suite) scheduledInFIFO() {
	topic := s.topic()
	observer := observe(topic, "o")
	observer.Type = protocol.TypeFIFO
	s.define(`{"type":"fifo","message_group_field":"g"}`)
	workers := []*worker{s.worker(s.fifo("r")), s.worker(observer), s.jobWorker("f")}
	s.worker(observe(topic, "concurrent"))
	s.await("r", "the consumer", func(q wire.QueueInfo) bool { return q.Consumers == 1 })
	subjects := []string{clientwire.PublishQueueSubject(s.execution, "r"), clientwire.PublishTopicSubject(topic), clientwire.PublishJobSubject(s.execution, s.execution)}
	const payload = `{"g":"x"}`
	headers := []nats.Header{{}, {}, jobHeader("f")}
	for i, subject := range subjects {
		headers[i].Set(protocol.HeaderDelayMs, "1")
		switch _, refused := s.tryPublish(subject, []byte(payload), headers[i]); {
		case s.Broker != protocol.BrokerBuiltin:
			s.unsupported(subject, refused)
		case refused != nil:
			s.Fatalf("%s: %v", subject, refused)
		default:
			workers[i].expectInOrder(payload)
		}
	}
	if s.Broker == protocol.BrokerBuiltin {
		return
	}
	for _, queue := range []string{scope.ScopedName(s.execution, "r"), s.observerQueue(topic, "o"), s.observerQueue(topic, "concurrent"), scope.JobsQueue(s.execution)} {
		equal(s, "stored in "+queue, s.queueNamed(queue).Counters[wire.CountPublished], 0)
	}
}

// publishAroundScheduled publishes a backlog and two scheduled messages to a route without a worker, and one more
// message when those are due. It returns the payloads in the order in which a FIFO queue must deliver them.
func (s *suite) publishAroundScheduled(backlog int) (want []string) {
	for i := range backlog {
		want = append(want, strconv.Itoa(i))
		s.publish("r", []byte(want[i]))
	}
	s.publish("r", []byte("S1"), protocol.HeaderDelayMs, "200")
	s.publish("r", []byte("S2"), protocol.HeaderDelayMs, "200")
	s.awaitJoined("r", backlog+2)
	s.publish("r", []byte("last"))
	return append(want, "S1", "S2", "last")
}

// awaitJoined waits until a route has the given number of ready messages, and all have their positions. On a remote
// broker, that is when the mesh stores none of their bytes.
func (s *suite) awaitJoined(route string, ready int) {
	s.await(route, "the messages to join their group", func(q wire.QueueInfo) bool {
		return q.Ready == int64(ready) && q.Delayed+q.InHandover == 0 && (s.Broker == "builtin" || q.Bytes == 0)
	})
}

// scheduledJoinsEnd checks that scheduled messages join the end of their FIFO group when they are due.
func (s *suite) scheduledJoinsEnd() {
	want := s.publishAroundScheduled(3)
	s.worker(s.fifo("r")).expectInOrder(want...)
	equal(s, "acknowledged", s.awaitEmpty("r", 0).Counters[wire.CountAcknowledged], uint64(len(want)))
}

// scheduledPositionOverRestart is like scheduledJoinsEnd, with a restart and a backlog that exceeds the prefetch window.
func (s *suite) scheduledPositionOverRestart() {
	backlog := 520
	if s.Broker == "builtin" { // it has no prefetch window
		backlog = 3
	}
	want := s.publishAroundScheduled(backlog)
	s.Restart(s.T)
	s.worker(s.fifo("r")).expectInOrder(want...)
	s.awaitEmpty("r", 0)
}

// scheduledNotDiverted checks that a diversion spares a message that joins the group later.
func (s *suite) scheduledNotDiverted() {
	spec := s.fifo("r")
	spec.OnDeadLetter = protocol.DeadLetterDivert
	id := s.publish("r", []byte("S"), protocol.HeaderDelayMs, "3600000").MessageID // before the queue is known to be FIFO
	w := s.worker(spec)
	s.publish("r", []byte("A"))
	w.next().end(protocol.Rejected)
	s.await("r", "a dead letter and a scheduled message", func(q wire.QueueInfo) bool { return q.Dead == 1 && q.Delayed == 1 && q.InHandover == 0 })
	equal(s, "released", mustRequest[wire.DelayedOpReply](s, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{MessageID: id}).Count, 1)
	w.expectInOrder("S")
	s.awaitEmpty("r", 1)
}
