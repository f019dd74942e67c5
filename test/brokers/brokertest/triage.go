package brokertest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// incidentSize is the number of dead letters in an incident.
const incidentSize = 12

// timedMessage is the number of a message whose failure time no other message has. Outcomes that a
// shard handles together share one time.
const timedMessage = 4

// incident is a queue with dead letters of two causes. The messages are numbered in the order of their
// failures. Every third one failed with HTTP 429, and the others with HTTP 503.
type incident struct {
	s      *suite
	queue  string
	worker *worker
	ids    []string
}

// newIncident publishes each message and rejects its delivery to w.
func (s *suite) newIncident(queue string, w *worker, publish func(data []byte, headers ...string) protocol.PublishAck) *incident {
	s.Helper()
	in := &incident{s: s, queue: queue, worker: w}
	for n := range incidentSize {
		in.ids = append(in.ids, publish(fmt.Appendf(nil, `{"n":%d,"note":"order-%[1]d."}`, n), "X-Tenant", fmt.Sprint("tenant-", n%2)).MessageID)
		status := 503
		if n%3 == 0 {
			status = 429
		}
		w.next().endWith(protocol.Rejected, fmt.Sprintf("request %s failed: HTTP %d", in.ids[n], status))
		if n == timedMessage-1 || n == timedMessage {
			s.eventually("the dead letter", func() bool { return s.queueNamed(queue).Dead > int64(n) })
		}
	}
	s.settled(queue, incidentSize)
	return in
}

func (s *suite) routeIncident(route string) *incident {
	return s.newIncident(scope.ScopedName(s.execution, route), s.worker(s.on(route)), func(data []byte, headers ...string) protocol.PublishAck {
		return s.publish(route, data, headers...)
	})
}

// forEachQueueKind runs test on an execution queue, a named queue and a topic subscriber's queue. It
// passes a selector for the widest scope that contains only that queue.
func forEachQueueKind(test func(in *incident, all wire.DLQSelector)) func(*suite) {
	return func(s *suite) {
		test(s.routeIncident("r"), wire.DLQSelector{Execution: s.execution})

		s.define(`{}`)
		jobs := s.newIncident(scope.JobsQueue(s.execution), s.jobWorker("f"), func(data []byte, headers ...string) protocol.PublishAck {
			ack, refused := s.tryPublish(clientwire.PublishJobSubject(s.execution, s.execution), data, pairs(append(headers, protocol.HeaderFunction, "f")))
			if refused != nil {
				s.Fatalf("enqueueing: %v", refused)
			}
			return ack
		})
		test(jobs, wire.DLQSelector{Queue: jobs.queue})

		topic := s.topic()
		observer := s.worker(observe(topic, "a"))
		test(s.newIncident(s.observerQueue(topic, "a"), observer, func(data []byte, headers ...string) protocol.PublishAck {
			return s.publishTopic(topic, data, headers...)
		}), wire.DLQSelector{Topic: topic})
	}
}

// search returns the dead letters of all pages. It starts again if a broker is unavailable.
func (s *suite) search(q wire.DLQSearchRequest) (all []protocol.DeadLetter) {
	s.Helper()
	s.eventually("the brokers to be available for a search", func() bool {
		for all, q.After = nil, ""; ; {
			page := mustRequest[wire.DLQSearchPage](s, wire.OpDLQSearch.Subject, q)
			if q.Limit > 0 && len(page.DeadLetters) > q.Limit {
				s.Errorf("got a page of %d dead letters, want at most %d", len(page.DeadLetters), q.Limit)
			}
			if all, q.After = append(all, page.DeadLetters...), page.Next; page.Next == "" || len(page.UnavailableBrokers) > 0 {
				return len(page.UnavailableBrokers) == 0
			}
		}
	})
	return all
}

// causes returns the causes of all selected dead letters. It starts again if a broker is unavailable.
func (s *suite) causes(selector wire.DLQSelector) (reply wire.DLQCausesReply) {
	s.Helper()
	s.eventually("the brokers to be available for grouping", func() bool {
		reply, _ = triage.CollectCauses(s.Context(), wire.DLQCausesRequest{Selector: selector}, func(_ context.Context, q wire.DLQCausesRequest) (wire.DLQCausesReply, error) {
			return mustRequest[wire.DLQCausesReply](s, wire.OpDLQCauses.Subject, q), nil
		})
		return len(reply.UnavailableBrokers) == 0
	})
	return reply
}

// wantFound checks that a selector finds exactly the messages with the given numbers, and returns them
// by number.
func (in *incident) wantFound(selector wire.DLQSelector, want ...int) map[int]protocol.DeadLetter {
	in.s.Helper()
	var got []int
	found := map[int]protocol.DeadLetter{}
	for _, l := range in.s.search(wire.DLQSearchRequest{Selector: selector, Limit: 5}) {
		n := slices.Index(in.ids, l.MessageID)
		got, found[n] = append(got, n), l
		if l.Queue != in.queue || l.Cause == "" || l.Payload != nil {
			in.s.Errorf("got %+v, want a dead letter of %s with a cause and no payload", l, in.queue)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		in.s.Fatalf("%s: selector %+v found the messages %v, want %v", in.queue, selector, got, want)
	}
	return found
}

// selectors checks causes, and a search with each kind of selector.
func (in *incident) selectors(all wire.DLQSelector) {
	s := in.s
	letters := in.wantFound(all, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11)
	reply := s.causes(all)
	if reply.Total != incidentSize || len(reply.Causes) != 2 || reply.Causes[0].Count != 8 || reply.Causes[1].Count != 4 {
		s.Fatalf("%s: got %+v, want causes with 8 and 4 dead letters", in.queue, reply)
	}
	throttled := reply.Causes[1]
	if !throttled.FirstSeen.Equal(letters[0].LastFailure) || !throttled.LastSeen.Equal(letters[9].LastFailure) ||
		!slices.Equal(throttled.Queues, []string{in.queue}) || throttled.Sample.Cause != letters[0].Cause {
		s.Errorf("got %+v, want the cause of the messages 0 to 9 of %s", throttled, in.queue)
	}
	with := func(change func(*wire.DLQSelector)) wire.DLQSelector {
		selector := all
		change(&selector)
		return selector
	}
	in.wantFound(wire.DLQSelector{MessageIDs: []string{in.ids[7], in.ids[2]}}, 2, 7)
	in.wantFound(wire.DLQSelector{Queue: in.queue, Cause: throttled.ID}, 0, 3, 6, 9)
	in.wantFound(with(func(q *wire.DLQSelector) { q.Error = "http 429" }), 0, 3, 6, 9)
	in.wantFound(with(func(q *wire.DLQSelector) { q.Search = "order-1." }), 1)
	in.wantFound(with(func(q *wire.DLQSelector) { q.Search, q.Cause = "tenant-1", throttled.ID }), 3, 9)
	in.wantFound(with(func(q *wire.DLQSelector) {
		q.Filter = json.RawMessage(`{"input.n": {"$gte": 7}, "metadata.headers.x-tenant": {"$eq": "tenant-0"}}`)
	}), 8, 10)
	in.wantFound(with(func(q *wire.DLQSelector) { q.Error = "no such error" }))
	since, until := letters[timedMessage].LastFailure, letters[timedMessage].LastFailure.Add(time.Nanosecond)
	in.wantFound(with(func(q *wire.DLQSelector) { q.Since, q.Until = since, until }), timedMessage)
	equal(s, "total of one tenant", s.causes(with(func(q *wire.DLQSelector) { q.Search = "tenant-0" })).Total, incidentSize/2)
	s.settled(in.queue, incidentSize)
}

// exportPages checks that pages return each dead letter of several queues once and unchanged, and
// that an unfinished search hides none from other operations.
func (s *suite) exportPages() {
	const routes, count = 3, 9
	payloads := map[string][]byte{}
	for r := range routes {
		s.worker(s.on(strconv.Itoa(r))).each(func(delivery) protocol.Outcome { return protocol.Rejected })
	}
	for n := range count {
		payload := bytes.Repeat([]byte{0, 255, byte(n)}, n/7*(110<<10)+n) // the last two exceed a page
		payloads[s.publish(strconv.Itoa(n%routes), payload, trickyHeaders...).MessageID] = payload
	}
	for r := range routes {
		s.awaitEmpty(strconv.Itoa(r), count/routes)
	}
	q := wire.DLQSearchRequest{Selector: wire.DLQSelector{Execution: s.execution}, Limit: 1, Full: true}
	mustRequest[wire.DLQSearchPage](s, wire.OpDLQSearch.Subject, q)
	listed := s.listDeadLetters(wire.DLQListRequest{Execution: s.execution})
	equal(s, "total during a search", listed.Total, count)
	equal(s, "listed during a search", len(listed.DeadLetters), count)
	for _, q.Unordered = range []bool{false, true} {
		q.Limit = 2
		all, seen := s.search(q), map[string]bool{}
		for i := range all {
			seen[all[i].MessageID] = true
			s.checkUnchanged("export", all[i].Payload, rawHeaders(&all[i]), payloads[all[i].MessageID])
		}
		if len(all) != count || len(seen) != count {
			s.Errorf("unordered = %v: got %d dead letters of %d messages, want %d", q.Unordered, len(all), len(seen), count)
		}
		if !q.Unordered && !slices.IsSortedFunc(all, func(a, b protocol.DeadLetter) int { return a.LastFailure.Compare(b.LastFailure) }) {
			s.Error("got dead letters that are not sorted by failure time")
		}
	}
}
