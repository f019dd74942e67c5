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

// publishAroundEdit leaves the messages A, B, edited and C, in that order, in a FIFO route without a worker.
func (s *suite) publishAroundEdit() {
	w := s.worker(s.fifo("r"))
	id := s.rejectOne(w, 1, []byte("broken"))
	w.deregister()
	s.await("r", "no consumers", func(q wire.QueueInfo) bool { return q.Consumers == 0 })
	s.publish("r", []byte("A"))
	s.publish("r", []byte("B"))
	s.editDeadLetter(wire.DLQEditRequest{MessageID: id, Payload: []byte("edited"), Redrive: true})
	s.await("r", "the redrive", func(q wire.QueueInfo) bool { return q.Ready == 3 && q.Dead+q.InHandover == 0 })
	s.publish("r", []byte("C"))
}

// editJoinsEnd checks that an edited dead letter joins the end of its FIFO group when it is redriven, whether or not a
// later message follows it.
func (s *suite) editJoinsEnd() {
	s.publishAroundEdit()
	w := s.worker(s.fifo("r"))
	w.expectInOrder("A", "B", "edited", "C")
	id := s.rejectOne(w, 1, []byte("broken"))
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
	spec := s.fifo("r")
	w := s.worker(spec)
	id := s.rejectOne(w, 1, []byte("broken"))
	w.stopConsuming(spec)
	queue := scope.ScopedName(s.execution, "r")
	s.publish("r", []byte("A"))
	s.editDeadLetter(wire.DLQEditRequest{MessageID: id, Payload: []byte("edited"), Redrive: true})
	s.awaitReady(queue, 2)
	s.publish("r", []byte("S"), protocol.HeaderDelayMs, "200")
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
	w := s.worker(s.fifo("r"))
	s.rejectOne(w, 1, []byte("A"))
	s.editDeadLetter(wire.DLQEditRequest{MessageID: s.rejectOne(w, 2, []byte("broken")), Payload: []byte("B")})
	w.deregister()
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

// fifoObserver returns a new topic, the subscription of a serial observer of it, and the observer's queue.
func (s *suite) fifoObserver() (topic string, spec clientwire.SubscriptionSpec, queue string) {
	topic = s.topic()
	spec = observe(topic, "o")
	spec.Type = protocol.TypeFIFO
	return topic, spec, s.observerQueue(topic, "o")
}

// scheduledJoinsSubscriberEnd checks that a scheduled message of a topic joins the end of a FIFO subscriber's backlog.
func (s *suite) scheduledJoinsSubscriberEnd() {
	topic, spec, queue := s.fifoObserver()
	w := s.worker(spec)
	w.stopConsuming(spec)
	for _, payload := range []string{"A", "B", "C"} {
		s.publishTopic(topic, []byte(payload))
	}
	id := s.publishTopic(topic, []byte("S"), protocol.HeaderDelayMs, "3600000").MessageID
	s.eventually("the message to be delayed", func() bool {
		q := s.queueNamed(queue)
		return q.Delayed == 1 && q.InHandover == 0
	})
	equal(s, "released", mustRequest[wire.DelayedOpReply](s, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{MessageID: id}).Count, 1)
	s.awaitSubscriberJoined(queue, 4)
	s.publishTopic(topic, []byte("D"))
	w.register(spec)
	w.expectInOrder("A", "B", "C", "S", "D")
	s.publishTopic(topic, []byte("last"), protocol.HeaderDelayMs, "1")
	w.expectInOrder("last")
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
	topic, spec, queue := s.fifoObserver()
	w := s.worker(spec)
	id := s.publishTopic(topic, []byte("redriven")).MessageID
	w.next().end(protocol.Rejected)
	s.settled(queue, 1)
	w.stopConsuming(spec)
	s.publishTopic(topic, []byte("A"))
	s.publishTopic(topic, []byte("B"))
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: id}), 1)
	s.awaitReady(queue, 3)
	s.publishTopic(topic, []byte("C"))
	s.publishTopic(topic, []byte("S"), protocol.HeaderDelayMs, "200")
	s.awaitReady(queue, 5)
	w.register(spec)
	w.expectInOrder("A", "B", "redriven", "C", "S")
	s.wantCounted(s.settled(queue, 0), 0)
}
