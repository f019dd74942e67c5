package brokertest

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func (s *suite) status() protocol.ExecutionStatus {
	s.Helper()
	return s.waitFor(0)
}

// waitFor sends one status request that waits for at most limit.
func (s *suite) waitFor(limit time.Duration) protocol.ExecutionStatus {
	s.Helper()
	return registryRequest[protocol.ExecutionStatus](s, clientwire.SubjectExecutionStatus+s.execution, clientwire.ExecutionStatusRequest{WaitMs: limit.Milliseconds()})
}

// pollStatus requests the status until the execution has finished or ctx ends.
func (s *suite) pollStatus(ctx context.Context) (status protocol.ExecutionStatus) {
	for !status.Finished && ctx.Err() == nil {
		if next, err := mesh.Request[protocol.ExecutionStatus](ctx, s.producer.nc, clientwire.SubjectExecutionStatus+s.execution, protocol.Empty{}); err == nil {
			status = next
		}
	}
	return status
}

// awaitFinished waits until the execution has finished with the given number of dead letters.
func (s *suite) awaitFinished(dead int64) (status protocol.ExecutionStatus) {
	s.Helper()
	s.eventually("the execution to finish", func() bool {
		status = s.waitFor(clientwire.MaxExecutionWait)
		return status.Finished
	})
	equal(s, "dead letters", status.Dead, dead)
	return status
}

// awaitWarning waits until the execution's status has a warning that contains text. It must not finish first.
func (s *suite) awaitWarning(text string) {
	s.Helper()
	s.eventually("a warning with "+text, func() bool {
		status := s.status()
		if status.Finished {
			s.Fatalf("got %+v, want an unfinished execution with the warning %q", status, text)
		}
		return slices.ContainsFunc(status.Warnings, func(warning string) bool { return strings.Contains(warning, text) })
	})
}

// waitNeverEarly passes a single message through several stages, with a retry, a dead letter and
// a redrive. It requests the status without a pause, so that the requests overlap every transition.
func (s *suite) waitNeverEarly() {
	const routes, stages, retried, rejected = 3, 18, 1, 10
	route := func(stage int) string { return fmt.Sprint("r", stage%routes) }
	var specs []clientwire.SubscriptionSpec
	for stage := range routes {
		specs = append(specs, s.on(route(stage)))
	}
	w := s.worker(specs...)
	var (
		reached  atomic.Int64 // the highest stage that was published
		redriven atomic.Bool
	)
	w.each(func(d delivery) protocol.Outcome {
		stage, _ := strconv.Atoi(string(d.Data)) // an invalid payload would keep the pipeline from ending
		switch {
		case stage == retried && d.attempt() == 1:
			return protocol.Failed
		case stage == rejected && !redriven.Load():
			return protocol.Rejected
		case stage < stages && reached.CompareAndSwap(int64(stage), int64(stage+1)): // a redelivery publishes nothing
			s.publish(route(stage+1), []byte(strconv.Itoa(stage+1)))
		}
		return protocol.Acknowledged
	})
	finish := func(stage, dead int64) {
		if status := s.pollStatus(s.callContext()); !status.Finished || reached.Load() != stage || status.Dead != dead {
			s.Fatalf("got %+v at stage %d, want it finished at stage %d with %d dead letters", status, reached.Load(), stage, dead)
		}
	}
	s.publish(route(0), []byte("0"))
	finish(rejected, 1)
	redriven.Store(true)
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Queue: scope.ScopedName(s.execution, route(rejected))}), 1)
	finish(stages, 0)
}

// waitExplainsBlocked checks the status of an execution that is unused, blocked, finished and cancelled.
func (s *suite) waitExplainsBlocked() {
	s.eventually("an unused execution to be unknown", func() bool {
		status, err := request[protocol.ExecutionStatus](s, clientwire.SubjectExecutionStatus+s.execution, protocol.Empty{})
		equal(s, "finished before the first publish", status.Finished, false)
		return protocol.CodeOf(err) == protocol.CodeNotFound
	})
	s.publish("unserved", nil)
	s.awaitWarning("has no consumer")
	s.worker(s.on("unserved")).next().end(protocol.Acknowledged)

	queue, spec := scope.ScopedName(s.execution, "r"), s.fifo("r")
	spec.OnDeadLetter = protocol.DeadLetterBlock
	w := s.worker(spec)
	s.await("r", "the consumer", func(q wire.QueueInfo) bool { return q.Consumers == 1 })
	s.setPaused(wire.OpQueuePause.Subject, wire.QueuePauseRequest{Queue: queue}, 1)
	s.publishNumbered(2, protocol.HeaderGroup, "g")
	s.awaitWarning(queue + " is paused")
	s.setPaused(wire.OpQueueResume.Subject, wire.QueuePauseRequest{Queue: queue}, 1)
	w.next().end(protocol.Rejected)
	s.awaitWarning("blocked by a dead letter")
	s.awaitDeadLetters("r", 1)
	equal(s, "discarded", s.deadLetterOp(wire.OpDLQDiscard.Subject, wire.DLQOpRequest{Queue: queue}), 1)
	w.next().end(protocol.Rejected)
	equal(s, "dead letters of the queue", s.awaitFinished(1).Routes[0].Dead, 1)

	s.cancelExecution(s.execution)
	s.awaitDeleted(s.execution)
	s.awaitState(protocol.ExecutionCancelled, 0)
}

// waitCoversScheduled checks that a scheduled message is pending, wherever it is stored. With a unique key,
// it stays in the router's shard.
func (s *suite) waitCoversScheduled() {
	s.publish("r", nil, protocol.HeaderDelayMs, "3600000")
	want := int64(1)
	if s.Capabilities.UniqueKeys {
		s.publish("r", nil, protocol.HeaderDelayMs, "3600000", protocol.HeaderUniqueKey, "k")
		want++
	}
	s.eventually("the scheduled messages to be pending", func() bool {
		status := s.status()
		equal(s, "finished", status.Finished, false)
		return status.Pending() == want && status.InHandover == 0
	})
}

// waitWithoutShards checks that an execution is not reported as finished while its retry shard has no owner.
func (s *suite) waitWithoutShards() {
	if s.Capabilities.ExternalProducers {
		return // the result does not depend on the broker
	}
	w := s.worker(s.on("r"))
	s.publish("r", nil, protocol.HeaderDelayMs, "3600000")
	s.await("r", "the message to be delayed", func(q wire.QueueInfo) bool { return q.Delayed == 1 && q.InHandover == 0 })
	mustRequest[wire.DelayedOpReply](s, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{Execution: s.execution})
	w.next().end(protocol.Acknowledged)
	s.awaitEmpty("r", 0)
	resume := s.SuspendRetry(s.T)
	s.awaitWarning("retry service is unavailable")
	equal(s, "state", s.closeExecution(nil).State, protocol.ExecutionRunning)
	resume()
	s.awaitState(protocol.ExecutionSucceeded, 0)
}

// waitHoldsReply checks that a request waits until its time has passed or the execution is idle.
func (s *suite) waitHoldsReply() {
	s.publish("r", nil)
	running, began := s.worker(s.on("r")).next(), time.Now()
	if status := s.waitFor(quietPeriod); status.Finished || time.Since(began) < quietPeriod {
		s.Errorf("got %+v after %v, want an unfinished execution after %v", status, time.Since(began), quietPeriod)
	}
	defer time.AfterFunc(quietPeriod, func() { running.end(protocol.Acknowledged) }).Stop()
	equal(s, "acknowledged", s.awaitState(protocol.ExecutionOpen, 0).Acknowledged, 1)
	tooLong := clientwire.ExecutionStatusRequest{WaitMs: clientwire.MaxExecutionWait.Milliseconds() + 1}
	_, err := request[protocol.ExecutionStatus](s, clientwire.SubjectExecutionStatus+s.execution, tooLong)
	equal(s, "error of a longer wait", protocol.CodeOf(err), protocol.CodeInvalidArgs)
}
