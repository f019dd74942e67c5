package brokertest

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// pausedWorker starts a FIFO worker and pauses its empty queue. The queue exists only once the router
// has learned of the worker, which can be after the registration has returned.
func (s *suite) pausedWorker(route string) *worker {
	s.Helper()
	w := s.worker(s.fifo(route))
	s.await(route, "the consumer", func(q wire.QueueInfo) bool { return q.Consumers == 1 })
	s.setPaused(wire.OpQueuePause.Subject, wire.QueuePauseRequest{Queue: scope.ScopedName(s.execution, route)}, 1)
	return w
}

// setPaused sends a pause or resume request and checks the number of changed queues.
func (s *suite) setPaused(subject string, q wire.QueuePauseRequest, changed int) {
	s.Helper()
	equal(s, "queues changed by "+subject, mustRequest[wire.QueuePauseReply](s, subject, q).Changed, changed)
}

// publishNumbered publishes the payloads 0 to n-1 to route "r" and returns the message IDs.
func (s *suite) publishNumbered(n int, headers ...string) []string {
	s.Helper()
	ids := make([]string, n)
	for i := range ids {
		ids[i] = s.publish("r", []byte(strconv.Itoa(i)), headers...).MessageID
	}
	return ids
}

// expectInOrder acknowledges the next deliveries, which must be first attempts with the given payloads.
func (w *worker) expectInOrder(payloads ...string) {
	w.s.Helper()
	for _, want := range payloads {
		d := w.next()
		equal(w.s, "payload", string(d.Data), want)
		equal(w.s, "attempt", d.attempt(), 1)
		d.end(protocol.Acknowledged)
	}
}

func (s *suite) peek(queue string, limit int) (page wire.PeekPage, payloads string) {
	s.Helper()
	page = mustRequest[wire.PeekPage](s, wire.OpQueuePeek.Subject, wire.PeekRequest{Queue: queue, Limit: limit})
	all := make([]string, len(page.Messages))
	for i, m := range page.Messages {
		all[i] = string(m.Payload)
	}
	return page, strings.Join(all, " ")
}

// cancel cancels a message and checks the numbers of its canceled copies. None may be delayed.
func (s *suite) cancel(id string, ready, running int64) {
	s.Helper()
	r := mustRequest[wire.CancelReply](s, wire.OpCancel.Subject, wire.CancelRequest{MessageID: id, Actor: "alice"})
	equal(s, "cancelled ready, delayed and running copies", [3]int64{r.Ready, r.Delayed, r.Running}, [3]int64{ready, 0, running})
}

// shardSubject returns the subject of a verb on the router shard that owns a route's queue.
func (s *suite) shardSubject(route, verb string) string {
	s.Helper()
	shards := registryRequest[wire.Storage](s, wire.OpStorage.Subject, wire.StorageRequest{}).Shards["router"]
	return wire.SubjectRouterShard + shardhost.NewRouterShards(shards).ForQueue(scope.ScopedName(s.execution, route)) + "." + verb
}

// expectCanceledInHistory checks that the history of a message of the given route ends with its
// cancellation and names the actor. It searches the brokers only for the route's shard, because the
// queues of all other cases would make the search slow.
func (s *suite) expectCanceledInHistory(route, id string) {
	s.Helper()
	q, actor := wire.HistoryRequest{MessageID: id}, "alice"
	if s.AddUser != nil {
		actor = s.userFor(wire.OpCancel.Subject).name
	}
	all := slices.Concat(
		mustRequest[wire.HistoryReply](s, wire.HistorySubject("router"), q).Histories,
		mustRequest[wire.HistoryReply](s, wire.HistorySubject("retry"), q).Histories,
		mustRequest[wire.BrokerHistory](s, s.shardSubject(route, wire.VerbBrokerHistory), q).Histories,
	)
	i := slices.IndexFunc(all, func(h wire.History) bool { return h.FinalState == wire.CountDiscarded && len(h.Events) > 0 })
	if i < 0 {
		s.Fatalf("got histories %+v, want one that ends as discarded and has events", all)
	}
	last := all[i].Events[len(all[i].Events)-1]
	equal(s, "last event and its actor", last.Kind+" "+last.Actor, wire.EventCancelled+" "+actor)
}

// pauseAndResume checks that a paused queue accepts publishes and outcomes, delivers nothing, and keeps
// its order.
func (s *suite) pauseAndResume() {
	selected := wire.QueuePauseRequest{Queue: scope.ScopedName(s.execution, "r")}
	w := s.worker(s.fifo("r"))
	s.publishNumbered(3, protocol.HeaderGroup, "g")
	running := w.next()
	s.setPaused(wire.OpQueuePause.Subject, selected, 1)
	s.setPaused(wire.OpQueuePause.Subject, selected, 0)
	s.publish("r", []byte("3"), protocol.HeaderGroup, "g") // the prefetched messages must return ahead of this one
	running.end(protocol.Acknowledged)
	q := s.await("r", "the outcome to be applied", func(q wire.QueueInfo) bool { return q.Ready == 3 && q.InFlight == 0 })
	equal(s, "paused", q.Paused, true)
	equal(s, "consumers", q.Consumers, 1)
	s.consistently("no delivery while paused", func() bool { return len(w.deliveries) == 0 })
	s.setPaused(wire.OpQueueResume.Subject, wire.QueuePauseRequest{Execution: s.execution}, 1)
	w.expectInOrder("1", "2", "3")
	equal(s, "paused after resuming", s.awaitEmpty("r", 0).Paused, false)
}

// controlsOfEveryKind pauses, purges and resumes the queues of an observer, a consumer group and jobs.
func (s *suite) controlsOfEveryKind() {
	topic, jobs := s.topic(), scope.JobsQueue(s.execution)
	s.define(`{}`)
	workers := []*worker{s.worker(observe(topic, "o")), s.worker(observe(topic, "@g")), s.jobWorker("f")}
	queues := []string{s.observerQueue(topic, "o"), groupQueue(topic, "g"), jobs}
	s.setPaused(wire.OpQueuePause.Subject, wire.QueuePauseRequest{Topic: topic}, 2)
	s.setPaused(wire.OpQueuePause.Subject, wire.QueuePauseRequest{Queue: jobs}, 1)
	s.publishTopic(topic, []byte("1"))
	s.enqueue("f", "1")
	for _, queue := range queues {
		equal(s, "paused: "+queue, s.wantReady(queue, 1).Paused, true)
	}
	equal(s, "purge of the topic", mustRequest[wire.QueuePurgeReply](s, wire.OpQueuePurge.Subject, wire.QueuePurgeRequest{Topic: topic}), wire.QueuePurgeReply{Queues: 2, Ready: 2})
	equal(s, "purge of the jobs", mustRequest[wire.QueuePurgeReply](s, wire.OpQueuePurge.Subject, wire.QueuePurgeRequest{Queue: jobs}), wire.QueuePurgeReply{Queues: 1, Ready: 1})
	s.publishTopic(topic, []byte("2"))
	s.enqueue("f", "2")
	s.setPaused(wire.OpQueueResume.Subject, wire.QueuePauseRequest{Topic: topic}, 2)
	s.setPaused(wire.OpQueueResume.Subject, wire.QueuePauseRequest{Queue: jobs}, 1)
	running := make([]delivery, len(workers))
	for i, w := range workers {
		running[i] = w.next()
		equal(s, "payload in "+queues[i], string(running[i].Data), "2")
	}
	s.cancel(running[0].id(), 0, 2)
	s.cancel(running[2].id(), 0, 1)
	for _, queue := range queues {
		equal(s, "discarded from "+queue, s.settled(queue, 0).Counters[wire.CountDiscarded], 2)
	}
}

// pausedOverRestart checks that a pause survives a restart, and that stored messages can then be read.
func (s *suite) pausedOverRestart() {
	selected := wire.QueuePauseRequest{Queue: scope.ScopedName(s.execution, "r")}
	w := s.pausedWorker("r")
	s.publishNumbered(2, protocol.HeaderGroup, "g")
	s.Restart(s.T)
	q := s.await("r", "the consumer", func(q wire.QueueInfo) bool { return q.Consumers == 1 && q.Ready == 2 })
	equal(s, "paused", q.Paused, true)
	if s.Capabilities.ReadyAdmin {
		_, payloads := s.peek(selected.Queue, 0)
		equal(s, "peeked", payloads, "0 1")
	}
	s.consistently("no delivery while paused", func() bool { return len(w.deliveries) == 0 })
	s.setPaused(wire.OpQueueResume.Subject, selected, 1)
	w.expectInOrder("0", "1")
}

// peekChangesNothing checks that a peek returns messages in delivery order and has no side effects.
func (s *suite) peekChangesNothing() {
	queue := scope.ScopedName(s.execution, "r")
	w := s.pausedWorker("r")
	ids := s.publishNumbered(5, protocol.HeaderGroup, "g", "x-own", "kept")
	before := fmt.Sprint(s.wantReady(queue, 5).Counters)
	for range 2 {
		if !s.Capabilities.ReadyAdmin {
			_, err := request[wire.PeekPage](s, wire.OpQueuePeek.Subject, wire.PeekRequest{Queue: queue, Limit: 3})
			s.unsupported("a peek inside the broker", protocol.AsError(err))
			continue
		}
		page, payloads := s.peek(queue, 3)
		equal(s, "more", page.More, true)
		equal(s, "partial reason", page.PartialReason, "")
		if payloads != "0 1 2" {
			s.Fatalf("peeked: got %q, want %q", payloads, "0 1 2")
		}
		if m := page.Messages[0]; m.MessageID != ids[0] || m.Attempt != 1 || m.Group != "g" || !slices.Equal(m.Headers["x-own"], []string{"kept"}) {
			s.Errorf("got first message %+v, want attempt 1 of %s with its group and header", m, ids[0])
		}
	}
	equal(s, "counters", fmt.Sprint(s.wantReady(queue, 5).Counters), before)
	s.setPaused(wire.OpQueueResume.Subject, wire.QueuePauseRequest{Queue: queue}, 1)
	running := w.next()
	equal(s, "peeked", s.awaitPrefetched(queue, 4), "1 2 3 4")
	running.end(protocol.Acknowledged)
	w.expectInOrder("1", "2", "3", "4")
}

// purgeKeepsRunningAndDelayed checks which messages a purge deletes, and that it counts them.
func (s *suite) purgeKeepsRunningAndDelayed() {
	const backlog = 300 // more than one prefetch window
	spec := s.on("r")
	spec.Concurrency = new(1)
	w := s.worker(spec)
	s.publish("r", []byte("running"))
	running := w.next()
	s.publish("r", []byte("scheduled"), protocol.HeaderDelayMs, "3600000")
	s.publishNumbered(backlog)
	s.await("r", "the backlog", func(q wire.QueueInfo) bool { return q.Ready == backlog && q.Delayed == 1 })
	purge := wire.QueuePurgeRequest{Execution: s.execution}
	equal(s, "purge", mustRequest[wire.QueuePurgeReply](s, wire.OpQueuePurge.Subject, purge), wire.QueuePurgeReply{Queues: 1, Ready: backlog})
	s.await("r", "the other messages to remain", func(q wire.QueueInfo) bool { return q.Ready == 0 && q.InFlight == 1 && q.Delayed == 1 })
	running.end(protocol.Acknowledged)
	s.publish("r", []byte("later"))
	w.expectInOrder("later")
	purge.Delayed = true
	equal(s, "purge with delayed messages", mustRequest[wire.QueuePurgeReply](s, wire.OpQueuePurge.Subject, purge), wire.QueuePurgeReply{Queues: 1, Delayed: 1})
	q := s.awaitEmpty("r", 0)
	equal(s, "acknowledged", q.Counters[wire.CountAcknowledged], 2)
	equal(s, "discarded", q.Counters[wire.CountDiscarded], backlog+1)
}

// purgeKeepsToItsCount checks that a snapshot excludes new messages and those that were running, and that a remote broker
// refuses the dry run.
func (s *suite) purgeKeepsToItsCount() {
	queue, spec := scope.ScopedName(s.execution, "r"), s.on("r")
	spec.Concurrency = new(1)
	w := s.worker(spec)
	s.publish("r", []byte("running"))
	running := w.next()
	s.publish("r", []byte("scheduled"), protocol.HeaderDelayMs, "3600000")
	s.publishNumbered(10)
	s.await("r", "the backlog", func(q wire.QueueInfo) bool { return q.Ready == 10 && q.Delayed == 1 })
	counted, err := request[wire.QueuePurgeReply](s, wire.OpQueuePurge.Subject, wire.QueuePurgeRequest{Queue: queue, Delayed: true, DryRun: true})
	s.await("r", "all messages to remain", func(q wire.QueueInfo) bool { return q.Ready == 10 && q.Delayed == 1 })
	if s.Broker != protocol.BrokerBuiltin {
		equal(s, "code of the dry run", protocol.CodeOf(err), protocol.CodeUnsupported)
		running.end(protocol.Acknowledged)
		return
	}
	equal(s, "error of the dry run", err, nil)
	equal(s, "counted", [2]int64{counted.Ready, counted.Delayed}, [2]int64{10, 1})
	s.setPaused(wire.OpQueuePause.Subject, wire.QueuePauseRequest{Queue: queue}, 1)
	running.end(protocol.Failed)
	s.publish("r", []byte("scheduled later"), protocol.HeaderDelayMs, "3600000")
	s.publishNumbered(20)
	s.await("r", "the later messages", func(q wire.QueueInfo) bool { return q.Ready+q.Delayed == 33 && q.InFlight+q.InHandover == 0 })
	purge := wire.QueuePurgeRequest{Queue: queue, Delayed: true, Snapshot: counted.Snapshot}
	equal(s, "purge", mustRequest[wire.QueuePurgeReply](s, wire.OpQueuePurge.Subject, purge), wire.QueuePurgeReply{Queues: 1, Ready: 10, Delayed: 1})
	s.await("r", "the later messages to remain", func(q wire.QueueInfo) bool {
		return q.Ready+q.Delayed == 22 && q.Counters[wire.CountDiscarded] == 11
	})
}

// purgeRetries checks that a purge deletes a delayed retry, even on a broker that cannot cancel one.
func (s *suite) purgeRetries() {
	queue, spec := scope.ScopedName(s.execution, "r"), s.on("r")
	if !s.hasFixedDelay() {
		spec.BackoffMs = time.Hour.Milliseconds()
	}
	w := s.worker(spec)
	s.publish("r", []byte("x"))
	d := w.next()
	s.setPaused(wire.OpQueuePause.Subject, wire.QueuePauseRequest{Queue: queue}, 1)
	d.end(protocol.Failed)
	s.await("r", "the retry", func(q wire.QueueInfo) bool {
		return q.Counters[wire.CountRetried] == 1 && q.InFlight+q.InHandover == 0 && (q.Delayed == 1 || s.hasFixedDelay() && q.Ready == 1)
	})
	reply := mustRequest[wire.QueuePurgeReply](s, wire.OpQueuePurge.Subject, wire.QueuePurgeRequest{Queue: queue, Delayed: true})
	equal(s, "purged", reply.Ready+reply.Delayed, 1)
	equal(s, "discarded", s.awaitEmpty("r", 0).Counters[wire.CountDiscarded], 1)
}

// awaitPrefetched waits until the router holds n ready messages of a queue, and returns their payloads. A peek is refused
// while all of them are still inside a remote broker.
func (s *suite) awaitPrefetched(queue string, n int) (payloads string) {
	s.Helper()
	s.eventually("the messages to be prefetched", func() bool {
		page, err := request[wire.PeekPage](s, wire.OpQueuePeek.Subject, wire.PeekRequest{Queue: queue, Limit: n + 1})
		if err != nil && protocol.CodeOf(err) != protocol.CodeUnsupported {
			s.Fatal(err)
		}
		return len(page.Messages) == n
	})
	_, payloads = s.peek(queue, n+1)
	return payloads
}

// cancelRunning checks the signal to the worker, and that the FIFO group waits for a handler that
// ignores it, whose outcome then has no effect.
func (s *suite) cancelRunning() {
	w := s.unregistered()
	signals := make(chan clientwire.CancelSignal, 1)
	w.subscribe(w.subject(clientwire.VerbCancel), func(m *nats.Msg) {
		var signal clientwire.CancelSignal
		if err := json.Unmarshal(m.Data, &signal); err != nil {
			s.Errorf("invalid cancel signal %q: %v", m.Data, err)
		}
		signals <- signal
	})
	w.register(s.fifo("r"))
	ids := s.publishNumbered(3, protocol.HeaderGroup, "g")
	d := w.next()
	equal(s, "successors", s.awaitPrefetched(scope.ScopedName(s.execution, "r"), 2), "1 2")
	s.cancel(ids[1], 1, 0)
	s.cancel(ids[0], 0, 1)
	s.eventually("the signal", func() bool { return len(signals) == 1 })
	signal := <-signals
	equal(s, "signaled delivery", clientwire.SubjectOutcome+signal.Shard+"."+signal.Token, d.Reply)
	s.consistently("the group waits for the handler", func() bool { return len(w.deliveries) == 0 })
	d.end(protocol.Rejected)
	w.expectInOrder("2")
	q := s.awaitEmpty("r", 0)
	equal(s, "discarded", q.Counters[wire.CountDiscarded], 2)
	equal(s, "retried or dead-lettered", q.Counters[wire.CountRetried]+q.Counters[wire.CountDeadLettered], 0)
	s.expectCanceledInHistory("r", ids[0])
}

// cancelStored cancels delayed and ready messages of a paused queue, or expects UNSUPPORTED.
func (s *suite) cancelStored() {
	queue := scope.ScopedName(s.execution, "r")
	w := s.pausedWorker("r")
	ids := s.publishNumbered(3, protocol.HeaderGroup, "g")
	scheduled := s.publish("later", []byte("x"), protocol.HeaderDelayMs, "3600000").MessageID
	s.wantReady(queue, 3)
	s.await("later", "the message to be delayed", func(q wire.QueueInfo) bool { return q.Delayed == 1 })
	cancel := func(id, queue string) (wire.CancelReply, error) {
		return request[wire.CancelReply](s, wire.OpCancel.Subject, wire.CancelRequest{MessageID: id, Queue: queue, Actor: "alice"})
	}
	if reply, err := cancel(scheduled, scope.ScopedName(s.execution, "later")); err != nil || reply.Delayed != 1 {
		s.Fatalf("got %+v, %v; want one delayed message", reply, err)
	}
	_, err := cancel(scheduled, scope.ScopedName(s.execution, "later"))
	equal(s, "second cancellation", protocol.CodeOf(err), protocol.CodeNotFound)
	s.expectCanceledInHistory("later", scheduled)
	remaining := []string{"0", "2"}
	switch reply, err := cancel(ids[1], queue); {
	case !s.Capabilities.ReadyAdmin:
		equal(s, "cancellation inside the broker", protocol.CodeOf(err), protocol.CodeUnsupported)
		remaining = []string{"0", "1", "2"}
	case err != nil || reply.Ready != 1:
		s.Fatalf("got %+v, %v; want one ready message", reply, err)
	}
	if len(remaining) == 2 {
		s.expectCanceledInHistory("r", ids[1])
	}
	s.setPaused(wire.OpQueueResume.Subject, wire.QueuePauseRequest{Queue: queue}, 1)
	w.expectInOrder(remaining...)
	equal(s, "discarded", s.awaitEmpty("r", 0).Counters[wire.CountDiscarded], uint64(3-len(remaining)))
}

// cancelRetry cancels a message that is waiting for its retry, or expects UNSUPPORTED if it waits inside a remote broker.
func (s *suite) cancelRetry() {
	if s.hasFixedDelay() {
		return // the retry would be due before the request
	}
	spec := s.on("r")
	spec.BackoffMs = time.Hour.Milliseconds()
	w := s.worker(spec)
	id := s.publish("r", []byte("x")).MessageID
	w.next().end(protocol.Failed)
	s.await("r", "the retry", func(q wire.QueueInfo) bool { return q.Delayed == 1 && q.InFlight+q.InHandover == 0 })
	cancel := wire.CancelRequest{MessageID: id, Queue: scope.ScopedName(s.execution, "r"), Actor: "alice"}
	if !s.Capabilities.DelayedAdmin {
		_, err := request[wire.CancelReply](s, wire.OpCancel.Subject, cancel)
		s.unsupported("a cancellation inside the broker", protocol.AsError(err))
		equal(s, "delayed", s.queue(s.execution, "r").Delayed, 1)
		return
	}
	reply := mustRequest[wire.CancelReply](s, wire.OpCancel.Subject, cancel)
	equal(s, "cancelled", reply.Delayed, 1)
	equal(s, "discarded", s.awaitEmpty("r", 0).Counters[wire.CountDiscarded], 1)
}

// controlsRefusePause checks that a broker that stores no messages refuses a pause, and that a running
// message can still be canceled.
func (s *suite) controlsRefusePause() {
	topic := s.topic()
	w := s.worker(pubSubObserver(topic, "o"))
	_, err := request[wire.QueuePauseReply](s, wire.OpQueuePause.Subject, wire.QueuePauseRequest{Topic: topic})
	s.unsupported("a pause", protocol.AsError(err))
	s.publishTopic(topic, []byte("x"))
	s.cancel(w.next().id(), 0, 1)
	equal(s, "discarded", s.settled(s.observerQueue(topic, "o"), 0).Counters[wire.CountDiscarded], 1)
}
