package brokertest

import (
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// startWithEndJob starts the test's execution with an on_end job and n messages for the route "r". It returns the workers of
// the subscription and of the job.
func (s *suite) startWithEndJob(spec clientwire.SubscriptionSpec, n int) (w, jobs *worker) {
	s.Helper()
	ending, jobs := s.endingWithJob()
	w = s.worker(spec)
	s.sendStart(startRequest{Ending: ending, Input: slices.Repeat(inputOf("work"), n)})
	return w, jobs
}

// expectHeldEnd checks that the test's execution holds its on_end job, whose worker is w.
func (w *worker) expectHeldEnd(when string) {
	w.s.Helper()
	isHeld := func() bool {
		return slices.ContainsFunc(w.s.status().Warnings, func(text string) bool { return strings.Contains(text, "on_end job is held") })
	}
	w.s.eventually("the on_end job to be held or delivered", func() bool { return isHeld() || len(w.deliveries) > 0 })
	w.s.consistently("the on_end job is held "+when, func() bool { return isHeld() && len(w.deliveries) == 0 })
}

// expectCancelledEnd acknowledges the only on_end job of an execution that a request has cancelled.
func (w *worker) expectCancelledEnd() {
	w.s.Helper()
	w.expectEnd(1, protocol.ExecutionCancelled, protocol.EndRequested, w.s.status().Cause).end(protocol.Acknowledged)
	w.s.wantEndJobs(1)
}

// endJobHeldAfterCancel checks that the job waits for the last cancelled handler, and for no handler of another execution.
func (s *suite) endJobHeldAfterCancel() {
	w, jobs := s.startWithEndJob(s.on("r"), 2)
	first, second := w.next(), w.next()
	other := s.on("r")
	other.Ref, other.Execution = "other", s.execution+"b"
	w.register(s.on("r"), other)
	s.publishTo(other.Execution, "r", []byte("other"))
	w.expect("other")
	s.cancelExecution(other.Execution)

	s.cancelExecution(s.execution)
	first.end(protocol.Revoked)
	s.awaitDeleted(s.execution)
	jobs.expectHeldEnd("while the second handler runs")
	second.end(protocol.Acknowledged)
	jobs.expectCancelledEnd()
}

// endJobHeldUntilTimeout checks that a handler that never returns holds the job only for its timeout.
func (s *suite) endJobHeldUntilTimeout() {
	const timeout = 2 * time.Second
	spec := s.on("r")
	spec.TimeoutMs, spec.MaxRetries = timeout.Milliseconds(), 1000 // a slow machine may need another attempt
	began := time.Now()
	w, jobs := s.startWithEndJob(spec, 1)
	w.next()
	s.cancelExecution(s.execution)
	job := jobs.expectEnd(1, protocol.ExecutionCancelled, protocol.EndRequested, s.status().Cause)
	if waited := job.arrived.Sub(began); waited < timeout {
		s.Errorf("got the job after %v, want at least %v", waited, timeout)
	}
	job.end(protocol.Acknowledged)
}

func (s *suite) endJobHeldUntilLoss() {
	w, jobs := s.startWithEndJob(s.on("r"), 1)
	w.next()
	s.cancelExecution(s.execution)
	jobs.expectHeldEnd("while the handler runs")
	w.crash()
	jobs.expectCancelledEnd()
}

// endJobHeldAfterMessageCancel checks that a failure and a later success both wait for the handler of a cancelled message.
func (s *suite) endJobHeldAfterMessageCancel() {
	w, jobs := s.startWithEndJob(s.on("r"), 1)
	d := w.next()
	s.cancel(d.id(), 0, 1)
	s.awaitState(protocol.ExecutionFailed, 0)
	jobs.expectHeldEnd("after the failure")
	s.skipItems("")
	s.awaitState(protocol.ExecutionSucceeded, 0)
	jobs.expectHeldEnd("after the success")
	d.end(protocol.Revoked)
	jobs.each(func(delivery) protocol.Outcome { return protocol.Acknowledged })
	s.wantEndJobs(2)
}

func (s *suite) endJobHeldOverRestart() {
	w, jobs := s.startWithEndJob(s.on("r"), 1)
	d := w.next()
	s.cancelExecution(s.execution)
	s.awaitDeleted(s.execution)
	s.Restart(s.T)
	s.publishTo(s.execution+"b", "r", nil) // the routers have opened their shards
	jobs.expectHeldEnd("after the restart")
	d.end(protocol.Revoked)
	jobs.expectCancelledEnd()
}

// endJobHeldForInheritedHandler checks a handler that has started before a restart. A remote broker delivers its message again.
func (s *suite) endJobHeldForInheritedHandler() {
	w, jobs := s.startWithEndJob(s.on("r"), 1)
	d := w.next()
	s.Restart(s.T)
	w.each(func(delivery) protocol.Outcome { return protocol.Cancelled })
	s.cancelExecution(s.execution)
	jobs.expectHeldEnd("while the first handler runs")
	d.end(protocol.Revoked)
	jobs.expectCancelledEnd()
}

const mailFailure = "an item of stage r failed: no mail server"

// failBesideWait makes the input of the test's execution emit a wait for the signal "approval", and a message that is dead-lettered.
func failBesideWait(w *worker, waitHeaders ...string) {
	w.s.Helper()
	w.expect("work").emit(waitingFollowUp("1", "approval", waitHeaders...), followUp("r", "mail"))
	w.expect("mail").endWith(protocol.Rejected, "no mail server")
}

// failureDuringWait checks that a wait for a signal hides no dead letter, outlasts resumable_ms, and resumes the execution.
func (s *suite) failureDuringWait() {
	const resumable = time.Second
	ending, jobs := s.endingWithJob()
	w := s.worker(s.on("r"), s.on("sum"))
	s.sendStart(startRequest{Ending: ending, Input: inputOf("work"), ResumableMs: resumable.Milliseconds()})
	failBesideWait(w)
	jobs.expectEnd(1, protocol.ExecutionFailed, protocol.EndFailedItems, mailFailure).end(protocol.Acknowledged)
	var got protocol.ExecutionStatus
	s.eventually("twice resumable_ms to pass", func() bool {
		got = s.status()
		return got.ResumableUntil.IsZero() || got.ResumableUntil.Sub(got.EndedAt) > 3*resumable
	})
	if got.State != protocol.ExecutionFailed || !got.Finished || len(got.Signals) != 1 || got.ResumableUntil.IsZero() {
		s.Fatalf("got %+v, want a failed execution that waits for a signal", got)
	}
	s.sendSignal("", "approval", "")
	approved := w.expect("approval").wantJoined("sum:true")
	equal(s, "state after the signal", s.status().State, protocol.ExecutionRunning)
	approved.end(protocol.Acknowledged)
	jobs.expectEnd(2, protocol.ExecutionFailed, protocol.EndFailedItems, mailFailure).end(protocol.Acknowledged)
	s.eventually("the execution to expire", func() bool { return s.status().ResumableUntil.IsZero() })
}

// failureResumedByTimeout checks that the timeout of a wait resumes a failed execution, which a redrive then completes.
func (s *suite) failureResumedByTimeout() {
	w := s.worker(s.on("r"), s.on("sum"))
	s.sendStart(startRequest{Input: inputOf("work")})
	failBesideWait(w, clientwire.HeaderSignalTimeout, "2000")
	w.expect("approval").wantJoined().end(protocol.Acknowledged)
	s.awaitFailure(1)
	s.applyToDeadLetter(wire.OpDLQRedrive.Subject)
	w.expect("mail").end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
}

// missDeadline starts executions until one has had the given number of failed items at its deadline. A worker of the routes
// "r" and "sum" passes their deliveries to handle.
func (s *suite) missDeadline(input []protocol.StageMessage, failed int64, handle func(delivery)) {
	s.Helper()
	prefix := s.execution
	s.retryWithLongerWait("failed items before the deadline", time.Second, func(suffix string, deadline time.Duration) bool {
		s.execution = prefix + suffix
		s.worker(s.on("r"), s.on("sum")).consume(handle)
		s.sendStart(startRequest{Input: input, DeadlineMs: deadline.Milliseconds()})
		var got protocol.ExecutionStatus
		s.eventually("the cancellation and its deletions", func() bool {
			got = s.status()
			return got.State == protocol.ExecutionCancelled && !got.DeletionPending
		})
		if got.Reason != protocol.EndDeadline || len(got.Warnings) > 0 {
			s.Errorf("got %+v, want a cancellation at the deadline without warnings", got)
		}
		return got.Failed == failed
	})
}

// deadlineKeepsDeadLetters checks that a deadline discards only the unfinished messages.
func (s *suite) deadlineKeepsDeadLetters() {
	input := slices.Concat(slices.Repeat(inputOf("bad"), 3), inputOf("slow"), inputOf("later", protocol.HeaderDelayMs, anHour))
	s.missDeadline(input, 3, func(d delivery) {
		if string(d.Data) == "bad" {
			d.endWith(protocol.Rejected, "corrupt page")
		}
	})
	letters := s.awaitDeadLetters("r", 3)
	for _, letter := range letters {
		equal(s, "dead letter", string(letter.Payload)+": "+letter.Error, "bad: corrupt page")
	}
	s.wantRedriveRefused(letters[0].MessageID)
	s.awaitEmpty("r", 3)
	equal(s, "discarded", s.deadLetterOp(wire.OpDLQDiscard.Subject, wire.DLQOpRequest{Execution: s.execution}), 3)
	s.awaitDeleted(s.execution)
}

// deadlineEndsWaitOfFailedRun checks that no signal resumes a failed execution after its deadline.
func (s *suite) deadlineEndsWaitOfFailedRun() {
	s.missDeadline(inputOf("work"), 1, func(d delivery) {
		if string(d.Data) == "work" {
			d.emit(waitingFollowUp("1", "approval"), followUp("r", "mail"))
		} else {
			d.end(protocol.Rejected)
		}
	})
	s.sendSignal(protocol.CodeConflict, "approval", "")
	s.awaitDeadLetters("r", 1)
}
