package brokertest

import (
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const anHour = "3600000" // milliseconds

// publishKeyed publishes to the route "r" with the unique key "k".
func (s *suite) publishKeyed(data string, headers ...string) protocol.PublishAck {
	s.Helper()
	return s.publish("r", []byte(data), append(headers, protocol.HeaderUniqueKey, "k")...)
}

// wantKeyHeld checks that the message id holds the key of publishKeyed.
func (s *suite) wantKeyHeld(when, id string) {
	s.Helper()
	if ack := s.publishKeyed("dropped"); !ack.KeyHeld || !ack.Duplicate || ack.MessageID != id {
		s.Fatalf("%s: got %+v, want the key to be held by %s", when, ack, id)
	}
}

// takeKey checks that the key of publishKeyed is free, and returns the id of its new holder.
func (s *suite) takeKey(when string, headers ...string) string {
	s.Helper()
	ack := s.publishKeyed(when, headers...)
	if ack.KeyHeld || ack.Duplicate || ack.Replaced != "" {
		s.Fatalf("%s: got %+v, want the key to be free", when, ack)
	}
	return ack.MessageID
}

// replaceKeyed replaces the message old, and returns the id of its successor.
func (s *suite) replaceKeyed(old, data string, headers ...string) string {
	s.Helper()
	ack := s.publishKeyed(data, append(headers, protocol.HeaderUniqueReplace, "true")...)
	if ack.Duplicate || ack.Replaced != old || ack.MessageID == old {
		s.Fatalf("got %+v, want a new message that replaces %s", ack, old)
	}
	return ack.MessageID
}

func (s *suite) awaitOnlyDelayed() {
	s.Helper()
	s.await("r", "one delayed message", func(q wire.QueueInfo) bool { return q.Delayed == 1 && q.Ready+q.InFlight+q.InHandover == 0 })
}

func (s *suite) releaseDelayed(id string) {
	s.Helper()
	equal(s, "released", mustRequest[wire.DelayedOpReply](s, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{MessageID: id}).Count, 1)
}

// slowRetryWorker returns a worker of the route "r" whose retries wait for an hour.
func (s *suite) slowRetryWorker() *worker {
	s.Helper()
	spec := s.on("r")
	spec.BackoffMs = time.Hour.Milliseconds()
	return s.worker(spec)
}

// uniqueHeldWhilePending checks that a message holds its key in every state in which it waits.
func (s *suite) uniqueHeldWhilePending() {
	if !s.Capabilities.UniqueKeys {
		s.expectUnsupportedHeader(protocol.HeaderUniqueKey, "k")
		return
	}
	id := s.takeKey("first", protocol.HeaderDelayMs, anHour)
	s.wantKeyHeld("scheduled", id)
	s.awaitOnlyDelayed()
	s.releaseDelayed(id)
	s.wantKeyHeld("ready", id)
	w := s.slowRetryWorker()
	d := w.next()
	equal(s, "delivered key", d.Header.Get(protocol.HeaderUniqueKey), "")
	d.end(protocol.Failed)
	s.awaitOnlyDelayed()
	s.wantKeyHeld("in backoff", id)
	s.releaseDelayed(id)
	d = w.next()
	equal(s, "attempt", d.attempt(), 2)
	d.end(protocol.Acknowledged)
	s.awaitEmpty("r", 0)
	s.takeKey("acknowledged")
	s.await("r", "the counters", func(q wire.QueueInfo) bool {
		return q.Counters[wire.CountPublished] == 2 && q.Counters[wire.CountDeduplicated] == 3
	})
}

// uniqueSuccessor checks that one publish is stored while the holder of its key runs, and waits until the holder has
// finished, including its retries and a restart.
func (s *suite) uniqueSuccessor() {
	if !s.Capabilities.UniqueKeys {
		return
	}
	w := s.slowRetryWorker()
	first := s.takeKey("1")
	running := w.next()
	second := s.takeKey("2")
	s.wantKeyHeld("behind a running message", second)
	s.publish("r", []byte("other"))
	w.expectInOrder("other")
	running.end(protocol.Failed)
	s.await("r", "the backoff", func(q wire.QueueInfo) bool { return q.Delayed == 1 && q.InFlight == 0 })
	s.Restart(s.T)
	s.wantKeyHeld("behind a message in backoff", second)
	s.releaseDelayed(first)
	w.expect("1").end(protocol.Acknowledged)
	w.expectInOrder("2")
	equal(s, "discarded", s.awaitEmpty("r", 0).Counters[wire.CountDiscarded], 0)
}

// uniqueSuccessorFIFO checks that a successor does not stop the retry of its predecessor in the same FIFO group.
func (s *suite) uniqueSuccessorFIFO() {
	if !s.Capabilities.UniqueKeys {
		return
	}
	w := s.worker(s.fifo("r"))
	s.takeKey("1")
	running := w.next()
	s.publish("r", []byte("other"))
	s.takeKey("2")
	running.end(protocol.Failed)
	w.expect("1").end(protocol.Acknowledged)
	w.expectInOrder("other", "2")
	s.awaitEmpty("r", 0)
}

// uniqueReleased checks the other ways in which a message releases its key.
func (s *suite) uniqueReleased() {
	if !s.Capabilities.UniqueKeys {
		return
	}
	queue := scope.ScopedName(s.execution, "r")
	s.takeKey("first", protocol.HeaderDelayMs, anHour)
	equal(s, "cancelled", mustRequest[wire.DelayedOpReply](s, wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{Queue: queue}).Count, 1)
	s.takeKey("cancelled while delayed", protocol.HeaderTTL, "1")
	s.await("r", "the expiry", func(q wire.QueueInfo) bool { return q.Counters[wire.CountExpiredUnstarted] == 1 })
	s.takeKey("expired")
	equal(s, "purged", mustRequest[wire.QueuePurgeReply](s, wire.OpQueuePurge.Subject, wire.QueuePurgeRequest{Queue: queue}).Ready, 1)
	id := s.takeKey("purged")
	w := s.worker(s.on("r"))
	w.next()
	equal(s, "cancelled", mustRequest[wire.CancelReply](s, wire.OpCancel.Subject, wire.CancelRequest{MessageID: id, Queue: queue}).Running, 1)
	s.takeKey("cancelled while running")
	w.next().end(protocol.Rejected)
	s.awaitEmpty("r", 1)
	s.takeKey("dead-lettered")
}

// uniqueRedrive checks that a redrive takes a key as a publish does, and never replaces its holder.
func (s *suite) uniqueRedrive() {
	if !s.Capabilities.UniqueKeys {
		return
	}
	w, all := s.worker(s.on("r")), wire.DLQOpRequest{Queue: scope.ScopedName(s.execution, "r")}
	ids := make([]string, 5)
	for i := range ids {
		ids[i] = s.takeKey("dead-lettered")
		w.next().end(protocol.Rejected)
		s.awaitEmpty("r", int64(i+1))
	}
	for i, id := range ids[:2] {
		dead := int64(len(ids) - i - 1)
		reply := mustRequest[wire.DLQOpReply](s, wire.OpDLQRedrive.Subject, all)
		equal(s, "redriven and refused", [...]int64{reply.Count, reply.Refused}, [...]int64{1, dead})
		d := w.next()
		equal(s, "redriven", d.id(), id)
		s.takeKey("successor")
		s.publish("r", []byte("other"))
		w.expectInOrder("other")
		d.end(protocol.Acknowledged)
		w.expectInOrder("successor")
		s.awaitEmpty("r", dead)
	}
	newer := s.takeKey("newer", protocol.HeaderDelayMs, anHour)
	_, err := request[wire.DLQOpReply](s, wire.OpDLQRedrive.Subject, all)
	equal(s, "code", protocol.CodeOf(err), protocol.CodeConflict)
	s.wantKeyHeld("after a refused redrive", newer)
}

// uniqueRedriveBlocker checks that a dead letter can be redriven while the holder of its key waits for it.
func (s *suite) uniqueRedriveBlocker() {
	if !s.Capabilities.UniqueKeys {
		return
	}
	spec := s.fifo("r")
	spec.OnDeadLetter = protocol.DeadLetterBlock
	w := s.worker(spec)
	first := s.takeKey("v1")
	w.next().end(protocol.Rejected)
	s.awaitEmpty("r", 1)
	second := s.takeKey("v2")
	equal(s, "redriven", mustRequest[wire.DLQOpReply](s, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: first}).Count, 1)
	d := w.expect("v1")
	s.wantKeyHeld("while v1 runs", second)
	d.end(protocol.Acknowledged)
	w.expectInOrder("v2")
	s.awaitEmpty("r", 0)
}

// uniqueReplace checks debouncing, and that the successor of a running message waits for it.
func (s *suite) uniqueReplace() {
	if !s.Capabilities.UniqueKeys {
		return
	}
	w := s.slowRetryWorker()
	first := s.takeKey("1", protocol.HeaderDelayMs, anHour, protocol.HeaderUniqueReplace, "true", protocol.HeaderDedup, "1")
	second := s.replaceKeyed(first, "2", protocol.HeaderDelayMs, anHour)
	repeat := s.publishKeyed("1", protocol.HeaderUniqueReplace, "true", protocol.HeaderDedup, "1")
	equal(s, "a repeated publish replaces nothing", repeat.Duplicate && repeat.MessageID == first && repeat.Replaced == "", true)
	s.awaitOnlyDelayed()
	third := s.replaceKeyed(second, "3")
	running := w.next()
	equal(s, "delivered", running.id(), third)
	last := s.replaceKeyed(s.replaceKeyed(third, "4"), "5")
	s.wantKeyHeld("behind a running message", last)
	s.publish("r", []byte("other"))
	w.expectInOrder("other")
	running.end(protocol.Failed)
	w.expectInOrder("5")
	q := s.awaitEmpty("r", 0)
	equal(s, "replaced", q.Counters[wire.CountReplaced], 4)
	equal(s, "discarded", q.Counters[wire.CountDiscarded], 4)
	found := mustRequest[wire.HistoryReply](s, wire.HistorySubject("router"), wire.HistoryRequest{MessageID: first}).Histories
	isReplaced := func(e wire.HistoryEvent) bool { return e.Kind == wire.EventReplaced && e.ReplacedBy == second }
	if len(found) != 1 || found[0].UniqueKey != "k" || found[0].WorkerID != "" || !slices.ContainsFunc(found[0].Events, isReplaced) {
		s.Errorf("got the histories %+v, want one with the key k that was replaced by %s", found, second)
	}
}

// uniqueScope checks which publishes share a key, and which are refused.
func (s *suite) uniqueScope() {
	if !s.Capabilities.UniqueKeys {
		return
	}
	s.define(`{}`)
	job := clientwire.PublishJobSubject(s.execution, s.execution)
	for _, held := range []bool{false, true} {
		for _, route := range []string{"a", "b"} {
			equal(s, "key held in "+route, s.publish(route, nil, protocol.HeaderUniqueKey, "k").KeyHeld, held)
		}
		for _, function := range []string{"f", "g"} {
			ack, refused := s.tryPublish(job, nil, pairs([]string{protocol.HeaderFunction, function, protocol.HeaderUniqueKey, "k"}))
			equal(s, "error", refused, nil)
			equal(s, "key held for "+function, ack.KeyHeld, held)
		}
	}
	_, refused := s.tryPublish(clientwire.PublishTopicSubject(s.topic()), nil, nats.Header{protocol.HeaderUniqueKey: {"k"}})
	if refused == nil || refused.Code != protocol.CodeInvalidArgs {
		s.Errorf("a topic: got %v, want %s", refused, protocol.CodeInvalidArgs)
	}
	for _, c := range []struct {
		header nats.Header
		want   protocol.Code
	}{
		{nats.Header{protocol.HeaderUniqueReplace: {"true"}}, protocol.CodeInvalidArgs},
		{nats.Header{protocol.HeaderUniqueKey: {"a", "b"}}, protocol.CodeInvalidArgs},
		{nats.Header{protocol.HeaderUniqueKey: {"k"}, protocol.HeaderUniqueReplace: {"yes"}}, protocol.CodeInvalidArgs},
		{nats.Header{protocol.HeaderUniqueKey: {strings.Repeat("k", protocol.MaxUniqueKey+1)}}, protocol.CodeLimitExceeded},
		{nats.Header{strings.ToLower(protocol.HeaderUniqueKey): {"k"}}, protocol.CodeReservedHeader},
	} {
		if _, refused := s.tryPublish(clientwire.PublishQueueSubject(s.execution, "r"), nil, c.header); refused == nil || refused.Code != c.want {
			s.Errorf("%v: got %v, want %s", c.header, refused, c.want)
		}
	}
}

// uniqueScheduledFIFO checks that a FIFO queue refuses a scheduled message with a key, which could not join the end of
// its group.
func (s *suite) uniqueScheduledFIFO() {
	if !s.Capabilities.UniqueKeys {
		return
	}
	w := s.worker(s.fifo("r"))
	s.await("r", "the consumer", func(q wire.QueueInfo) bool { return q.Consumers == 1 })
	header := pairs([]string{protocol.HeaderUniqueKey, "k", protocol.HeaderDelayMs, anHour})
	if _, refused := s.tryPublish(clientwire.PublishQueueSubject(s.execution, "r"), nil, header); refused == nil || refused.Code != protocol.CodeUnsupported {
		s.Fatalf("got %v, want %s", refused, protocol.CodeUnsupported)
	}
	s.takeKey("without a delay")
	w.expectInOrder("without a delay")
}

// uniqueOverRestart checks that a restart keeps the keys of delayed messages and of a running message's
// successor.
func (s *suite) uniqueOverRestart() {
	if !s.Capabilities.UniqueKeys {
		return
	}
	scheduled := s.publish("later", nil, protocol.HeaderUniqueKey, "k", protocol.HeaderDelayMs, anHour).MessageID
	w := s.slowRetryWorker()
	first := s.takeKey("1")
	running := w.next()
	second := s.replaceKeyed(first, "2")
	s.Restart(s.T)
	s.await("r", "the running message to be recovered", func(q wire.QueueInfo) bool { return q.InFlight == 1 })
	s.await("later", "the scheduled message", func(q wire.QueueInfo) bool { return q.Delayed == 1 && q.Ready == 0 })
	equal(s, "holder", s.publish("later", nil, protocol.HeaderUniqueKey, "k").MessageID, scheduled)
	s.wantKeyHeld("after a restart", second)
	s.publish("r", []byte("other"))
	w.expectInOrder("other")
	running.end(protocol.Acknowledged)
	w.expectInOrder("2")
	equal(s, "acknowledged", s.awaitEmpty("r", 0).Counters[wire.CountAcknowledged], 3)
}
