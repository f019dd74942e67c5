package brokertest

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const finalPayload = "final"

func finalOn(route string) *protocol.StageMessage {
	return &protocol.StageMessage{Route: route, Data: []byte(finalPayload)}
}

func (s *suite) closeWith(e clientwire.Ending) protocol.ExecutionStatus {
	s.Helper()
	return registryRequest[protocol.ExecutionStatus](s, clientwire.SubjectExecutionClose+s.execution, clientwire.ExecutionCloseRequest{Ending: e})
}

// endingWithJob defines the test's named queue. It returns an ending with an on_end job, and a worker for that job.
func (s *suite) endingWithJob() (clientwire.Ending, *worker) {
	s.Helper()
	s.define(`{}`)
	job := &protocol.EndJob{Queue: s.execution, Namespace: s.execution, Function: "report", Headers: map[string]string{"x-tenant": "a"}}
	return clientwire.Ending{OnEnd: job}, s.jobWorker("report")
}

// expectEnd returns the next delivery, which must be the job of endingWithJob.
func (w *worker) expectEnd(sequence int64, outcome protocol.ExecutionState, reason protocol.EndReason, cause string) delivery {
	w.s.Helper()
	var got protocol.RunEnd
	d := w.next()
	equal(w.s, "error of decoding", json.Unmarshal(d.Data, &got), nil)
	equal(w.s, "payload", got, protocol.RunEnd{ID: w.s.execution, Outcome: outcome, Reason: reason, Cause: cause, Sequence: sequence})
	equal(w.s, "header", d.Header.Get("x-tenant"), "a")
	return d
}

// wantEndJobs checks that the test's named queue has had exactly n jobs.
func (s *suite) wantEndJobs(n uint64) {
	s.Helper()
	s.eventually("the on_end jobs to be acknowledged", func() bool { return s.awaitDone(0).Counters[wire.CountAcknowledged] >= n })
	equal(s, "acknowledged on_end jobs", s.awaitDone(0).Counters[wire.CountAcknowledged], n)
}

// finalOfClose checks that the final stage of a close runs after all other messages and before the outcome. It gets no
// results, because a plain route has handled messages.
func (s *suite) finalOfClose() {
	w := s.worker(s.on("r"), s.on("report"))
	s.publish("r", []byte("early"))
	w.expect("early").endWith(protocol.Acknowledged, "1")
	s.awaitEmpty("r", 0)
	s.publish("r", []byte("work"))
	s.closeExecution(finalOn("report"))
	w.expect("work").emit(followUp("r", "delayed", protocol.HeaderDelayMs, "100"))
	running := w.expect("delayed")
	w.expectNothing("while a handler runs")
	running.end(protocol.Acknowledged)
	w.expect(finalPayload).end(protocol.Failed)
	retry := w.expect(finalPayload)
	equal(s, "header with the results", retry.Header.Get(clientwire.HeaderResults), "")
	equal(s, "state during the final stage", s.closeExecution(finalOn("report")).State, protocol.ExecutionRunning)
	retry.endWith(protocol.Acknowledged, "42")
	equal(s, "published", s.awaitState(protocol.ExecutionSucceeded, 0).Published, 4)
	s.wantRunResult("42")
}

// endJobInEachShard checks an on_end job for a queue in the execution's shard, and in another.
func (s *suite) endJobInEachShard() {
	shards := mustRequest[clientwire.ShardInfo](s, clientwire.SubjectShardInfo, protocol.Empty{}).Shards
	for _, isLocal := range []bool{true, shards == 1} {
		for found := false; !found; {
			s.execution = "e" + nuid.Next()
			found = isLocal == (clientwire.ShardOf(scope.JobsQueue(s.execution), shards) == clientwire.ShardOf(scope.ScopedName(s.execution, "r"), shards))
		}
		ending, jobs := s.endingWithJob()
		s.publish("r", nil)
		s.closeWith(ending)
		s.worker(s.on("r")).next().end(protocol.Acknowledged)
		jobs.expectEnd(1, protocol.ExecutionSucceeded, "", "").end(protocol.Failed)
		equal(s, "state during the job", s.closeWith(ending).State, protocol.ExecutionSucceeded)
		jobs.expectEnd(1, protocol.ExecutionSucceeded, "", "").end(protocol.Acknowledged)
		s.wantEndJobs(1)
	}
}

// endJobPerOutcome checks that two failures and the success after the final stage are each reported once.
func (s *suite) endJobPerOutcome() { s.checkEachOutcomeReported(func() {}) }

// endJobOverRestart checks that a restart neither repeats a report nor resets the sequence number.
func (s *suite) endJobOverRestart() { s.checkEachOutcomeReported(func() { s.Restart(s.T) }) }

func (s *suite) checkEachOutcomeReported(afterFirstFailure func()) {
	ending, jobs := s.endingWithJob()
	ending.Final = finalOn("r")
	w := s.worker(s.on("r"))
	s.sendStart(startRequest{Ending: ending, Input: inputOf("work")})
	w.expect("work").endWith(protocol.Rejected, "outage")
	jobs.expectEnd(1, protocol.ExecutionFailed, protocol.EndFailedItems, "an item of stage r failed: outage").end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionFailed, 1)
	s.wantEndJobs(1)
	afterFirstFailure()

	s.applyToDeadLetter(wire.OpDLQRedrive.Subject)
	w.expect("work").end(protocol.Acknowledged)
	w.expect(finalPayload).endWith(protocol.Rejected, "broken")
	jobs.expectEnd(2, protocol.ExecutionFailed, protocol.EndFailedItems, "the final stage r failed: broken").end(protocol.Acknowledged)
	s.applyToDeadLetter(wire.OpDLQRedrive.Subject)
	final := w.expect(finalPayload)
	jobs.expectNothing("during the final stage")
	final.end(protocol.Acknowledged)
	jobs.expectEnd(3, protocol.ExecutionSucceeded, "", "").end(protocol.Acknowledged)
	equal(s, "published", s.awaitState(protocol.ExecutionSucceeded, 0).Published, 2)
	s.wantEndJobs(3)
}

// endJobAfterCancel checks that a repeated cancellation is reported once.
func (s *suite) endJobAfterCancel() {
	ending, jobs := s.endingWithJob()
	s.publish("r", nil)
	s.closeWith(ending)
	s.cancelExecution(s.execution)
	s.cancelExecution(s.execution)
	jobs.expectEnd(1, protocol.ExecutionCancelled, protocol.EndRequested, s.status().Cause).end(protocol.Acknowledged)
	s.awaitDeleted(s.execution)
	s.wantEndJobs(1)
}

// endJobAfterFailureAndCancel checks that the cancellation of a failed execution is its second outcome.
func (s *suite) endJobAfterFailureAndCancel() {
	ending, jobs := s.endingWithJob()
	s.sendStart(startRequest{Ending: ending, Input: inputOf("work")})
	s.worker(s.on("r")).next().endWith(protocol.Rejected, "outage")
	jobs.expectEnd(1, protocol.ExecutionFailed, protocol.EndFailedItems, "an item of stage r failed: outage").end(protocol.Acknowledged)
	s.cancelExecution(s.execution)
	jobs.expectEnd(2, protocol.ExecutionCancelled, protocol.EndRequested, s.status().Cause).end(protocol.Acknowledged)
	s.wantEndJobs(2)
}

// endingRefused checks that an invalid ending closes nothing, and that the first valid one stays.
func (s *suite) endingRefused() {
	wantRefusal := func(code protocol.Code, e clientwire.Ending) {
		s.Helper()
		s.wantExecutionError(code, clientwire.SubjectExecutionClose, clientwire.ExecutionCloseRequest{Ending: e})
	}
	valid, delay := clientwire.Ending{Final: finalOn("r")}, map[string]string{protocol.HeaderDelayMs: "60000"}
	wantRefusal(protocol.CodeNotFound, valid)
	s.publish("r", []byte("work"))
	wantRefusal(protocol.CodeInvalidName, clientwire.Ending{Final: finalOn("")})
	wantRefusal(protocol.CodeInvalidName, clientwire.Ending{Final: finalOn("a b")})
	wantRefusal(protocol.CodePayloadTooLarge, clientwire.Ending{Final: &protocol.StageMessage{Route: "r", Data: make([]byte, clientwire.MaxEndingBytes+1)}})
	wantRefusal(protocol.CodeUnsupported, clientwire.Ending{Final: &protocol.StageMessage{Route: "r", Headers: delay}})
	withJob, _ := s.endingWithJob()
	wantRefusal(protocol.CodeUnsupported, clientwire.Ending{OnEnd: &protocol.EndJob{Queue: s.execution, Namespace: s.execution, Function: "report", Headers: delay}})
	largest := strings.Repeat("x", clientwire.MaxEndingBytes)
	final := &protocol.StageMessage{Route: "r", Data: []byte(largest)}
	wantRefusal(protocol.CodePayloadTooLarge, clientwire.Ending{Final: final, OnEnd: withJob.OnEnd})
	s.closeExecution(final)
	wantRefusal(protocol.CodeConflict, valid)
	wantRefusal(protocol.CodeConflict, withJob)
	w := s.worker(s.on("r"))
	w.expect("work").end(protocol.Acknowledged)
	w.expect(largest).end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
	wantRefusal(protocol.CodeConflict, valid)
}

// finalCannotBeForged checks that only the mesh sets the headers of a final stage, and that a redrive keeps them.
func (s *suite) finalCannotBeForged() {
	s.publish("r", nil)
	for _, name := range []string{clientwire.HeaderResults, strings.ToUpper(clientwire.HeaderSkipped), clientwire.HeaderJoin, clientwire.HeaderSignal} {
		s.wantPublishError(protocol.CodeReservedHeader, clientwire.PublishQueueSubject(s.execution, "r"), name, "1")
		s.wantPublishError(protocol.CodeReservedHeader, clientwire.PublishJobSubject(s.execution, s.execution), protocol.HeaderFunction, "f", name, "1")
		forged := clientwire.Ending{Final: &inputOf("", name, "1")[0]}
		s.wantExecutionError(protocol.CodeReservedHeader, clientwire.SubjectExecutionClose, clientwire.ExecutionCloseRequest{Ending: forged})
	}
	s.execution += "b"
	w := s.worker(s.on("r"))
	s.startWithFinal("work")
	w.expect("work").endWith(protocol.Acknowledged, "1")
	final := s.worker(s.on("final"))
	final.expect(finalPayload).end(protocol.Rejected)
	s.awaitState(protocol.ExecutionFailed, 1)
	s.applyToDeadLetter(wire.OpDLQRedrive.Subject)
	final.expect(finalPayload).wantJoined("r:1").emit(followUp("r", "", clientwire.HeaderResults, "1"))
	equal(s, "published after a forged follow-up", s.awaitState(protocol.ExecutionFailed, 1).Published, 2)
}

// endJobNotDuringRedrive checks that an execution does not fail again between the batches of a slow redrive.
func (s *suite) endJobNotDuringRedrive() {
	ending, jobs := s.endingWithJob()
	repair := s.serveWithOutage(s.on("r"))
	s.sendStart(startRequest{Ending: ending, Input: slices.Repeat(inputOf("bad"), 3)})
	s.awaitFailure(3)
	jobs.next().end(protocol.Acknowledged)
	repair()
	s.awaitTask(mustRequest[wire.Task](s, wire.OpTaskRedrive.Subject, wire.TaskStartRequest{Selector: wire.DLQSelector{Execution: s.execution}, Rate: 1}))
	jobs.expectEnd(2, protocol.ExecutionSucceeded, "", "").end(protocol.Acknowledged)
}
