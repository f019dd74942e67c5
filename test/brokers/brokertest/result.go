package brokertest

import (
	"encoding/json"
	"slices"
	"strings"
	"time"
	"uuid"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
)

const keepResults = `{"result_ttl_ms": 3600000}`

func (s *suite) jobHandle(id string) string { return scope.Handle(scope.JobsQueue(s.execution), id) }

func (s *suite) messageStatus(handle string) protocol.MessageStatus {
	s.Helper()
	return registryRequest[protocol.MessageStatus](s, clientwire.SubjectMessageStatus, clientwire.MessageStatusRequest{Handle: handle})
}

// awaitMessage returns the status of a message once it has finished.
func (s *suite) awaitMessage(handle string) (status protocol.MessageStatus) {
	s.Helper()
	s.eventually("the end of "+handle, func() bool {
		status = registryRequest[protocol.MessageStatus](s, clientwire.SubjectMessageStatus, clientwire.MessageStatusRequest{Handle: handle, WaitMs: 5000})
		return status.Finished
	})
	return status
}

// wantState checks the state of a message that is waiting, possibly inside a remote broker.
func (s *suite) wantState(handle string, want protocol.MessageState) {
	s.Helper()
	permitted := []protocol.MessageState{want}
	if s.Broker != builtin.Name {
		permitted = append(permitted, protocol.MessagePending, protocol.MessageUnknown)
	}
	if got := s.messageStatus(handle); got.Finished || !slices.Contains(permitted, got.State) {
		s.Errorf("got %+v, want a state in %v", got, permitted)
	}
}

func (s *suite) cancelByHandle(handle string) (protocol.MessageStatus, error) {
	return request[protocol.MessageStatus](s, clientwire.SubjectMessageCancel, clientwire.MessageCancelRequest{Handle: handle, Actor: "alice"})
}

// resultOfJob follows a job from its publish to its result.
func (s *suite) resultOfJob() {
	s.define(keepResults)
	handle := s.jobHandle(s.enqueue("f", `1`).MessageID)
	s.wantState(handle, protocol.MessageReady)
	w := s.jobWorker("f")
	d := w.next()
	shard, token, _ := clientwire.SplitOutcome(d.Reply)
	progress, err := json.Marshal(clientwire.Progress{Token: token, Value: json.RawMessage(`{"done":3}`)})
	if err != nil {
		s.Fatal(err)
	}
	w.sendReply(&nats.Msg{Subject: clientwire.SubjectOutcome + shard + "." + clientwire.OutcomeProgress, Data: progress})
	s.eventually("the progress", func() bool { return string(s.messageStatus(handle).Progress) == `{"done":3}` })
	running := s.messageStatus(handle)
	equal(s, "state", running.State, protocol.MessageRunning)
	d.endWith(protocol.Acknowledged, "\x00result")
	status := s.awaitMessage(handle)
	equal(s, "state", status.State, protocol.MessageSucceeded)
	equal(s, "result", string(status.Result), "\x00result")
	equal(s, "start", status.StartedAt.UnixNano(), running.StartedAt.UnixNano())
	equal(s, "retention", status.KeptUntil.Sub(status.FinishedAt), time.Hour)
	_, err = s.cancelByHandle(handle)
	equal(s, "cancellation", protocol.CodeOf(err), protocol.CodeConflict)
	q := s.awaitDone(0)
	equal(s, "published and acknowledged", [2]uint64{q.Counters[wire.CountPublished], q.Counters[wire.CountAcknowledged]}, [2]uint64{1, 1})
}

// resultDetails checks the payload and the start time of a job that is scheduled, running and dead.
func (s *suite) resultDetails() {
	s.define(keepResults)
	check := func(id string, state protocol.MessageState, payload string, hasStarted bool) {
		s.Helper()
		q := clientwire.MessageStatusRequest{Handle: s.jobHandle(id), Payload: true}
		got := registryRequest[protocol.MessageStatus](s, clientwire.SubjectMessageStatus, q)
		equal(s, "state", got.State, state)
		equal(s, "payload", string(got.Payload), payload)
		equal(s, "has a start time", !got.StartedAt.IsZero(), hasStarted)
		equal(s, "payload without a request", string(s.messageStatus(q.Handle).Payload), "")
	}
	headers := jobHeader("f")
	headers.Set(protocol.HeaderDelayMs, "3600000")
	scheduled, refused := s.tryPublish(clientwire.PublishJobSubject(s.execution, s.execution), []byte(`1`), headers)
	if refused != nil {
		s.Fatal(refused)
	}
	check(scheduled.MessageID, protocol.MessageDelayed, `1`, false)
	w := s.jobWorker("f")
	for payload, want := range map[string]string{`2`: `2`, `"` + strings.Repeat("x", clientwire.MaxResultBytes) + `"`: ""} {
		id := s.enqueue("f", payload).MessageID
		d := w.next()
		check(id, protocol.MessageRunning, want, true)
		d.endWith(protocol.Rejected, "no such customer")
		s.awaitMessage(s.jobHandle(id))
		check(id, protocol.MessageDead, want, true)
	}
}

// resultOversized checks that a result is kept up to its limit, and that a larger one dead-letters its job at once.
func (s *suite) resultOversized() {
	s.define(keepResults)
	w := s.jobWorker("f")
	finish := func(size int) protocol.MessageStatus {
		handle := s.jobHandle(s.enqueue("f", `1`).MessageID)
		w.next().endWith(protocol.Acknowledged, strings.Repeat("x", size))
		return s.awaitMessage(handle)
	}
	kept, refused := finish(clientwire.MaxKeptResultBytes), finish(clientwire.MaxKeptResultBytes+1)
	equal(s, "state", kept.State, protocol.MessageSucceeded)
	equal(s, "kept bytes", len(kept.Result), clientwire.MaxKeptResultBytes)
	equal(s, "state", refused.State, protocol.MessageDead)
	equal(s, "names the limit", strings.Contains(refused.Error, "exceed the limit of 1048576"), true)
	equal(s, "deliveries", s.awaitDone(1).Counters[wire.CountDelivered], 2)
}

// resultAfterRedrive checks that the error of a dead letter is reported until it is redriven.
func (s *suite) resultAfterRedrive() {
	spec := s.on("r")
	spec.ResultTTLMs = time.Hour.Milliseconds()
	w := s.worker(spec)
	queue := scope.ScopedName(s.execution, "r")
	handle := scope.Handle(queue, s.publish("r", []byte("x")).MessageID)
	w.next().endWith(protocol.Rejected, "no such customer")
	status := s.awaitMessage(handle)
	equal(s, "state, reason and error", string(status.State)+" "+string(status.Reason)+" "+status.Error, "dead rejected no such customer")
	s.awaitEmpty("r", 1)
	equal(s, "redriven", mustRequest[wire.DLQOpReply](s, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Queue: queue}).Count, 1)
	equal(s, "finished after the redrive", s.messageStatus(handle).Finished, false)
	w.next().endWith(protocol.Acknowledged, "second")
	equal(s, "result", string(s.awaitMessage(handle).Result), "second")
}

// resultOfCancellation cancels a scheduled and a running job with the producer's permissions.
func (s *suite) resultOfCancellation() {
	s.define(keepResults)
	headers := jobHeader("f")
	headers.Set(protocol.HeaderDelayMs, "3600000")
	scheduled, refused := s.tryPublish(clientwire.PublishJobSubject(s.execution, s.execution), []byte(`1`), headers)
	if refused != nil {
		s.Fatal(refused)
	}
	equal(s, "state", s.messageStatus(s.jobHandle(scheduled.MessageID)).State, protocol.MessageDelayed)
	s.enqueue("f", `2`)
	running := s.jobWorker("f").next()
	for _, id := range []string{scheduled.MessageID, running.id(), scheduled.MessageID} {
		if status, err := s.cancelByHandle(s.jobHandle(id)); err != nil || status.State != protocol.MessageCancelled {
			s.Errorf("got %+v, %v; want a cancelled message", status, err)
		}
	}
	running.endWith(protocol.Acknowledged, "late")
	equal(s, "discarded", s.awaitDone(0).Counters[wire.CountDiscarded], 2)
	equal(s, "state after a late outcome", s.awaitMessage(s.jobHandle(running.id())).State, protocol.MessageCancelled)
}

// resultNotKept checks that a queue without results refuses a wait, and never reports a finished job as pending.
func (s *suite) resultNotKept() {
	s.define(`{}`)
	handle := s.jobHandle(s.enqueue("f", `1`).MessageID)
	s.wantState(handle, protocol.MessageReady)
	_, err := request[protocol.MessageStatus](s, clientwire.SubjectMessageStatus, clientwire.MessageStatusRequest{Handle: handle, WaitMs: 1})
	equal(s, "wait", protocol.CodeOf(err), protocol.CodeInvalidArgs)
	s.jobWorker("f").next().endWith(protocol.Acknowledged, "ignored")
	s.awaitDone(0)
	status, err := request[protocol.MessageStatus](s, clientwire.SubjectMessageStatus, clientwire.MessageStatusRequest{Handle: handle})
	if s.Broker != builtin.Name {
		equal(s, "state", status.State, protocol.MessageUnknown)
	} else {
		equal(s, "status", protocol.CodeOf(err), protocol.CodeNotFound)
	}
}

// resultOfChosenID waits for a job before it is published with an ID that its producer has chosen.
func (s *suite) resultOfChosenID() {
	s.define(keepResults)
	id, headers := uuid.NewV7().String(), jobHeader("f")
	_, err := request[protocol.MessageStatus](s, clientwire.SubjectMessageStatus, clientwire.MessageStatusRequest{Handle: s.jobHandle(id), WaitMs: 1})
	equal(s, "wait before the publish", err, nil)
	for dedup, want := range map[string]string{id: id, uuid.NewV4().String(): "", "x": ""} {
		headers.Set(protocol.HeaderDedup, clientwire.DedupMessageID+dedup)
		ack, refused := s.tryPublish(clientwire.PublishJobSubject(s.execution, s.execution), []byte(`1`), headers)
		if ack.MessageID != want || want == "" && refused.Code != protocol.CodeInvalidArgs {
			s.Errorf("publishing with the ID %s: got %+v, %v; want the ID %q", dedup, ack, refused, want)
		}
	}
	s.jobWorker("f").next().endWith(protocol.Acknowledged, "done")
	equal(s, "result", string(s.awaitMessage(s.jobHandle(id)).Result), "done")
}

// resultOverRestart checks that a restart loses neither a stored result nor that of a running job.
func (s *suite) resultOverRestart() {
	s.define(keepResults)
	w := s.jobWorker("f")
	before := s.jobHandle(s.enqueue("f", `1`).MessageID)
	w.next().endWith(protocol.Acknowledged, "before")
	s.awaitMessage(before)
	s.awaitDone(0)
	during := s.jobHandle(s.enqueue("f", `2`).MessageID)
	d := w.next()
	s.Restart(s.T)
	for !s.Capabilities.SurvivesFailover {
		if d = w.next(); string(d.Data) == `2` {
			break
		}
		d.endWith(protocol.Acknowledged, "again") // the broker has missed the first acknowledgment
	}
	d.endWith(protocol.Acknowledged, "during")
	equal(s, "results", string(s.awaitMessage(before).Result)+" "+string(s.awaitMessage(during).Result), "before during")
}

// resultPerNamespace checks that a guessed deduplication ID does not reveal the handle of another namespace's job.
func (s *suite) resultPerNamespace() {
	s.define(keepResults)
	headers, ids := jobHeader("f"), make(map[string]bool)
	headers.Set(protocol.HeaderDedup, "order-7")
	for _, namespace := range []string{"a", "b", "a", protocol.DefaultNamespace} {
		ack, refused := s.tryPublish(clientwire.PublishJobSubject(namespace, s.execution), []byte(`1`), headers)
		if refused != nil {
			s.Fatal(refused)
		}
		ids[ack.MessageID] = true
	}
	equal(s, "distinct jobs", len(ids), 3)
}
