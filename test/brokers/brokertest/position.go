package brokertest

import (
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// awaitReady waits until a queue has n ready messages and no others.
func (s *suite) awaitReady(queue string, n int64) {
	s.Helper()
	s.eventually("all messages to be ready", func() bool {
		q := s.queueNamed(queue)
		return q.Ready == n && q.Dead+q.Delayed+q.InHandover == 0
	})
}

// stopConsuming sets the concurrency of w's subscription to zero.
func (w *worker) stopConsuming(spec clientwire.SubscriptionSpec) {
	spec.Concurrency = new(0)
	w.register(spec)
}

// leaveRoute deregisters w, the only worker of route "r", and waits until the router has noticed.
func (w *worker) leaveRoute() {
	w.s.Helper()
	w.deregister()
	w.s.await("r", "no consumers", func(q wire.QueueInfo) bool { return q.Consumers == 0 })
}

// switchToFIFO replaces w, the concurrent worker of route "r", by a FIFO worker.
func (w *worker) switchToFIFO() *worker {
	w.s.Helper()
	w.leaveRoute()
	fifo := w.s.worker(w.s.fifo("r"))
	w.s.await("r", "the FIFO consumer", func(q wire.QueueInfo) bool { return q.Consumers == 1 })
	return fifo
}

// release makes a scheduled message due.
func (s *suite) release(id string) {
	s.Helper()
	equal(s, "released", mustRequest[wire.DelayedOpReply](s, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{MessageID: id}).Count, 1)
}

// publishAroundEdit leaves the messages A, B, edited and C, in that order, in a FIFO route without a worker. It returns
// the ID of the edited message.
func (s *suite) publishAroundEdit() string {
	w := s.worker(s.on("r"))
	id := s.rejectInMesh(w, 1, []byte("broken"))
	w.switchToFIFO().leaveRoute()
	s.publish("r", []byte("A"))
	s.publish("r", []byte("B"))
	s.editDeadLetter(wire.DLQEditRequest{MessageID: id, Payload: []byte("edited"), Redrive: true})
	s.await("r", "the redrive", func(q wire.QueueInfo) bool { return q.Ready == 3 && q.Dead+q.InHandover == 0 })
	s.publish("r", []byte("C"))
	return id
}

// editJoinsEnd checks that an edited dead letter joins the end of its FIFO group when it is redriven, whether or not a
// later message follows it.
func (s *suite) editJoinsEnd() {
	id := s.publishAroundEdit()
	w := s.worker(s.fifo("r"))
	w.expectInOrder("A", "B")
	w.expect("edited").end(protocol.Rejected)
	w.expectInOrder("C")
	s.awaitEmpty("r", 1)
	s.publish("r", []byte("D"))
	s.publish("r", []byte("E"))
	running := w.next()
	s.editDeadLetter(wire.DLQEditRequest{MessageID: id, Payload: []byte("last"), Redrive: true})
	s.await("r", "the redrive", func(q wire.QueueInfo) bool { return q.Ready == 2 && q.Dead+q.InHandover == 0 })
	running.end(protocol.Acknowledged)
	w.expectInOrder("E", "last")
	s.wantCounted(s.awaitEmpty("r", 0), 0)
}

// editPositionOverRestart checks that a restart does not move a redriven, edited dead letter.
func (s *suite) editPositionOverRestart() {
	s.publishAroundEdit()
	s.Restart(s.T)
	s.worker(s.fifo("r")).expectInOrder("A", "B", "edited", "C")
	s.awaitEmpty("r", 0)
}

// scheduledBehindEditOverRestart checks that a restart does not move a due message that had to wait behind an edited
// dead letter.
func (s *suite) scheduledBehindEditOverRestart() {
	spec, w := s.fifo("r"), s.worker(s.on("r"))
	id := s.rejectInMesh(w, 1, []byte("broken"))
	scheduled := s.publish("r", []byte("S"), protocol.HeaderDelayMs, anHour).MessageID
	w = w.switchToFIFO()
	w.stopConsuming(spec)
	queue := scope.ScopedName(s.execution, "r")
	s.publish("r", []byte("A"))
	s.editDeadLetter(wire.DLQEditRequest{MessageID: id, Payload: []byte("edited"), Redrive: true})
	s.await("r", "the redrive", func(q wire.QueueInfo) bool { return q.Ready == 2 && q.Delayed == 1 && q.Dead+q.InHandover == 0 })
	s.release(scheduled)
	s.awaitReady(queue, 3)
	s.publish("r", []byte("D"))
	w.register(spec)
	w.expectInOrder("A")
	d := w.next()
	equal(s, "payload", string(d.Data), "edited")
	w.stopConsuming(spec)
	d.end(protocol.Acknowledged)
	s.await("r", "two acknowledgments", func(q wire.QueueInfo) bool { return q.Counters[wire.CountAcknowledged] == 2 })
	w.deregister()
	s.Restart(s.T)
	s.worker(spec).expectInOrder("S", "D")
	s.awaitEmpty("r", 0)
}

// redriveKeepsOrderOrIsRefused checks that a bulk redrive does not reorder a FIFO group whose dead letters are partly
// in the mesh and partly on a remote broker, and that the remedy in its refusal works.
func (s *suite) redriveKeepsOrderOrIsRefused() {
	w := s.worker(s.on("r"))
	s.rejectOne(w, 1, []byte("A"))
	s.rejectInMesh(w, 2, []byte("B"))
	w.switchToFIFO().deregister()
	all := wire.TaskStartRequest{Selector: wire.DLQSelector{Execution: s.execution}}
	if s.Broker == "builtin" {
		s.awaitTask(mustRequest[wire.Task](s, wire.OpTaskRedrive.Subject, all))
		s.worker(s.fifo("r")).expectInOrder("A", "B")
		return
	}
	_, err := request[wire.DLQOpReply](s, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Execution: s.execution})
	equal(s, "code", protocol.CodeOf(err), protocol.CodeConflict)
	if _, err = request[wire.Task](s, wire.OpTaskRedrive.Subject, all); protocol.CodeOf(err) != protocol.CodeConflict {
		s.Fatalf("task: got %v, want %s", err, protocol.CodeConflict)
	}
	_, rest, _ := strings.Cut(err.Error(), "--until ")
	until, _, _ := strings.Cut(rest, " ")
	first := all
	if first.Selector.Until, err = time.Parse(time.RFC3339, until); err != nil {
		s.Fatal(err)
	}
	w = s.worker(s.fifo("r"))
	equal(s, "redriven first", s.awaitTask(mustRequest[wire.Task](s, wire.OpTaskRedrive.Subject, first)).Done, 1)
	w.expectInOrder("A")
	equal(s, "redriven next", s.awaitTask(mustRequest[wire.Task](s, wire.OpTaskRedrive.Subject, all)).Done, 1)
	w.expectInOrder("B")
}

// scheduleForFIFOObserver schedules the message S for an observer of a new topic, which then becomes serial. It returns
// the topic, the observer's serial subscription and its queue, and the ID of S.
func (s *suite) scheduleForFIFOObserver() (topic string, spec clientwire.SubscriptionSpec, queue, id string) {
	topic = s.topic()
	spec, queue = observe(topic, "o"), s.observerQueue(topic, "o")
	w := s.worker(spec)
	id = s.publishTopic(topic, []byte("S"), protocol.HeaderDelayMs, anHour).MessageID
	w.deregister()
	s.eventually("a delayed message and no consumers", func() bool {
		q := s.queueNamed(queue)
		return q.Delayed == 1 && q.InHandover == 0 && q.Consumers == 0
	})
	spec.Type = protocol.TypeFIFO
	return topic, spec, queue, id
}

// scheduledJoinsSubscriberEnd checks that a scheduled message of a topic joins the end of a FIFO subscriber's backlog.
func (s *suite) scheduledJoinsSubscriberEnd() {
	topic, spec, queue, id := s.scheduleForFIFOObserver()
	w := s.worker(spec)
	w.stopConsuming(spec)
	for _, payload := range []string{"A", "B", "C"} {
		s.publishTopic(topic, []byte(payload))
	}
	s.release(id)
	s.awaitSubscriberJoined(queue, 4)
	s.publishTopic(topic, []byte("D"))
	w.register(spec)
	w.expectInOrder("A", "B", "C", "S", "D")
	s.settled(queue, 0)
}

// awaitSubscriberJoined waits until a subscriber has n ready messages, and all have their positions. A broker that
// stores a topic apart from its subscribers' queues leaves some of them in the mesh.
func (s *suite) awaitSubscriberJoined(queue string, n int64) {
	s.Helper()
	s.awaitReady(queue, n)
	s.eventually("the messages to reach the broker", func() bool {
		return s.Broker == "builtin" || s.Broker == "pulsar" || s.queueNamed(queue).Bytes == 0
	})
}

// redriveJoinsSubscriberEnd checks that a redriven dead letter joins the end of a FIFO subscriber's backlog, and stays
// ahead of a scheduled message that joins later.
func (s *suite) redriveJoinsSubscriberEnd() {
	topic, spec, queue, scheduled := s.scheduleForFIFOObserver()
	w := s.worker(spec)
	await := func(ready, dead int64) {
		s.Helper()
		s.eventually("the messages to settle", func() bool {
			q := s.queueNamed(queue)
			return q.Ready == ready && q.Dead == dead && q.Delayed == 1 && q.InFlight+q.InHandover == 0
		})
	}
	id := s.publishTopic(topic, []byte("redriven")).MessageID
	w.next().end(protocol.Rejected)
	await(0, 1)
	w.stopConsuming(spec)
	s.publishTopic(topic, []byte("A"))
	s.publishTopic(topic, []byte("B"))
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: id}), 1)
	await(3, 0)
	s.publishTopic(topic, []byte("C"))
	s.release(scheduled)
	s.awaitReady(queue, 5)
	w.register(spec)
	w.expectInOrder("A", "B", "redriven", "C", "S")
	s.wantCounted(s.settled(queue, 0), 0)
}
