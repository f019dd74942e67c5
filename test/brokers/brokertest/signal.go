package brokertest

import (
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// waitingFollowUp returns a message for the route "sum" that peeks at a signal. Its payload is the signal's name.
func waitingFollowUp(join, signal string, headers ...string) frame.FollowUp {
	return heldFollowUp(join, signal, append(headers, clientwire.HeaderSignal, signal)...)
}

// sendSignal sends a signal and checks the code of the reply. An empty value selects the default.
func (s *suite) sendSignal(want protocol.Code, name, value string) {
	s.Helper()
	q := clientwire.ExecutionSignalRequest{Name: name, Value: json.RawMessage(value)}
	if want == "" {
		registryRequest[protocol.ExecutionStatus](s, clientwire.SubjectExecutionSignal+s.execution, q)
	} else {
		s.wantExecutionError(want, clientwire.SubjectExecutionSignal, q)
	}
}

// startForSignals starts the test's execution. It returns the delivery of its input, and the worker of "r" and "sum".
func (s *suite) startForSignals() (delivery, *worker) {
	s.Helper()
	w := s.worker(s.on("r"), s.on("sum"))
	s.sendStart(startRequest{Input: inputOf("work")})
	d := w.expect("work")
	return d, w
}

// awaitSignals waits until the execution runs no handler and has n messages that wait for a signal.
func (s *suite) awaitSignals(n int) (status protocol.ExecutionStatus) {
	s.Helper()
	s.eventually("messages that wait for a signal", func() bool {
		status = s.status()
		return len(status.Signals) == n && status.InFlight == 0
	})
	if status.State != protocol.ExecutionRunning || status.Finished || !slices.Contains(status.WaitsFor, protocol.WaitSignal) {
		s.Errorf("got %+v, want a running execution that waits for a signal", status)
	}
	return status
}

// signalLate checks that a signal releases exactly the messages that wait for its name, and that only its first value counts.
func (s *suite) signalLate() {
	first, w := s.startForSignals()
	first.emit(waitingFollowUp("1", "approval"), waitingFollowUp("2", "approval"), waitingFollowUp("3", "payment"))
	s.awaitSignals(3)
	w.expectNothing("before the signal")
	s.sendSignal("", "approval", `{"by":"ada"}`)
	for range 2 {
		w.expect("approval").wantJoined(`sum:{"by":"ada"}`).end(protocol.Acknowledged)
	}
	s.sendSignal("", "approval", `{"by":"ada"}`)
	s.sendSignal(protocol.CodeConflict, "approval", "false")
	equal(s, "awaited signal", s.awaitSignals(1).Signals[0], protocol.AwaitedSignal{Name: "payment", Route: "sum"})
	s.sendSignal("", "payment", "")
	w.expect("payment").wantJoined("sum:true").end(protocol.Acknowledged)
	equal(s, "totals", s.awaitState(protocol.ExecutionSucceeded, 0).ExecutionCounts, protocol.ExecutionCounts{Published: 4, Acknowledged: 4})
	s.sendSignal("", "payment", "true")
	s.sendSignal(protocol.CodeConflict, "payment", "false")
	s.sendSignal(protocol.CodeConflict, "other", "")
}

// signalEarly checks that a signal is kept for every later wait, and that an unused one does not delay the end.
func (s *suite) signalEarly() {
	first, w := s.startForSignals()
	s.sendSignal("", "approval", "false")
	s.sendSignal("", "unused", "")
	first.emit(waitingFollowUp("1", "approval"))
	w.expect("approval").wantJoined("sum:false").emit(waitingFollowUp("1", "approval", clientwire.HeaderSignalTimeout, anHour))
	w.expect("approval").wantJoined("sum:false").end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
}

// signalTimeout checks that a timeout releases a message without a result, and that a late signal is kept for the next wait.
func (s *suite) signalTimeout() {
	const timeout = 300 * time.Millisecond
	first, w := s.startForSignals()
	began := time.Now()
	first.emit(waitingFollowUp("1", "approval", clientwire.HeaderSignalTimeout, strconv.FormatInt(timeout.Milliseconds(), 10)))
	expired := w.expect("approval").wantJoined()
	if waited := expired.arrived.Sub(began); waited < timeout-time.Millisecond { // the deadline has whole milliseconds
		s.Errorf("got the message after %v, want at least %v", waited, timeout)
	}
	s.sendSignal("", "approval", "1")
	expired.emit(takingFollowUp("1", "approval"))
	w.expect("approval").wantJoined("sum:1").emit(takingFollowUp("1", "approval", clientwire.HeaderSignalTimeout, anHour))
	if status := s.awaitSignals(1); status.Signals[0].Deadline.Before(status.StartedAt.Add(time.Hour)) {
		s.Errorf("got %+v, want a deadline in an hour", status.Signals)
	}
	s.postSignal("approval", "second", "")
	w.expect("approval").wantJoined("sum:true").end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
}

// signalToFailedRun checks that a failed execution keeps a signal for the time after its redrive.
func (s *suite) signalToFailedRun() {
	first, w := s.startForSignals()
	first.end(protocol.Rejected)
	s.awaitFailure(1)
	s.sendSignal("", "approval", "7")
	s.awaitFailure(1)
	s.applyToDeadLetter(wire.OpDLQRedrive.Subject)
	w.expect("work").emit(waitingFollowUp("1", "approval"))
	w.expect("approval").wantJoined("sum:7").end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
}

// signalDoesNotPostponeSkips checks that a budget applies while a message waits for a signal.
func (s *suite) signalDoesNotPostponeSkips() {
	s.serveWithOutage(withBudget(s.on("item"), 1))
	first, w := s.startForSignals()
	first.emit(waitingFollowUp("1", "approval"), followUp("item", "good"), followUp("item", "bad"))
	s.eventually("the skip", func() bool { return s.status().Skipped == 1 })
	s.awaitSignals(1)
	s.sendSignal("", "approval", "")
	w.expect("approval").end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
}

// signalRefused checks invalid signals, the largest value, and the signals of an unknown and a cancelled execution.
func (s *suite) signalRefused() {
	s.sendSignal(protocol.CodeNotFound, "approval", "")
	first, w := s.startForSignals()
	first.emit(waitingFollowUp("1", "approval"), waitingFollowUp("2", "payment"))
	largest := strconv.Quote(strings.Repeat("x", clientwire.MaxSignalBytes-2))
	s.sendSignal(protocol.CodeInvalidName, "", "")
	s.sendSignal(protocol.CodeInvalidName, "a b", "")
	s.sendSignal(protocol.CodeInvalidArgs, "approval", "null")
	s.sendSignal(protocol.CodePayloadTooLarge, "approval", "["+largest+"]")
	s.sendSignal("", "approval", largest)
	w.expect("approval").wantJoined("sum:" + largest).end(protocol.Acknowledged)
	s.cancelExecution(s.execution)
	s.sendSignal(protocol.CodeConflict, "payment", "")
	s.awaitDeleted(s.execution)
}

// signalOverRestart checks that a restart keeps an early signal, and a wait with its deadline.
func (s *suite) signalOverRestart() {
	first, w := s.startForSignals()
	s.sendSignal("", "early", "1")
	first.emit(waitingFollowUp("1", "late", clientwire.HeaderSignalTimeout, anHour))
	before := s.awaitSignals(1).Signals[0]
	s.awaitEmpty("r", 0)
	s.Restart(s.T)
	equal(s, "awaited signal", s.awaitSignals(1).Signals[0], before)
	s.sendSignal(protocol.CodeConflict, "early", "2")
	s.sendSignal("", "late", "3")
	w.expect("late").wantJoined("sum:3").emit(waitingFollowUp("1", "early"))
	w.expect("early").wantJoined("sum:1").end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
}
