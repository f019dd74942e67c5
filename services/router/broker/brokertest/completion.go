package brokertest

import (
	"strings"

	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const completionPayload = `"done"`

func completionOn(route string) *clientwire.Completion {
	return &clientwire.Completion{Route: route, Data: []byte(completionPayload)}
}

// completionJob defines the test's named queue, and returns a completion message and a worker for it.
func (s *suite) completionJob() (*clientwire.Completion, *worker) {
	s.Helper()
	s.define(`{}`)
	return &clientwire.Completion{Queue: s.execution, Namespace: s.execution, Function: "report", Data: []byte(completionPayload)}, s.jobWorker("report")
}

// expectCompletion returns the next delivery, which must be the completion message of the test's execution.
func (w *worker) expectCompletion(outcome protocol.ExecutionState) delivery {
	w.s.Helper()
	d := w.expect(completionPayload)
	equal(w.s, "completed execution", d.Header.Get(protocol.HeaderCompletedExecution), w.s.execution)
	equal(w.s, "outcome", d.Header.Get(protocol.HeaderExecutionOutcome), string(outcome))
	return d
}

// completionOwnRoute checks that a completion message runs after all other messages and before the outcome.
func (s *suite) completionOwnRoute() {
	w := s.worker(s.on("r"), s.on("report"))
	s.publish("r", []byte("work"))
	equal(s, "completion pending", s.closeExecution(completionOn("report")).CompletionPending, true)
	w.expect("work").emit(followUp("r", "delayed", protocol.HeaderDelayMs, "100"))
	running := w.expect("delayed")
	w.expectNothing("while a handler runs")
	running.end(protocol.Acknowledged)
	w.expectCompletion(protocol.ExecutionSucceeded).end(protocol.Failed)
	retry := w.expectCompletion(protocol.ExecutionSucceeded)
	equal(s, "state during the completion", s.closeExecution(completionOn("report")).State, protocol.ExecutionRunning)
	retry.end(protocol.Acknowledged)
	equal(s, "published", s.awaitState(protocol.ExecutionSucceeded, 0).Published, 3)
}

// completionNamedQueue checks a completion job for a queue in the execution's shard, and in another.
func (s *suite) completionNamedQueue() {
	shards := mustRequest[clientwire.ShardInfo](s, clientwire.SubjectShardInfo, protocol.Empty{}).Shards
	for _, isLocal := range []bool{true, shards == 1} {
		for found := false; !found; {
			s.execution = "e" + nuid.Next()
			found = isLocal == (clientwire.ShardOf(scope.JobsQueue(s.execution), shards) == clientwire.ShardOf(scope.ScopedName(s.execution, "r"), shards))
		}
		completion, w := s.completionJob()
		s.publish("r", nil)
		s.closeExecution(completion)
		s.worker(s.on("r")).next().end(protocol.Acknowledged)
		w.expectCompletion(protocol.ExecutionSucceeded).end(protocol.Failed)
		equal(s, "state during the job", s.closeExecution(completion).State, protocol.ExecutionSucceeded)
		w.expectCompletion(protocol.ExecutionSucceeded).end(protocol.Acknowledged)
		s.eventually("one acknowledged job", func() bool { return s.awaitDone(0).Counters[wire.CountAcknowledged] == 1 })
	}
}

// completionAfterFailure checks that a completion message with Always reports a failure, and
// runs again before the success.
func (s *suite) completionAfterFailure() {
	completion := completionOn("r")
	completion.Always = true
	w := s.failExecution(completion)
	w.expectCompletion(protocol.ExecutionFailed).end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionFailed, 1)
	s.applyToDeadLetter(wire.OpDLQRedrive.Subject)
	w.expect("work").end(protocol.Acknowledged)
	w.expectCompletion(protocol.ExecutionSucceeded).end(protocol.Acknowledged)
	equal(s, "published", s.awaitState(protocol.ExecutionSucceeded, 0).Published, 3)
}

// completionAfterCancel checks that a completion job with Always reports a cancellation.
func (s *suite) completionAfterCancel() {
	completion, w := s.completionJob()
	completion.Always = true
	s.publish("r", nil)
	s.closeExecution(completion)
	s.cancelExecution(s.execution)
	w.expectCompletion(protocol.ExecutionCancelled).end(protocol.Acknowledged)
	s.awaitDone(0)
}

// completionRefused checks that an invalid completion message closes nothing, and that the first valid one stays.
func (s *suite) completionRefused() {
	wantRefusal := func(code protocol.Code, c *clientwire.Completion) {
		_, err := request[protocol.ExecutionStatus](s, clientwire.SubjectExecutionClose+s.execution, clientwire.ExecutionCloseRequest{Completion: c})
		equal(s, "error of the close", protocol.CodeOf(err), code)
	}
	wantRefusal(protocol.CodeInvalidArgs, completionOn(""))
	wantRefusal(protocol.CodeInvalidName, completionOn("a b"))
	wantRefusal(protocol.CodeNotFound, completionOn("r"))
	wantRefusal(protocol.CodePayloadTooLarge, &clientwire.Completion{Route: "r", Data: make([]byte, clientwire.MaxCompletionBytes+1)})
	wantRefusal(protocol.CodeUnsupported, &clientwire.Completion{Route: "r", Headers: map[string]string{protocol.HeaderDelayMs: "60000"}})
	s.publish("r", []byte("work"))
	largest := strings.Repeat("x", clientwire.MaxCompletionBytes)
	s.closeExecution(&clientwire.Completion{Route: "r", Data: []byte(largest)})
	wantRefusal(protocol.CodeConflict, completionOn("r"))
	w := s.worker(s.on("r"))
	w.expect("work").end(protocol.Acknowledged)
	w.expect(largest).end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
	wantRefusal(protocol.CodeConflict, completionOn("r"))
}

// completionCannotBeForged checks that only the mesh sets the headers of a completion, and that a redrive keeps them.
func (s *suite) completionCannotBeForged() {
	for _, name := range []string{protocol.HeaderCompletedExecution, strings.ToUpper(protocol.HeaderExecutionOutcome), clientwire.HeaderResults, clientwire.HeaderJoin} {
		s.wantPublishError(protocol.CodeReservedHeader, clientwire.PublishQueueSubject(s.execution, "r"), name, "1")
		s.wantPublishError(protocol.CodeReservedHeader, clientwire.PublishJobSubject(s.execution, s.execution), protocol.HeaderFunction, "f", name, "1")
		forged := &clientwire.Completion{Route: "r", Headers: map[string]string{name: "1"}}
		s.wantExecutionError(protocol.CodeReservedHeader, clientwire.SubjectExecutionClose, clientwire.ExecutionCloseRequest{Completion: forged})
	}
	w := s.worker(s.on("r"))
	s.publish("r", []byte("work"))
	s.closeExecution(completionOn("r"))
	w.expect("work").end(protocol.Acknowledged)
	w.expectCompletion(protocol.ExecutionSucceeded).end(protocol.Rejected)
	s.awaitState(protocol.ExecutionFailed, 1)
	s.applyToDeadLetter(wire.OpDLQRedrive.Subject)
	w.expectCompletion(protocol.ExecutionSucceeded).emit(followUp("r", "", protocol.HeaderExecutionOutcome, "succeeded"))
	equal(s, "published after a forged follow-up", s.awaitState(protocol.ExecutionFailed, 1).Published, 2)
}
