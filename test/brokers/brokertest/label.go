package brokertest

import (
	"encoding/json"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

func stateOf(route, value string) frame.FollowUp {
	return followUp(route, value, clientwire.HeaderState, "true")
}

// labelsReachRun checks that the labels and the correlation id of a start reach each kind of message of the run.
func (s *suite) labelsReachRun() {
	const header = "tenant=a+%26+b&ticket=4711"
	labels := protocol.Labels{"ticket": "4711", "tenant": "a & b"}
	ending, reports := s.endingWithJob()
	ending.Final, ending.OnEnd.Args = finalOn("total"), json.RawMessage(`{"n":9007199254740993}`)
	w := s.worker(s.on("r"), s.on("total"))
	next := func(from *worker) delivery {
		s.Helper()
		d := from.next()
		equal(s, "labels of "+string(d.Data), d.Header.Get(protocol.HeaderLabels), header)
		equal(s, "correlation id of "+string(d.Data), d.Header.Get(protocol.HeaderCorrelation), "request-1")
		return d
	}
	started := s.sendStart(startRequest{Input: inputOf("first", protocol.HeaderCorrelation, "request-1"), Labels: labels, Ending: ending})
	equal(s, "labels of the status", started.Labels.String(), header)
	next(w).emit(followUp("r", "delayed", protocol.HeaderDelayMs, "50"))
	next(w).endWith(protocol.Rejected, "invalid")
	next(reports).end(protocol.Acknowledged)

	letter := s.awaitDeadLetters("r", 1)[0]
	equal(s, "labels of the dead letter", letter.Labels.String(), header)
	for wanted, n := range map[string]int{"4711": 1, "47": 0} {
		selector := wire.DLQSelector{Execution: s.execution, Labels: protocol.Labels{"ticket": wanted}}
		equal(s, "dead letters of the ticket "+wanted, len(s.search(wire.DLQSearchRequest{Selector: selector})), n)
	}
	s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: letter.MessageID})
	next(w).end(protocol.Acknowledged)
	next(w).end(protocol.Acknowledged)
	var report protocol.EndReport
	equal(s, "error of decoding", json.Unmarshal(next(reports).Data, &report), nil)
	equal(s, "arguments of the on_end job", string(report.Args), `{"n":9007199254740993}`)
	equal(s, "labels of the summary", s.awaitState(protocol.ExecutionSucceeded, 0).Labels.String(), header)
}

// labelsOfFirstMessage checks that a run has one set of labels.
func (s *suite) labelsOfFirstMessage() {
	w := s.worker(s.on("r"))
	s.publish("r", []byte("first"), protocol.HeaderLabels, "b=2&a=1")
	s.publish("r", []byte("second"))
	for range 2 {
		equal(s, "labels", w.next().Header.Get(protocol.HeaderLabels), "a=1&b=2")
	}
	for value, want := range map[string]protocol.Code{"a=2": protocol.CodeConflict, "a=": protocol.CodeInvalidArgs, "a=1&a=1": protocol.CodeInvalidArgs} {
		_, refused := s.tryPublish(clientwire.PublishQueueSubject(s.execution, "r"), nil, pairs([]string{protocol.HeaderLabels, value}))
		if refused == nil || refused.Code != want {
			s.Errorf("publishing with the labels %s: got %v, want %s", value, refused, want)
		}
	}
}

// stateOverRestart checks that only an acknowledgment sets the state value, and that it outlasts the run.
func (s *suite) stateOverRestart() {
	w := s.worker(s.on("r"))
	s.sendStart(startRequest{Input: inputOf("first")})
	w.expect("first").emit(followUp("r", "second"), stateOf("r", `{"step":1}`))
	w.expect("second").endWithFrame(protocol.Failed, encodeFollowUps(stateOf("r", `"failed"`)))
	retry := w.expect("second")
	equal(s, "state value after a failure", string(s.status().StateValue), `{"step":1}`)
	retry.emit(stateOf("r", `{"step":2}`))
	equal(s, "messages", s.awaitState(protocol.ExecutionSucceeded, 0).Published, 2)
	s.Restart(s.T)
	equal(s, "state value after the end", string(s.status().StateValue), `{"step":2}`)
}
