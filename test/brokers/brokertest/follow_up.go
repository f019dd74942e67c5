package brokertest

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

func followUp(route, payload string, headers ...string) frame.FollowUp {
	return frame.FollowUp{Route: route, Body: []byte(payload), Headers: pairs(headers)}
}

func encodeFollowUps(all ...frame.FollowUp) (data []byte) {
	for i := range all {
		data = frame.AppendFollowUp(data, &all[i])
	}
	return data
}

// emit acknowledges a delivery with follow-ups.
func (d delivery) emit(all ...frame.FollowUp) {
	d.endWithFrame(protocol.Acknowledged, encodeFollowUps(all...))
}

func (d delivery) endWithFrame(o protocol.Outcome, data []byte) {
	d.reply(&nats.Msg{Data: data, Header: nats.Header{protocol.HeaderOutcome: {string(o)}, clientwire.HeaderFollowUps: {"1"}}})
}

// followUpsOnce checks that retries do not multiply the work of a pipeline. Each message of the first two stages
// fails once, and each acknowledgment is sent twice.
func (s *suite) followUpsOnce() {
	const items = 20
	for route, next := range map[string]string{"r": "middle", "middle": "leaf"} {
		s.worker(s.on(route)).consume(func(d delivery) {
			data := encodeFollowUps(followUp(next, string(d.Data)))
			if d.attempt() == 1 {
				d.endWithFrame(protocol.Failed, data)
			}
			d.endWithFrame(protocol.Acknowledged, data) // only the first outcome of a delivery counts
			d.endWithFrame(protocol.Acknowledged, data)
		})
	}
	leaves := s.worker(s.on("leaf"))
	s.publishNumbered(items)
	s.closeExecution(finalOn("leaf"))
	seen := map[string]bool{}
	for range items {
		d := leaves.next()
		seen[string(d.Data)] = true
		d.end(protocol.Acknowledged)
	}
	equal(s, "different leaves", len(seen), items)
	leaves.expect(finalPayload).end(protocol.Acknowledged)
	want := protocol.ExecutionCounts{Published: 3*items + 1, Acknowledged: 3*items + 1, FailedAttempts: 2 * items}
	equal(s, "totals", s.awaitState(protocol.ExecutionSucceeded, 0).ExecutionCounts, want)
}

// followUpsKeepOrderAndOptions checks that follow-ups behave like publishes in the same order.
func (s *suite) followUpsKeepOrderAndOptions() {
	const n, traceID = 20, "0af7651916cd43dd8448eb211c80319c"
	w := s.worker(s.fifo("r"))
	all := []frame.FollowUp{followUp("later", "", protocol.HeaderDelayMs, "3600000")}
	for i := range n {
		id := strconv.Itoa(i)
		f := followUp("r", id, protocol.HeaderGroup, "g", protocol.HeaderDedup, id, "x-item", id, protocol.HeaderTraceparent, "00-"+traceID+"-b7ad6b7169203331-01")
		all = append(all, f, f)
	}
	s.publish("first", nil)
	s.worker(s.on("first")).next().emit(all...)
	for i := range n {
		d := w.expect(strconv.Itoa(i))
		equal(s, "header", d.Header.Get("x-item"), strconv.Itoa(i))
		equal(s, "group", d.Header.Get(protocol.HeaderGroup), "g")
		equal(s, "trace is kept", strings.Contains(d.Header.Get(protocol.HeaderTraceparent), traceID), true)
		d.end(protocol.Acknowledged)
	}
	s.awaitEmpty("r", 0)
	s.await("later", "the delayed follow-up", func(q wire.QueueInfo) bool { return q.Delayed == 1 })
}

// followUpsMany checks the documented capacity of one acknowledgment.
func (s *suite) followUpsMany() {
	const n = 10_000
	s.publish("first", nil)
	s.worker(s.on("first")).next().emit(slices.Repeat([]frame.FollowUp{{Route: "r", Body: make([]byte, 64)}}, n)...)
	s.awaitEmpty("first", 0)
	s.await("r", "all follow-ups", func(q wire.QueueInfo) bool { return q.Ready == n })
	s.cancelExecution(s.execution)
	s.awaitDeleted(s.execution)
}

// followUpsHaveLimitsOfPublishes checks that headers beyond a broker's own limits reject the handler's message, instead of
// stalling its route.
func (s *suite) followUpsHaveLimitsOfPublishes() {
	w, dead := s.worker(s.on("r")), int64(0)
	for name, value := range map[string]string{strings.Repeat("N", 256): "x", "Long": strings.Repeat("x", 60<<10)} {
		if _, refusal := s.tryPublish(clientwire.PublishQueueSubject(s.execution, "next"), nil, map[string][]string{name: {value}}); refusal != nil {
			dead++
		}
		s.publish("r", nil)
		w.next().emit(followUp("next", "x"), followUp("next", "x", name, value))
		s.awaitEmpty("r", dead)
	}
}

// followUpsRefused checks that one invalid follow-up rejects the handler's message, and that no other is stored.
func (s *suite) followUpsRefused() {
	w, valid := s.worker(s.on("r")), followUp("next", "x")
	tooMany := frame.MaxFollowUpsSize(math.MaxInt64)/valid.Size(s.execution) + 1
	frames := map[protocol.Code][]byte{
		protocol.CodeInvalidName:     encodeFollowUps(valid, followUp("a b", "")),
		protocol.CodeReservedHeader:  encodeFollowUps(valid, followUp("next", "", protocol.HeaderAttempt, "7")),
		protocol.CodeInvalidArgs:     append(encodeFollowUps(valid), 0xff),
		protocol.CodePayloadTooLarge: encodeFollowUps(slices.Repeat([]frame.FollowUp{valid}, tooMany)...),
	}
	for code, data := range frames {
		s.publish("r", []byte(code))
		w.next().endWithFrame(protocol.Acknowledged, data)
	}
	for _, l := range s.awaitDeadLetters("r", len(frames)) {
		if l.Reason != protocol.ReasonRejected || !strings.Contains(l.Error, string(l.Payload)) {
			s.Errorf("got the reason %s and the error %q, want a rejection with %s", l.Reason, l.Error, l.Payload)
		}
	}
	equal(s, "published", s.awaitFinished(int64(len(frames))).Published, int64(len(frames)))
}
