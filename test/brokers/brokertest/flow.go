package brokertest

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// freshFlow checks that failing messages in backoff do not use up a consumer's concurrency.
func (s *suite) freshFlow() {
	spec := s.on("r")
	spec.Concurrency, spec.BackoffMs, spec.MaxRetries = new(4), 3_600_000, 5
	w := s.worker(spec)
	for range 8 {
		s.publish("r", []byte("fails"))
	}
	w.each(func(d delivery) protocol.Outcome {
		if string(d.Data) == "fails" {
			return protocol.Failed
		}
		return protocol.Acknowledged
	})
	for range 100 {
		s.publish("r", []byte("fresh"))
	}
	q := s.await("r", "fresh messages to be handled", func(q wire.QueueInfo) bool {
		return q.Counters[wire.CountAcknowledged] == 100 && q.Delayed == 8
	})
	equal(s, "dead", q.Dead, 0)
}

// isolation checks that executions with similar IDs never receive each other's messages through
// delivery, retry or redrive.
func (s *suite) isolation() {
	base := "i" + nuid.Next()
	ids := []string{base, base + "-", base + "_1", base[:len(base)-1], strings.ToUpper(base), "0" + base, pad(base)}
	var crossed atomic.Int64
	for _, execution := range ids {
		spec := s.on("tasks")
		spec.Execution, spec.MaxRetries = execution, 2
		s.worker(spec).each(func(d delivery) protocol.Outcome {
			owner, scenario, _ := strings.Cut(string(d.Data), "|")
			if owner != execution {
				crossed.Add(1)
			}
			switch {
			case scenario == "retry" && d.attempt() == 1:
				return protocol.Failed
			case scenario == "reject", scenario == "redrive" && d.Header.Get(protocol.HeaderGeneration) == "":
				return protocol.Rejected
			default:
				return protocol.Acknowledged
			}
		})
	}
	const rounds = 25
	scenarios := []string{"ok", "retry", "reject", "redrive"}
	all := make([]*nats.Msg, 0, rounds*len(ids)*len(scenarios))
	for range rounds {
		for _, execution := range ids {
			for _, scenario := range scenarios {
				all = append(all, &nats.Msg{Subject: clientwire.PublishQueueSubject(execution, "tasks"), Data: []byte(execution + "|" + scenario)})
			}
		}
	}
	s.publishAll(all)
	for _, execution := range ids {
		s.settled(scope.ScopedName(execution, "tasks"), 2*rounds)
		for _, deadLetter := range s.deadLetters(execution, "tasks") {
			if !strings.HasPrefix(string(deadLetter.Payload), execution+"|") {
				s.Errorf("%s has a dead letter of another execution: %q", execution, deadLetter.Payload)
			}
		}
	}
	for _, execution := range ids { // one at a time, to detect a redrive that affects another execution
		queue := scope.ScopedName(execution, "tasks")
		equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Queue: queue}), 2*rounds)
		q := s.settled(queue, rounds)
		equal(s, "acknowledged", q.Counters[wire.CountAcknowledged], 3*rounds)
		equal(s, "failed", q.Counters[wire.CountFailed], rounds)
		equal(s, "rejected", q.Counters[wire.CountRejected], 3*rounds)
		equal(s, "published", q.Counters[wire.CountPublished], rounds*uint64(len(scenarios)))
	}
	equal(s, "messages that crossed", crossed.Load(), 0)
}

func pad(id string) string { return (id + longestExecutionID)[:64] }

// concurrency checks that deliveries never exceed a consumer's concurrency, including after it is
// changed.
func (s *suite) concurrency() {
	var running, limit atomic.Int64
	release := make(chan struct{})
	spec := s.on("r")
	spec.Concurrency = new(3)
	w := s.worker(spec)
	var handlers sync.WaitGroup
	handlers.Go(func() {
		for {
			select {
			case d := <-w.deliveries:
				n := running.Add(1)
				for m := limit.Load(); n > m && !limit.CompareAndSwap(m, n); m = limit.Load() {
				}
				handlers.Go(func() {
					<-release
					running.Add(-1)
					d.end(protocol.Acknowledged)
				})
			case <-w.stopped:
				return
			}
		}
	})
	for range 40 {
		s.publish("r", []byte("x"))
	}
	s.eventually("three handlers", func() bool { return running.Load() == 3 })
	s.consistently("three at once", func() bool { return running.Load() == 3 })
	spec.Concurrency = new(5)
	w.register(spec)
	s.eventually("five handlers", func() bool { return running.Load() == 5 })
	s.consistently("five at once", func() bool { return running.Load() == 5 })
	close(release)
	s.awaitEmpty("r", 0)
	if limit.Load() > 5 {
		s.Errorf("%d ran at once, want at most 5", limit.Load())
	}
	w.stop()
	handlers.Wait()
}

// paused checks that a consumer with concurrency 0 receives no messages.
func (s *suite) paused() {
	spec := s.on("r")
	spec.Concurrency = new(0)
	w := s.worker(spec)
	s.await("r", "the consumer", func(q wire.QueueInfo) bool { return q.Consumers == 1 })
	s.publish("r", []byte("x"))
	s.consistently("nothing delivered", func() bool { return len(w.deliveries) == 0 })
	spec.Concurrency = new(1)
	w.register(spec)
	w.next().end(protocol.Acknowledged)
	s.awaitEmpty("r", 0)
}

// fairness checks that a long queue does not starve a short one.
func (s *suite) fairness() {
	for range 2000 {
		s.publishAsync("many")
	}
	s.awaitPublished("many", 2000)
	for range 10 {
		s.publish("few", []byte("x"))
	}
	specs := []clientwire.SubscriptionSpec{s.on("many"), s.on("few")}
	for i := range specs {
		specs[i].Concurrency = new(1)
	}
	w := s.worker(specs...)
	first := []delivery{w.next(), w.next()} // one from each queue, so both are being consumed
	for _, d := range first {
		d.end(protocol.Acknowledged)
	}
	few, many := 1, 1
	for few < 10 {
		d := w.next()
		if strings.HasSuffix(d.Subject, w.ids["few"]) {
			few++
		} else {
			many++
		}
		d.end(protocol.Acknowledged)
	}
	if many > 200 {
		s.Errorf("10 messages of one queue waited for %d of another", many)
	}
}

// publishAsync publishes without waiting for the acknowledgment.
func (s *suite) publishAsync(route string) {
	s.Helper()
	if err := s.producer.nc.Publish(s.producer.subject(clientwire.PublishQueueSubject(s.execution, route)), []byte("x")); err != nil {
		s.Fatal(err)
	}
}

func (s *suite) awaitPublished(route string, n uint64) {
	s.Helper()
	s.await(route, "publishes to be stored", func(q wire.QueueInfo) bool { return q.Counters[wire.CountPublished] == n })
}

// order checks that a queue with concurrency 1 delivers in publish order and that a requeued
// message keeps its position.
func (s *suite) order() {
	spec := s.on("r")
	spec.Concurrency = new(1)
	for i := range 20 {
		s.publish("r", []byte(strconv.Itoa(i)))
	}
	w := s.worker(spec)
	for i := range 20 {
		d := w.next()
		if i == 5 {
			d.end(protocol.Cancelled)
			d = w.next()
		}
		equal(s, "message", string(d.Data), strconv.Itoa(i))
		d.end(protocol.Acknowledged)
	}
	s.awaitEmpty("r", 0)
}

// retryLimitOverRestart checks that restarts neither reset nor consume attempts.
func (s *suite) retryLimitOverRestart() {
	s.retryWithLongerWait("a delayed retry across a restart", 2*time.Second, s.checkAttemptsSurviveRestarts)
}

func (s *suite) checkAttemptsSurviveRestarts(route string, wait time.Duration) bool {
	s.Helper()
	spec := s.on(route)
	spec.MaxRetries, spec.BackoffMs = 3, wait.Milliseconds()
	w := s.worker(spec)
	s.publish(route, []byte("x"))
	d := w.next()
	for attempt := 1; attempt <= 3; attempt++ {
		equal(s, "attempt", d.attempt(), attempt)
		d.end(protocol.Failed)
		if attempt == 3 {
			break
		}
		if !s.awaitBeforeDelivery(w, route, "the retry to be delayed", func(q wire.QueueInfo) bool { return q.Delayed == 1 }) {
			return false
		}
		s.Restart(s.T)
		if s.Capabilities.Delay == driver.DelayMesh { // Waybill holds the delayed retry, not the broker, so its delivery survives the restart
			d = w.next()
		} else {
			d = w.nextAfterRestart(d)
		}
	}
	deadLetter := s.awaitDeadLetters(route, 1)[0]
	equal(s, "attempts", deadLetter.Attempts, 3)
	equal(s, "failed", s.awaitEmpty(route, 1).Counters[wire.CountFailed], 3)
	return true
}

// backlogOverRestart checks that confirmed publishes survive a restart.
func (s *suite) backlogOverRestart() {
	for i := range 50 {
		s.publish("r", fmt.Append(nil, i))
	}
	s.Restart(s.T)
	w := s.worker(s.on("r"))
	w.each(func(delivery) protocol.Outcome { return protocol.Acknowledged })
	q := s.awaitEmpty("r", 0)
	equal(s, "acknowledged", q.Counters[wire.CountAcknowledged], 50)
}

// acknowledgedOverRestart checks that acknowledged messages are not redelivered after a restart.
func (s *suite) acknowledgedOverRestart() {
	const n = 20
	w := s.worker(s.on("r"))
	w.each(func(delivery) protocol.Outcome { return protocol.Acknowledged })
	for range n {
		s.publish("r", []byte("x"))
	}
	s.awaitEmpty("r", 0)
	s.Restart(s.T)
	s.await("r", "the consumer", func(q wire.QueueInfo) bool { return q.Consumers == 1 })
	s.publish("r", []byte("the last"))
	s.await("r", "the last message to be handled", func(q wire.QueueInfo) bool { return q.Counters[wire.CountAcknowledged] == n+1 })
	equal(s, "delivered", s.awaitEmpty("r", 0).Counters[wire.CountDelivered], n+1)
}

// longHandlerOverRestart checks that a delivery in flight during a restart is not repeated to idle
// workers and that its outcome counts. If the broker's deliveries do not survive a failover, it
// must be redelivered instead.
func (s *suite) longHandlerOverRestart() {
	if !s.Capabilities.SurvivesFailover {
		s.checkRedeliveredAfterRestart()
		return
	}
	const idle = 5
	all := make(chan delivery, 100)
	for range 1 + idle {
		s.worker(s.on("r")).forwardTo(all)
	}
	s.await("r", "the consumers", func(q wire.QueueInfo) bool { return q.Consumers == 1+idle })
	s.publish("r", []byte("long"))
	long := s.next(all)
	s.Restart(s.T)
	s.publish("r", []byte("fresh")) // must not wait while the new router recovers the long delivery
	fresh := s.next(all)
	equal(s, "message", string(fresh.Data), "fresh")
	fresh.end(protocol.Acknowledged)
	s.await("r", "the delivery to be in flight again", func(q wire.QueueInfo) bool { return q.InFlight == 1 && q.Ready == 0 })
	s.consistently("no duplicate delivery", func() bool { return len(all) == 0 })
	long.end(protocol.Acknowledged)
	q := s.awaitEmpty("r", 0)
	equal(s, "acknowledged", q.Counters[wire.CountAcknowledged], 2)
	equal(s, "delivered", q.Counters[wire.CountDelivered], 2)
	equal(s, "extra deliveries", len(all), 0)
}

// slowBacklog checks that each short job of a backlog runs once, although most of them wait in the prefetch
// window for many times their own duration.
func (s *suite) slowBacklog() {
	const jobs, duration = 60, 10 * time.Millisecond
	s.define(`{"concurrency": 2}`)
	s.publishBacklog(Backlog{Messages: jobs}, clientwire.PublishJobSubject(s.execution, s.execution), func(int) nats.Header { return jobHeader("f") })
	w, runs := s.jobWorker("f"), make(map[int]bool)
	pace := time.NewTicker(duration)
	defer pace.Stop()
	for range jobs {
		d := w.next()
		runs[d.number()] = true
		<-pace.C
		d.end(protocol.Acknowledged)
	}
	equal(s, "distinct jobs", len(runs), jobs)
	s.expectHandledOnce(scope.JobsQueue(s.execution), jobs)
}

// manyQueues checks that every queue is consumed while each of the others has a delivery in flight. There
// are more queues than shards, so some share a shard's connection.
func (s *suite) manyQueues() {
	const queues = 24
	specs, all := make([]clientwire.SubscriptionSpec, queues), make([]*nats.Msg, queues)
	for i := range queues {
		route := "r" + strconv.Itoa(i)
		specs[i], all[i] = s.on(route), &nats.Msg{Subject: clientwire.PublishQueueSubject(s.execution, route), Data: []byte(route)}
	}
	s.publishAll(all)
	w, running := s.worker(specs...), make(map[string]delivery)
	for len(running) < queues {
		d := w.next()
		running[string(d.Data)] = d
	}
	for _, d := range running {
		d.end(protocol.Acknowledged)
	}
}
