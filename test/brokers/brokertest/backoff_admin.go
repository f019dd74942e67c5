package brokertest

import (
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// fifoBackoffAdmin checks that FIFO messages in backoff can be listed, released and
// cancelled, and that their groups stay in order.
func (s *suite) fifoBackoffAdmin() {
	spec := s.fifo("r")
	spec.BackoffMs = time.Hour.Milliseconds()
	w := s.worker(spec)
	fail := func(payload string, attempt, held int) {
		s.Helper()
		d := w.next()
		equal(s, "payload", string(d.Data), payload)
		equal(s, "attempt", d.attempt(), attempt)
		d.end(protocol.Failed)
		s.await("r", "the backoff to start", func(q wire.QueueInfo) bool { return q.HeldGroups == held })
	}
	first := s.publish("r", []byte("a1"), protocol.HeaderGroup, "a").MessageID
	fail("a1", 1, 1)
	second := s.publish("r", []byte("b1"), protocol.HeaderGroup, "b").MessageID
	fail("b1", 1, 2)
	s.publish("r", []byte("a2"), protocol.HeaderGroup, "a")

	list := wire.DelayedListRequest{Execution: s.execution, Limit: 1}
	for _, want := range []string{first, second} {
		page, err := request[wire.DelayedPage](s, wire.OpDelayedList.Subject, list)
		if err != nil || page.Total != 2 || len(page.Messages) != 1 {
			s.Fatalf("got %+v, %v; want 1 of 2 delayed messages", page, err)
		}
		equal(s, "listed message", page.Messages[0].MessageID, want)
		equal(s, "reason", page.Messages[0].Reason, wire.DelayRetry)
		list.After = page.Next
	}
	equal(s, "cursor after the last page", list.After, "")

	apply := func(subject string, q wire.DelayedOpRequest, want int64) {
		s.Helper()
		if reply, err := request[wire.DelayedOpReply](s, subject, q); err != nil || reply.Count != want {
			s.Fatalf("%s: got %d, %v; want %d", subject, reply.Count, err, want)
		}
	}
	apply(wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{MessageID: first}, 1)
	fail("a1", 2, 2)
	apply(wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{Execution: s.execution}, 2)
	d := w.next()
	equal(s, "payload after the cancellation", string(d.Data), "a2")
	d.end(protocol.Acknowledged)
	equal(s, "discarded", s.awaitEmpty("r", 0).Counters[wire.CountDiscarded], 2)
}
