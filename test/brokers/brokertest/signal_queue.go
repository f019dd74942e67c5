package brokertest

import (
	"encoding/json"
	"fmt"
	"maps"
	"strconv"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

type signalRequest = clientwire.ExecutionSignalRequest

// takingFollowUp is like waitingFollowUp for a wait that takes its signal.
func takingFollowUp(join, names string, headers ...string) frame.FollowUp {
	return waitingFollowUp(join, names, append(headers, clientwire.HeaderSignalMode, clientwire.SignalTake)...)
}

// postSignal sends a signal that must be accepted, and reports whether it was a duplicate.
func (s *suite) postSignal(name, id, value string) (isDuplicate bool) {
	s.Helper()
	q := signalRequest{Name: name, ID: id, Value: json.RawMessage(value)}
	return registryRequest[protocol.ExecutionStatus](s, clientwire.SubjectExecutionSignal+s.execution, q).IsDuplicate
}

func (s *suite) wantUntaken(status protocol.ExecutionStatus, want protocol.SignalCounts) {
	s.Helper()
	if !maps.Equal(status.UntakenSignals, want) {
		s.Errorf("got the untaken signals %v, want %v", status.UntakenSignals, want)
	}
}

// signalTakenOnce checks that an approval without an id releases one wait, however often it is sent.
func (s *suite) signalTakenOnce() {
	first, w := s.startForSignals()
	first.emit(takingFollowUp("1", "approval"))
	s.awaitSignals(1)
	equal(s, "first click is a duplicate", s.postSignal("approval", "", ""), false)
	payment := w.expect("approval").wantJoined("sum:true")
	equal(s, "second click is a duplicate", s.postSignal("approval", "", ""), true)
	payment.emit(takingFollowUp("1", "approval"))
	s.awaitSignals(1)
	s.sendSignal(protocol.CodeConflict, "approval", "")
	w.expectNothing("after three clicks")
	s.postSignal("approval", "second", "")
	w.expect("approval").wantJoined("sum:true").end(protocol.Acknowledged)
	s.wantUntaken(s.awaitState(protocol.ExecutionSucceeded, 0), nil)
}

// signalQueue checks that a loop takes the signals of a name in order, and that the summary reports the remaining ones.
func (s *suite) signalQueue() {
	d, w := s.startForSignals()
	for i := range 4 {
		s.postSignal("message", fmt.Sprint("m", i), strconv.Itoa(i))
	}
	equal(s, "repeated id is a duplicate", s.postSignal("message", "m1", "1"), true)
	s.wantExecutionError(protocol.CodeConflict, clientwire.SubjectExecutionSignal, signalRequest{Name: "message", ID: "m1"})
	s.wantUntaken(s.status(), protocol.SignalCounts{"message": 4})
	for i := range 3 {
		d.emit(takingFollowUp("1", "message", clientwire.HeaderSignalTimeout, "1")) // a kept signal precedes the timeout
		d = w.expect("message").wantJoined(fmt.Sprint("sum:", i))
	}
	d.end(protocol.Acknowledged)
	s.wantUntaken(s.awaitState(protocol.ExecutionSucceeded, 0), protocol.SignalCounts{"message": 1})
	equal(s, "repeated id after the end is a duplicate", s.postSignal("message", "m0", "0"), true)
}

// signalFirstOfSeveral checks that a wait ends with the oldest signal of its names, and leaves the others.
func (s *suite) signalFirstOfSeveral() {
	d, w := s.startForSignals()
	s.postSignal("refuse", "", "1")
	s.postSignal("approve", "", "2")
	for _, want := range [][2]string{{"refuse", "sum:1"}, {"approve", "sum:2"}} {
		d.emit(takingFollowUp("1", "approve refuse"))
		d = w.expect("approve refuse").wantJoined(want[1])
		equal(s, "signal", d.Header.Get(clientwire.HeaderSignal), want[0])
	}
	d.emit(takingFollowUp("1", "approve refuse", clientwire.HeaderSignalTimeout, "1"))
	d = w.expect("approve refuse").wantJoined()
	equal(s, "signal after a timeout", d.Header.Get(clientwire.HeaderSignal), "")
	d.end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
}

// signalPeekedAndTaken checks that every wait that peeks gets a signal before the oldest wait that takes it.
func (s *suite) signalPeekedAndTaken() {
	first, w := s.startForSignals()
	first.emit(takingFollowUp("1", "go"), takingFollowUp("2", "go"), waitingFollowUp("3", "go"), waitingFollowUp("4", "go"))
	s.awaitSignals(4)
	s.postSignal("go", "a", "1")
	for range 3 {
		w.expect("go").wantJoined("sum:1").end(protocol.Acknowledged)
	}
	s.awaitSignals(1)
	s.postSignal("go", "b", "2")
	w.expect("go").wantJoined("sum:2").end(protocol.Acknowledged)
	s.wantUntaken(s.awaitState(protocol.ExecutionSucceeded, 0), nil)
}

// signalReplaced checks that only a dead letter or a handed-back message gets a corrected value, and runs again with it.
func (s *suite) signalReplaced() {
	replacement := func(id, value string) signalRequest {
		return signalRequest{Name: "approval", ID: id, Value: json.RawMessage(value), Replace: true}
	}
	replace := func(value string) {
		s.Helper()
		registryRequest[protocol.ExecutionStatus](s, clientwire.SubjectExecutionSignal+s.execution, replacement("a", value))
	}
	first, w := s.startForSignals()
	first.emit(takingFollowUp("1", "approval"))
	s.postSignal("approval", "a", "1")
	running := w.expect("approval").wantJoined("sum:1")
	s.wantExecutionError(protocol.CodeConflict, clientwire.SubjectExecutionSignal, replacement("a", "2"))
	running.end(protocol.Rejected)
	s.awaitFailure(1)
	s.wantExecutionError(protocol.CodeConflict, clientwire.SubjectExecutionSignal, replacement("b", "2"))
	replace("2")
	w.expect("approval").wantJoined("sum:2").endWith(protocol.Incompatible, unknownField)
	s.awaitIncompatible(scope.ScopedName(s.execution, "sum"), 1, 0)
	replace("3")
	corrected := w.expect("approval").wantJoined("sum:3")
	equal(s, "signal", corrected.Header.Get(clientwire.HeaderSignal), "approval")
	corrected.end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
	replace("3")
}

// signalReplacedForGate checks that a correction reaches every failed message that has peeked, and later waits.
func (s *suite) signalReplacedForGate() {
	first, w := s.startForSignals()
	first.emit(waitingFollowUp("1", "go"), waitingFollowUp("2", "go"))
	s.postSignal("go", "", "1")
	for range 2 {
		w.expect("go").end(protocol.Rejected)
	}
	s.awaitFailure(2)
	registryRequest[protocol.ExecutionStatus](s, clientwire.SubjectExecutionSignal+s.execution, signalRequest{Name: "go", Value: []byte("2"), Replace: true})
	w.expect("go").wantJoined("sum:2").end(protocol.Acknowledged)
	w.expect("go").wantJoined("sum:2").emit(waitingFollowUp("1", "go"))
	w.expect("go").wantJoined("sum:2").end(protocol.Acknowledged)
	s.wantUntaken(s.awaitState(protocol.ExecutionSucceeded, 0), nil)
}

// signalQueueOverRestart checks that a restart keeps the order and the ids of signals, and a wait for several.
func (s *suite) signalQueueOverRestart() {
	first, w := s.startForSignals()
	for _, value := range []string{"1", "2"} {
		s.postSignal("message", value, value)
	}
	first.emit(takingFollowUp("1", "approve refuse"))
	s.awaitSignals(2)
	s.awaitEmpty("r", 0)
	s.Restart(s.T)
	s.wantUntaken(s.awaitSignals(2), protocol.SignalCounts{"message": 2})
	equal(s, "repeated id is a duplicate", s.postSignal("message", "1", "1"), true)
	s.postSignal("refuse", "", "")
	d := w.expect("approve refuse").wantJoined("sum:true")
	equal(s, "signal", d.Header.Get(clientwire.HeaderSignal), "refuse")
	for _, value := range []string{"1", "2"} {
		d.emit(takingFollowUp("1", "message"))
		d = w.expect("message").wantJoined("sum:" + value)
	}
	d.end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
}
