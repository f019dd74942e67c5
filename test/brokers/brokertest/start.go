package brokertest

import (
	"reflect"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

type startRequest = clientwire.ExecutionStartRequest

// inputOf returns the input of a start request: one message for the route "r".
func inputOf(payload string, headers ...string) []protocol.StageMessage {
	m := protocol.StageMessage{Route: "r", Data: []byte(payload), Headers: map[string]string{}}
	for name, values := range pairs(headers) {
		m.Headers[name] = values[0]
	}
	return []protocol.StageMessage{m}
}

func (s *suite) sendStart(q startRequest) protocol.ExecutionStatus {
	s.Helper()
	return registryRequest[protocol.ExecutionStatus](s, clientwire.SubjectExecutionStart+s.execution, q)
}

func (s *suite) wantExecutionError(want protocol.Code, subject string, q any) {
	s.Helper()
	if _, err := request[protocol.ExecutionStatus](s, subject+s.execution, q); protocol.CodeOf(err) != want {
		s.Errorf("%s: got %v, want %s", subject, err, want)
	}
}

func (s *suite) statusWith(q clientwire.ExecutionStatusRequest) protocol.ExecutionStatus {
	s.Helper()
	return registryRequest[protocol.ExecutionStatus](s, clientwire.SubjectExecutionStatus+s.execution, q)
}

func (s *suite) wantRunResult(want string) {
	s.Helper()
	s.awaitState(protocol.ExecutionSucceeded, 0)
	equal(s, "result", string(s.statusWith(clientwire.ExecutionStatusRequest{Result: true}).Result), want)
}

// startOverRestart checks that a start takes effect once, and that its input, result, trace and timings are kept.
func (s *suite) startOverRestart() {
	const traceID = "0af7651916cd43dd8448eb211c80319c"
	q := startRequest{Input: inputOf("work", "x-item", "1"), Final: finalOn("total"), ResumableMs: 2000}
	traced := q
	traced.Input = inputOf("work", "x-item", "1", protocol.HeaderTraceparent, "00-"+traceID+"-b7ad6b7169203331-01")
	first := s.sendStart(traced)
	equal(s, "state", first.State, protocol.ExecutionRunning)
	equal(s, "published in the reply", first.Published, 1)
	equal(s, "published after a repetition", s.sendStart(q).Published, 1)
	w := s.worker(s.on("r"), s.on("total"))
	d := w.expect("work")
	w.expectNothing("while the input is handled")
	d.reply(&nats.Msg{Data: []byte("1")})
	w.expect(finalPayload).reply(&nats.Msg{Data: []byte("42")})
	s.wantRunResult("42")
	s.Restart(s.T)

	got := s.sendStart(q)
	equal(s, "start time", got.StartedAt, first.StartedAt)
	equal(s, "published", got.Published, 2)
	equal(s, "trace", got.TraceID, traceID)
	equal(s, "retention", got.KeptUntil.Sub(got.EndedAt), 24*time.Hour)
	if r := got.Routes[0]; r.HandlerMs == 0 || r.LastFinishedAt.Sub(r.FirstStartedAt).Milliseconds() != r.HandlerMs {
		s.Errorf("got %+v, want the times and the duration of one attempt", r)
	}
	s.wantRunResult("42")
	if got = s.statusWith(clientwire.ExecutionStatusRequest{Input: true}); !reflect.DeepEqual(got.Input, q.Input) || !reflect.DeepEqual(got.Final, q.Final) {
		s.Errorf("got %+v and %+v, want %+v and %+v", got.Input, got.Final, q.Input, q.Final)
	}
	q.ResumableMs++
	s.wantExecutionError(protocol.CodeConflict, clientwire.SubjectExecutionStart, q)
}

// startRefused checks that an invalid start stores nothing, and that only a start creates an empty execution.
func (s *suite) startRefused() {
	for code, all := range map[protocol.Code][]startRequest{
		protocol.CodeInvalidArgs:     {{DeadlineMs: -1}, {ResumableMs: 999}, {RetentionMs: 1}, {RerunOf: "other"}},
		protocol.CodeInvalidName:     {{Input: []protocol.StageMessage{{Route: "/queue/other/r"}}}, {Final: finalOn("")}},
		protocol.CodeReservedHeader:  {{Input: inputOf("", clientwire.HeaderResults, "1")}, {Input: inputOf("", clientwire.HeaderSignal, "approval")}},
		protocol.CodeUnsupported:     {{Final: &inputOf("", clientwire.HeaderOnceKey, "k")[0]}},
		protocol.CodePayloadTooLarge: {{Input: inputOf(string(make([]byte, clientwire.MaxInputBytes)))}},
	} {
		for _, q := range all {
			q.Input = slices.Concat(inputOf("valid"), q.Input)
			s.wantExecutionError(code, clientwire.SubjectExecutionStart, q)
		}
	}
	s.wantExecutionError(protocol.CodeNotFound, clientwire.SubjectExecutionStart, startRequest{RerunOf: s.execution + "p"})
	s.wantExecutionError(protocol.CodeNotFound, clientwire.SubjectExecutionStatus, protocol.Empty{})
	s.sendStart(startRequest{})
	s.wantRunResult("")

	s.execution += "b"
	s.sendStart(startRequest{Final: finalOn("r")})
	s.worker(s.on("r")).expect(finalPayload).reply(&nats.Msg{Data: []byte("0")})
	s.wantRunResult("0")
}

// startRerun reruns an execution with a large input under several ids, and so in other shards.
func (s *suite) startRerun() {
	original, input := s.execution, inputOf(string(make([]byte, clientwire.MaxInputBytes-1000)), clientwire.HeaderOnceKey, "k")
	input[0].Route = scope.ScopedName(original, "r")
	s.sendStart(startRequest{Input: input, DeadlineMs: time.Hour.Milliseconds()})
	s.cancelExecution(original)
	equal(s, "reason", s.status().Reason, protocol.EndRequested)
	s.wantExecutionError(protocol.CodeConflict, clientwire.SubjectExecutionStart, startRequest{RerunOf: original})
	for i := range 3 {
		s.execution = original + strconv.Itoa(i)
		got := s.sendStart(startRequest{RerunOf: original})
		equal(s, "original", got.RerunOf, original)
		equal(s, "deadline", got.Deadline.Sub(got.StartedAt), time.Hour)
		d := s.worker(s.on("r")).next()
		equal(s, "size of the input", len(d.Data), len(input[0].Data))
		d.reply(&nats.Msg{Data: []byte(s.execution)})
		s.wantRunResult(s.execution)
		equal(s, "published after a repetition", s.sendStart(startRequest{RerunOf: original}).Published, 1)
	}
}

// startDeadline checks that a missed deadline cancels an execution, and wakes a waiting request.
func (s *suite) startDeadline() {
	s.sendStart(startRequest{Input: inputOf("work"), Final: finalOn("total"), DeadlineMs: 200})
	got := s.awaitState(protocol.ExecutionCancelled, 0)
	if got.Reason != protocol.EndDeadline || got.EndedAt.Before(got.Deadline) {
		s.Errorf("got %+v, want a cancellation at the deadline", got)
	}
	s.awaitDeleted(s.execution)
}

// cancelledHandle checks the status of a delayed message after its execution was cancelled.
func (s *suite) cancelledHandle() {
	spec := s.on("r")
	spec.ResultTTLMs = time.Hour.Milliseconds()
	w := s.worker(spec)
	done := s.publish("r", nil).MessageID
	w.next().end(protocol.Acknowledged)
	delayed := s.publish("r", nil, protocol.HeaderDelayMs, anHour).MessageID
	s.await("r", "the message to be delayed", func(q wire.QueueInfo) bool { return q.Delayed == 1 && q.InHandover+q.InFlight == 0 })
	withoutTTL := s.publish("other", nil, protocol.HeaderDelayMs, anHour).MessageID
	s.await("other", "the message to be delayed", func(q wire.QueueInfo) bool { return q.Delayed == 1 && q.InHandover == 0 })
	s.cancelExecution(s.execution)
	equal(s, "state without result_ttl_ms", s.messageStatus(scope.Handle(scope.ScopedName(s.execution, "other"), withoutTTL)).State, protocol.MessageCancelled)
	for id, want := range map[string]protocol.MessageState{done: protocol.MessageSucceeded, delayed: protocol.MessageCancelled} {
		equal(s, "state", s.messageStatus(scope.Handle(scope.ScopedName(s.execution, "r"), id)).State, want)
	}
}
