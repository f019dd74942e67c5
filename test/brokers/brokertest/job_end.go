package brokertest

import (
	"encoding/json"
	"fmt"
	"strconv"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// jobEnds enqueues jobs whose on_end jobs go to a second queue, and checks their reports.
type jobEnds struct {
	*suite

	reports *worker
	ids     map[string]string // by note
}

func (s *suite) endQueue() string { return s.execution + "-ends" }

func (s *suite) newJobEnds(config string) *jobEnds {
	s.Helper()
	s.define(config)
	registryRequest[protocol.DefineReply](s, clientwire.SubjectDefine, protocol.DefineRequest{Queue: s.endQueue(), Config: json.RawMessage(`{}`)})
	return &jobEnds{suite: s, reports: s.jobWorker("report"), ids: map[string]string{}}
}

// enqueue enqueues a job for the function f. The note is its payload, its label and the argument of its on_end job.
func (j *jobEnds) enqueue(note string, headers ...string) string {
	j.Helper()
	onEnd := fmt.Sprintf(`{"queue":%q,"function":"report","args":{"note":%q}}`, j.endQueue(), note)
	headers = append(headers, protocol.HeaderFunction, "f", protocol.HeaderOnEnd, onEnd, protocol.HeaderLabels, "note="+note)
	ack, refused := j.tryPublish(clientwire.PublishJobSubject(j.execution, j.execution), []byte(strconv.Quote(note)), pairs(headers))
	if refused != nil {
		j.Fatalf("enqueueing %s: %v", note, refused)
	}
	j.ids[note] = ack.MessageID
	return ack.MessageID
}

// expect checks that the next reports are those of the jobs with these notes, in any order.
func (j *jobEnds) expect(want protocol.RunEnd, notes ...string) {
	j.Helper()
	wanted := map[string]protocol.RunEnd{}
	for _, note := range notes {
		want.ID, want.Job = j.ids[note], "f"
		wanted[note] = want
	}
	for range notes {
		var got struct {
			protocol.RunEnd

			Args struct {
				Note string `json:"note"`
			} `json:"args"`
		}
		d := j.reports.next()
		equal(j.suite, "error of decoding", json.Unmarshal(d.Data, &got), nil)
		equal(j.suite, "report of "+got.Args.Note, got.RunEnd, wanted[got.Args.Note])
		equal(j.suite, "labels of the report", d.Header.Get(protocol.HeaderLabels), "note="+got.Args.Note)
		delete(wanted, got.Args.Note)
		d.end(protocol.Acknowledged)
	}
}

// wantTotal checks that there were no further reports.
func (j *jobEnds) wantTotal(n uint64) {
	j.Helper()
	j.reports.expectNothing("after the last report")
	equal(j.suite, "reports", j.settled(scope.JobsQueue(j.endQueue()), 0).Counters[wire.CountAcknowledged], n)
}

func cancelledFor(reason protocol.EndReason) protocol.RunEnd {
	return protocol.RunEnd{Outcome: protocol.ExecutionCancelled, Reason: reason, Sequence: 1}
}

// jobEndPerOutcome checks that a retry reports nothing, and that a job has one report for each outcome.
func (s *suite) jobEndPerOutcome() {
	j, w := s.newJobEnds(`{"max_retries": 2, "backoff_ms": 10}`), s.jobWorker("f")
	id := j.enqueue("flaky")
	first := w.next()
	equal(s, "on_end header of a delivery", first.Header.Get(protocol.HeaderOnEnd), "")
	first.end(protocol.Failed)
	last := w.next()
	j.reports.expectNothing("before the last attempt has ended")
	last.endWith(protocol.Failed, "no luck")
	j.expect(protocol.RunEnd{Outcome: protocol.ExecutionFailed, Reason: protocol.EndReason(protocol.ReasonFailed), Cause: "no luck", Sequence: 1}, "flaky")
	s.awaitDone(1)
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: id}), 1)
	w.next().end(protocol.Acknowledged)
	j.expect(protocol.RunEnd{Outcome: protocol.ExecutionSucceeded, Sequence: 2}, "flaky")

	id = j.enqueue("rejected")
	w.next().endWith(protocol.Rejected, "invalid")
	j.expect(protocol.RunEnd{Outcome: protocol.ExecutionFailed, Reason: protocol.EndReason(protocol.ReasonRejected), Cause: "invalid", Sequence: 1}, "rejected")
	s.awaitDone(1)
	equal(s, "discarded", s.deadLetterOp(wire.OpDLQDiscard.Subject, wire.DLQOpRequest{MessageID: id}), 1)

	j.enqueue("expired", protocol.HeaderExpiresAt, "1970-01-01T00:00:01Z")
	j.expect(cancelledFor(protocol.EndExpired), "expired")
	j.wantTotal(4)
}

// jobEndAfterWorkerLoss checks that the mesh reports a job that has killed its worker.
func (s *suite) jobEndAfterWorkerLoss() {
	j := s.newJobEnds(`{"max_retries": 1}`)
	j.enqueue("poison")
	for len(j.reports.deliveries) == 0 {
		w := s.jobWorker("f")
		s.eventually("a delivery or a report", func() bool { return len(w.deliveries)+len(j.reports.deliveries) > 0 })
		w.crash()
	}
	var got protocol.RunEnd
	d := j.reports.next()
	equal(s, "error of decoding", json.Unmarshal(d.Data, &got), nil)
	equal(s, "id and outcome", got.ID+string(got.Outcome), j.ids["poison"]+string(protocol.ExecutionFailed))
	d.end(protocol.Acknowledged)
	j.wantTotal(1)
}

// jobEndOfDeletedJobs checks each way in which an operator deletes a job.
func (s *suite) jobEndOfDeletedJobs() {
	const hour = "3600000"
	j, requested := s.newJobEnds(`{"backoff_ms": 3600000}`), cancelledFor(protocol.EndRequested)
	w := s.jobWorker("f")
	id := j.enqueue("running")
	running := w.next()
	s.cancel(id, 0, 1)
	running.end(protocol.Failed)
	j.expect(requested, "running")
	j.enqueue("retry")
	w.next().end(protocol.Failed)
	s.eventually("the retry", func() bool { q := s.jobs(); return q.Delayed == 1 && q.InHandover+q.InFlight == 0 })
	w.deregister()

	id = j.enqueue("scheduled", protocol.HeaderDelayMs, hour)
	s.eventually("the scheduled job", func() bool { q := s.jobs(); return q.Delayed == 2 && q.InHandover == 0 })
	equal(s, "cancelled", mustRequest[wire.CancelReply](s, wire.OpCancel.Subject, wire.CancelRequest{MessageID: id}).Delayed, 1)
	j.expect(requested, "scheduled")

	const backlog = 300 // more than one prefetch window
	enqueueBacklog := func(prefix string) (notes []string) {
		for i := range backlog {
			notes = append(notes, prefix+strconv.Itoa(i))
			j.enqueue(notes[i])
		}
		s.wantReady(scope.JobsQueue(s.execution), backlog)
		return notes
	}
	notes := append(enqueueBacklog("purged"), "retry")
	purged := mustRequest[wire.QueuePurgeReply](s, wire.OpQueuePurge.Subject, wire.QueuePurgeRequest{Queue: scope.JobsQueue(s.execution), Delayed: true})
	equal(s, "purge", purged, wire.QueuePurgeReply{Queues: 1, Ready: backlog, Delayed: 1})
	j.expect(requested, notes...)

	notes = enqueueBacklog("removed")
	equal(s, "discarded by the removal", mustRequest[wire.QueueRemoveReply](s, wire.OpQueueRemove.Subject, wire.QueueRemoveRequest{Queue: s.execution, Purge: true}).Discarded, backlog)
	j.expect(requested, notes...)
	j.wantTotal(2*backlog + 3)
}

// jobEndOverRestart checks that a stored job keeps its on_end job.
func (s *suite) jobEndOverRestart() {
	j := s.newJobEnds(`{}`)
	j.enqueue("ready")
	j.enqueue("delayed", protocol.HeaderDelayMs, "500")
	s.Restart(s.T)
	s.jobWorker("f").each(func(delivery) protocol.Outcome { return protocol.Acknowledged })
	j.expect(protocol.RunEnd{Outcome: protocol.ExecutionSucceeded, Sequence: 1}, "ready", "delayed")
	j.wantTotal(2)
}
