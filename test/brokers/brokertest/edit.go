package brokertest

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// rejectOne publishes a message to route "r", which w rejects, and returns its ID once it is the route's
// n-th dead letter.
func (s *suite) rejectOne(w *worker, n int64, payload []byte, headers ...string) string {
	s.Helper()
	ack := s.publish("r", payload, headers...)
	w.next().endWith(protocol.Rejected, "invalid order")
	s.awaitEmpty("r", n)
	return ack.MessageID
}

// rejectInMesh is like rejectOne for a dead letter that the dlq service stores, whatever the broker. A scheduled message
// does not enter a remote broker if its queue is concurrent, so w must not be FIFO.
func (s *suite) rejectInMesh(w *worker, n int64, payload []byte, headers ...string) string {
	s.Helper()
	s.await("r", "the consumer", func(q wire.QueueInfo) bool { return q.Consumers == 1 })
	return s.rejectOne(w, n, payload, slices.Concat(headers, []string{protocol.HeaderDelayMs, "1"})...)
}

func (s *suite) editDeadLetter(q wire.DLQEditRequest) protocol.DeadLetter {
	s.Helper()
	return mustRequest[protocol.DeadLetter](s, wire.OpDLQEdit.Subject, q)
}

func (s *suite) wantEditError(code protocol.Code, q wire.DLQEditRequest) string {
	s.Helper()
	_, err := request[protocol.DeadLetter](s, wire.OpDLQEdit.Subject, q)
	if protocol.CodeOf(err) != code {
		s.Fatalf("edit with the patch %q and %d bytes: got %v, want %s", q.Patch, len(q.Payload), err, code)
	}
	return err.Error()
}

func (s *suite) wantEdited(id, payload, original string, edits uint32) protocol.DeadLetter {
	s.Helper()
	l := mustRequest[protocol.DeadLetter](s, wire.OpDLQShow.Subject, wire.DLQShowRequest{MessageID: id})
	if string(l.Payload) != payload || string(l.OriginalPayload) != original || l.Edits != edits {
		s.Errorf("got %.80q with the original %.80q after %d edits, want %.80q, %.80q and %d", l.Payload, l.OriginalPayload, l.Edits, payload, original, edits)
	}
	return l
}

// wantCounted checks that the counters of a queue account for exactly n stored messages.
func (s *suite) wantCounted(q wire.QueueInfo, n uint64) {
	s.Helper()
	c := q.Counters
	equal(s, "messages according to the counters", c[wire.CountPublished]-c[wire.CountAcknowledged]-c[wire.CountDiscarded], n)
}

// edit checks that repeated edits keep a dead letter's ID, headers, failure, history and original
// payload, also after it fails again, and that a refused edit or a dry run changes nothing.
func (s *suite) edit() {
	const original, patched = `{ "sku": "<a>", "n": 12345678901234567890 }`, `{"sku":"<a>","n":12345678901234567890,"ok":true}`
	w := s.worker(s.on("r"))
	id := s.rejectInMesh(w, 1, []byte(original), trickyHeaders...)
	patch := wire.DLQEditRequest{MessageID: id, Patch: []byte(`[{"op":"add","path":"/ok","value":true}]`), DryRun: true, Actor: "ada"}
	equal(s, "dry run", string(s.editDeadLetter(patch).Payload), patched)
	s.wantEditError(protocol.CodeInvalidArgs, wire.DLQEditRequest{MessageID: id, Patch: []byte(`[{"op":"remove","path":"/sku"},{"op":"remove","path":"/x"}]`)})
	s.wantEditError(protocol.CodePayloadTooLarge, wire.DLQEditRequest{MessageID: id, Payload: make([]byte, protocol.DefaultMaxPayload+1)})
	before := s.wantEdited(id, original, "", 0)

	patch.DryRun = false
	equal(s, "patched", string(s.editDeadLetter(patch).Payload), patched)
	after := s.wantEdited(id, patched, original, 1)
	after.Payload, after.SizeBytes, after.OriginalPayload, after.Edits = before.Payload, before.SizeBytes, nil, 0
	if !reflect.DeepEqual(after, before) {
		s.Errorf("the edit changed other fields:\ngot  %+v\nwant %+v", after, before)
	}
	s.wantEditError(protocol.CodeConflict, wire.DLQEditRequest{MessageID: id, Payload: []byte("late"), IfEdits: new(uint32(0))})
	s.editDeadLetter(wire.DLQEditRequest{MessageID: id, Payload: []byte{}, IfEdits: new(uint32(1)), Redrive: true, Actor: "ada"})
	d := w.next()
	equal(s, "message id", d.id(), id)
	s.checkUnchanged("redriven", d.Data, d.Header, nil)
	d.end(protocol.Rejected)
	s.awaitEmpty("r", 1)
	s.wantEdited(id, "", original, 2)

	s.editDeadLetter(wire.DLQEditRequest{MessageID: id, Payload: []byte{0xff, 0}, Actor: "ada"})
	s.wantEdited(id, "\xff\x00", original, 3)
	equal(s, "history", s.eventKinds(id), "attempt dead_lettered edited edited redriven attempt dead_lettered edited") //nolint:dupword // one event for each edit
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: id}), 1)
	d = w.next()
	equal(s, "payload", string(d.Data), "\xff\x00")
	d.end(protocol.Acknowledged)
	s.wantCounted(s.awaitEmpty("r", 0), 0)
	s.wantEditError(protocol.CodeNotFound, patch)
}

// editInsideBroker checks that an edit of a dead letter inside a remote broker is refused and changes nothing.
func (s *suite) editInsideBroker() {
	if s.Broker == protocol.BrokerBuiltin {
		return
	}
	w := s.worker(s.on("r"))
	id := s.rejectOne(w, 1, []byte("broken"))
	for _, isDryRun := range []bool{true, false} {
		s.wantEditError(protocol.CodeUnsupported, wire.DLQEditRequest{MessageID: id, Payload: []byte("fixed"), DryRun: isDryRun, Redrive: !isDryRun})
	}
	s.wantEdited(id, "broken", "", 0)
	s.wantCounted(s.awaitEmpty("r", 1), 1)
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: id}), 1)
	w.expectInOrder("broken")
}

// eventKinds returns the history of the message's live dead letter in the dlq service.
func (s *suite) eventKinds(id string) string {
	s.Helper()
	var kinds []string
	for _, h := range mustRequest[wire.HistoryReply](s, wire.HistorySubject("dlq"), wire.HistoryRequest{MessageID: id}).Histories {
		if h.Dest != "" || !h.EndedAt.IsZero() {
			continue
		}
		for _, e := range h.Events {
			if kinds = append(kinds, e.Kind); e.Kind == wire.EventEdited && e.Actor == "" {
				s.Errorf("the event %+v has no actor", e)
			}
		}
	}
	return strings.Join(kinds, " ")
}

// editLargest checks that an incompressible payload of the maximum size can be edited and fail again.
func (s *suite) editLargest() {
	original := make([]byte, protocol.DefaultMaxPayload)
	rand.NewChaCha8([32]byte{}).Read(original)
	fixed := slices.Concat([]byte("fixed"), original[9:])
	w := s.worker(s.on("r"))
	id := s.rejectInMesh(w, 1, original)
	s.editDeadLetter(wire.DLQEditRequest{MessageID: id, Payload: fixed, Redrive: true})
	d := w.next()
	equal(s, "the delivery is the edited payload", bytes.Equal(d.Data, fixed), true)
	d.end(protocol.Rejected)
	s.awaitEmpty("r", 1)
	s.wantEdited(id, string(fixed), string(original), 1)
}

// editConcurrently checks that concurrent patches are all applied, and that a concurrent redrive
// delivers the message once, with exactly the edits that succeeded.
func (s *suite) editConcurrently() {
	w := s.worker(s.on("r"))
	id := s.rejectInMesh(w, 1, []byte(`[]`))
	appendOne := wire.DLQEditRequest{MessageID: id, Queue: scope.ScopedName(s.execution, "r"), Patch: []byte(`[{"op":"add","path":"/-","value":1}]`)}
	errs := make([]error, 8)
	var editing sync.WaitGroup
	start := func(errs []error) {
		for i := range errs {
			editing.Go(func() { _, errs[i] = request[protocol.DeadLetter](s, wire.OpDLQEdit.Subject, appendOne) })
		}
	}
	start(errs[:4])
	editing.Wait()
	s.wantEdited(id, "[1,1,1,1]", "[]", 4)
	start(errs[4:])
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: id, Queue: appendOne.Queue}), 1)
	editing.Wait()
	succeeded := 0
	for _, err := range errs {
		if err == nil {
			succeeded++
		} else if protocol.CodeOf(err) != protocol.CodeNotFound {
			s.Errorf("got %v, want success or NOT_FOUND", err)
		}
	}
	d := w.next()
	equal(s, "edits in the delivery", bytes.Count(d.Data, []byte("1")), succeeded)
	d.end(protocol.Acknowledged)
	q := s.awaitEmpty("r", 0)
	equal(s, "delivered", q.Counters[wire.CountDelivered], 2)
	s.wantCounted(q, 0)
}

// editSubscriber checks that an edit reaches only one subscriber of a topic, and that the edited dead
// letter keeps blocking its FIFO group.
func (s *suite) editSubscriber() {
	topic := s.topic()
	spec := tuned(topic, "strict", `{"type":"fifo","message_group_field":"g"}`)
	spec.OnDeadLetter = protocol.DeadLetterBlock
	strict, other := s.worker(spec), s.worker(observe(topic, "other"))
	strictQueue, otherQueue := s.observerQueue(topic, "strict"), s.observerQueue(topic, "other")
	const first, second = `{"g":"x","n":1}`, `{"g":"x","n":2}`
	fixed := `{"g":"x","n":"fixed"}`
	id := s.publishTopic(topic, []byte(first)).MessageID
	other.next().end(protocol.Rejected)
	s.publishTopic(topic, []byte(second))
	other.next().end(protocol.Acknowledged)
	strict.next().end(protocol.Rejected)
	s.settled(otherQueue, 1)
	s.eventually("the group to be blocked", func() bool {
		q := s.queueNamed(strictQueue)
		return q.BlockedGroups == 1 && q.Dead == 1 && q.InHandover == 0
	})

	edit := wire.DLQEditRequest{MessageID: id, Payload: []byte(fixed)}
	if text := s.wantEditError(protocol.CodeInvalidArgs, edit); !strings.Contains(text, strictQueue) || !strings.Contains(text, otherQueue) {
		s.Errorf("got %q, want the names of both queues", text)
	}
	edit.Queue = strictQueue
	if s.Broker == protocol.BrokerBuiltin {
		s.editDeadLetter(edit)
	} else {
		s.wantEditError(protocol.CodeUnsupported, edit)
		fixed = first
	}
	// The router polls for the dead letter, first on the broker and then in the dlq service.
	select {
	case d := <-strict.deliveries:
		s.Fatalf("the blocked group delivered %s", d.Data)
	case <-time.After(3 * wire.LoadInterval):
	}
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: id}), 2)
	for _, want := range []struct {
		w       *worker
		payload string
	}{{other, first}, {strict, fixed}, {strict, second}} {
		d := want.w.next()
		equal(s, "payload", string(d.Data), want.payload)
		if want.w == strict && want.payload == fixed {
			s.consistently("the group waits for its redriven message", func() bool { return len(strict.deliveries) == 0 })
		}
		d.end(protocol.Acknowledged)
	}
	s.settled(strictQueue, 0)
	s.settled(otherQueue, 0)
}

// editJob checks that an edited job stays JSON, and keeps its function.
func (s *suite) editJob() {
	s.define(`{}`)
	w := s.jobWorker("f")
	headers := jobHeader("f")
	headers.Set(protocol.HeaderDelayMs, "1") // keeps the job and its dead letter in the mesh
	if _, refused := s.tryPublish(clientwire.PublishJobSubject(s.execution, s.execution), []byte(`{"to":""}`), headers); refused != nil {
		s.Fatal(refused)
	}
	d := w.next()
	d.end(protocol.Rejected)
	s.awaitDone(1)
	s.wantEditError(protocol.CodeInvalidArgs, wire.DLQEditRequest{MessageID: d.id(), Payload: []byte("no JSON")})
	s.editDeadLetter(wire.DLQEditRequest{MessageID: d.id(), Payload: []byte(`{"to":"ada"}`)})
	s.wantEdited(d.id(), `{"to":"ada"}`, `{"to":""}`, 1)
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: d.id()}), 1)
	d = w.next()
	equal(s, "job", string(d.Data), `{"to":"ada"}`)
	d.end(protocol.Acknowledged)
	s.wantCounted(s.awaitDone(0), 0)
}

// awaitExpired waits until route "r" has counted at least the given number of expired dead letters, and
// then until it holds only the remaining ones. The router counts an expiry after the remote broker has
// removed the dead letters, so the depth changes before the counters do.
func (s *suite) awaitExpired(expired uint64, remaining int64) wire.QueueInfo {
	s.Helper()
	s.await("r", "the expiry to be counted", func(q wire.QueueInfo) bool { return q.Counters[wire.CountExpired] >= expired })
	return s.awaitEmpty("r", remaining)
}

// deadLetterRetention checks that dead letters expire by size and by age, oldest first, and that an
// expired dead letter unblocks its FIFO group. It deletes the dead letters of all cases, so it runs last.
func (s *suite) deadLetterRetention() {
	configure := func(limits string) {
		s.Helper()
		change := wire.ConfigEdit{Change: fmt.Appendf(nil, `{"dead_letters":%s}`, limits)}
		if _, err := mesh.Request[wire.ConfigEditReply](s.callContext(), s.serviceConn(), wire.OpConfigEdit.Subject, change); err != nil {
			s.Fatal(err)
		}
	}
	spec := s.fifo("r")
	spec.OnDeadLetter = protocol.DeadLetterBlock
	w := s.worker(spec)
	var ids []string
	for i := range 3 {
		ids = append(ids, s.rejectOne(w, int64(i+1), make([]byte, 1000), protocol.HeaderGroup, strconv.Itoa(i)))
	}
	s.publish("r", []byte("blocked"), protocol.HeaderGroup, "0")

	configure(`{"max_bytes":2500,"max_age_ms":86400000}`)
	d := w.next()
	equal(s, "after the expiry", string(d.Data), "blocked")
	d.end(protocol.Acknowledged)
	left := s.awaitExpired(1, 2)
	equal(s, "expired by size", left.Counters[wire.CountExpired], 1)
	s.wantCounted(left, 2)
	equal(s, "oldest that is kept", s.awaitDeadLetters("r", 2)[0].MessageID, ids[1])

	// The dlq service stores the dead letter of a scheduled message, so that both it and a remote broker must expire one.
	other := s.worker(s.on("scheduled"))
	s.publish("scheduled", []byte("in the mesh"), protocol.HeaderDelayMs, "1")
	other.next().end(protocol.Rejected)
	s.awaitEmpty("scheduled", 1)
	configure(`{"max_bytes":null,"max_age_ms":1}`)
	left = s.awaitExpired(3, 0)
	equal(s, "expired by age", left.Counters[wire.CountExpired], 3)
	s.wantCounted(left, 0)
	s.await("scheduled", "the expiry in the mesh", func(q wire.QueueInfo) bool { return q.Counters[wire.CountExpired] == 1 && q.Dead == 0 })
	configure(`null`)
}
