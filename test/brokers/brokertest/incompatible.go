package brokertest

import (
	"encoding/json"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

const (
	oldPayload   = `{"n":1}`
	newPayload   = `{"n":1,"locale":"de"}`
	unknownField = "unknown field locale"
)

// runOldVersion refuses newPayload and acknowledges every other message.
func (w *worker) runOldVersion() {
	w.consume(func(d delivery) {
		if string(d.Data) == newPayload {
			d.endWith(protocol.Incompatible, unknownField)
		} else {
			d.end(protocol.Acknowledged)
		}
	})
}

func (s *suite) awaitIncompatible(queue string, count int64, acknowledged uint64) {
	s.Helper()
	s.eventually("the incompatible messages of "+queue, func() bool {
		q := s.queueNamed(queue)
		return q.Incompatible != nil && q.Incompatible.Count == count && q.Incompatible.Error == unknownField &&
			q.Counters[wire.CountAcknowledged] == acknowledged
	})
}

// checkUpgrade checks that n refused messages let a later one pass, and then reach a new worker as first attempts.
func (s *suite) checkUpgrade(queue string, n int, start func() *worker, publish func(payload string)) {
	start().runOldVersion()
	for range n {
		publish(newPayload)
	}
	publish(oldPayload)
	s.awaitIncompatible(queue, int64(n), 1)
	w := start()
	for range n {
		d := w.next()
		equal(s, "attempt", d.attempt(), 1)
		d.end(protocol.Acknowledged)
	}
	s.expectCounters(queue, uint64(n+1), uint64(n+1), 0)
	equal(s, "incompatible messages", s.queueNamed(queue).Incompatible, nil)
}

// incompatibleRoute uses more messages than a remote broker's prefetch window holds.
func (s *suite) incompatibleRoute() {
	s.checkUpgrade(scope.ScopedName(s.execution, "r"), 300,
		func() *worker { return s.worker(s.on("r")) }, func(payload string) { s.publish("r", []byte(payload)) })
}

func (s *suite) incompatibleJob() {
	s.define(`{"max_retries": 1}`)
	s.jobWorker("other")
	s.checkUpgrade(scope.JobsQueue(s.execution), 5,
		func() *worker { return s.jobWorker("f") }, func(payload string) { s.enqueue("f", payload) })
}

// incompatibleObserver also checks that refused messages still respect the filters of a group's members.
func (s *suite) incompatibleObserver() {
	topic := s.topic()
	join := func(filter string) *worker {
		spec := observe(topic, "@g")
		spec.Filters = json.RawMessage(filter)
		return s.worker(spec)
	}
	other := join(`{"input.n":{"$eq":2}}`)
	s.checkUpgrade(groupQueue(topic, "g"), 5,
		func() *worker { return join(`{"input.n":{"$eq":1}}`) }, func(payload string) { s.publishTopic(topic, []byte(payload)) })
	equal(s, "deliveries despite the filter", len(other.deliveries), 0)
}

// incompatibleFIFO checks that a refused message blocks only its group, and that its status explains the wait.
func (s *suite) incompatibleFIFO() {
	queue := scope.ScopedName(s.execution, "r")
	s.worker(s.fifo("r")).runOldVersion()
	id := s.publish("r", []byte(newPayload), protocol.HeaderGroup, "a").MessageID
	s.publish("r", []byte(oldPayload), protocol.HeaderGroup, "a")
	s.publish("r", []byte(oldPayload), protocol.HeaderGroup, "b")
	s.awaitIncompatible(queue, 1, 1)
	s.awaitWarning(unknownField)
	s.eventually("the message's status", func() bool {
		status := s.messageStatus(scope.Handle(queue, id))
		return status.State == protocol.MessageReady && status.Reason == protocol.ReasonIncompatible && status.Error == unknownField
	})
	w := s.worker(s.fifo("r"))
	d := w.next()
	equal(s, "message", d.id(), id)
	s.awaitIncompatible(queue, 1, 1)
	d.end(protocol.Acknowledged)
	w.runOldVersion()
	s.expectCounters(queue, 3, 3, 0)
}

func (s *suite) incompatibleKeepsKey() {
	if !s.Capabilities.UniqueKeys {
		s.expectUnsupportedHeader(protocol.HeaderUniqueKey, "k")
		return
	}
	s.worker(s.on("r")).runOldVersion()
	id := s.publishKeyed(newPayload).MessageID
	s.awaitIncompatible(scope.ScopedName(s.execution, "r"), 1, 0)
	s.wantKeyHeld("after a refusal", id)
	s.replaceKeyed(id, oldPayload)
	equal(s, "incompatible messages", s.awaitEmpty("r", 0).Incompatible, nil)
}

// incompatibleGrace checks the dead letter, and that a redrive begins a new grace period.
func (s *suite) incompatibleGrace() {
	const grace = 300 * time.Millisecond
	spec := s.on("r")
	spec.IncompatibleGraceMs = grace.Milliseconds()
	s.worker(spec).runOldVersion()
	for generation, send := range []func(){
		func() { s.publish("r", []byte(newPayload)) },
		func() {
			s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Queue: scope.ScopedName(s.execution, "r")})
		},
	} {
		sent := time.Now()
		send()
		var letters []protocol.DeadLetter
		s.eventually("the dead letter", func() bool {
			letters = s.deadLetters(s.execution, "r")
			return len(letters) == 1 && int(letters[0].Generation) == generation
		})
		equal(s, "reason", letters[0].Reason, protocol.ReasonIncompatible)
		equal(s, "error", letters[0].Error, unknownField)
		equal(s, "attempts", letters[0].Attempts, 1)
		if waited := letters[0].LastFailure.Sub(sent); waited < grace-time.Millisecond { // brokers store whole milliseconds
			s.Errorf("got a dead letter after %v, want at least %v", waited, grace)
		}
	}
	equal(s, "incompatible messages", s.awaitEmpty("r", 1).Incompatible, nil)
}
