package brokertest

import (
	"encoding/json"
	"fmt"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// filtered returns the subscription of an observer (a topic subscriber with its own durable queue)
// with a filter.
func filtered(topic, id, filter string) clientwire.SubscriptionSpec {
	spec := observe(topic, id)
	spec.Filters = json.RawMessage(filter)
	return spec
}

// tuned returns an observer subscription whose queue options are the JSON object config.
func tuned(topic, id, config string) clientwire.SubscriptionSpec {
	spec := observe(topic, id)
	spec.QueueConfig = json.RawMessage(config)
	return spec
}

// expectCounters waits until a queue is empty and has the given counters, and checks that no
// delivery failed.
func (s *suite) expectCounters(queue string, published, acknowledged, filtered uint64) {
	s.Helper()
	q := s.settled(queue, 0)
	s.eventually("the counters of "+queue, func() bool {
		q = s.queueNamed(queue)
		return q.Counters[wire.CountPublished] == published && q.Counters[wire.CountFiltered] == filtered &&
			q.Counters[wire.CountAcknowledged] == acknowledged
	})
	for _, counter := range []string{wire.CountRetried, wire.CountDeadLettered, wire.CountFailed} {
		equal(s, counter, q.Counters[counter], 0)
	}
}

// filters checks that an observer receives only the messages that match its filter, regardless of
// content type. The rest count as filtered, and other observers are unaffected.
func (s *suite) filters() {
	topic := s.topic()
	urgent := s.worker(filtered(topic, "urgent", `{"input.priority":{"$eq":"high"}}`))
	unmatched := s.worker(filtered(topic, "nobody", `{"input.priority":{"$eq":"none"}}`))
	all := s.worker(observe(topic, "all"))
	payloads := []string{
		`{"priority":"low"}`, `{"priority":"high","n":1}`, `7`, `{}`, `{"priority":"high","n":2}`, `null`,
		`[{"priority":"high"}]`, `{"priority":"h\u0069gh","n":3}`, `"high"`,
	}
	for _, p := range payloads {
		equal(s, "listeners", s.publishTopic(topic, []byte(p), "Content-Type", "text/plain").Listeners, 3)
	}
	for _, want := range []string{payloads[1], payloads[4], payloads[7]} {
		d := urgent.next()
		equal(s, "payload", string(d.Data), want)
		equal(s, "attempt", d.attempt(), 1)
		d.end(protocol.Acknowledged)
	}
	for range payloads {
		all.next().end(protocol.Acknowledged)
	}
	s.expectCounters(s.observerQueue(topic, "urgent"), 9, 3, 6)
	s.expectCounters(s.observerQueue(topic, "nobody"), 9, 0, 9)
	s.expectCounters(s.observerQueue(topic, "all"), 9, 9, 0)
	equal(s, "extra deliveries", len(urgent.deliveries)+len(unmatched.deliveries)+len(all.deliveries), 0)
}

// filtersOnly checks that a publish succeeds even if the topic's only observer filters it out.
func (s *suite) filtersOnly() {
	topic := s.topic()
	w := s.worker(filtered(topic, "a", `{"input.n":{"$gt":5}}`))
	for i := range 10 {
		equal(s, "listeners", s.publishTopic(topic, []byte(fmt.Sprintf(`{"n":%d}`, i))).Listeners, 1)
	}
	for i := 6; i < 10; i++ {
		d := w.next()
		equal(s, "payload", string(d.Data), fmt.Sprintf(`{"n":%d}`, i))
		d.end(protocol.Acknowledged)
	}
	s.expectCounters(s.observerQueue(topic, "a"), 10, 4, 6)
}

// filtersBesideUnfiltered checks that a member's filter applies although another member of its group has none.
func (s *suite) filtersBesideUnfiltered() {
	topic := s.topic()
	narrow, wide := s.worker(filtered(topic, "@g", `{"input":{"$eq":"mine"}}`)), s.worker(filtered(topic, "@g", `{}`))
	for _, payload := range []string{`"other"`, `"other"`, "NaN", `"other"`} {
		s.publishTopic(topic, []byte(payload))
		wide.expect(payload).end(protocol.Acknowledged)
	}
	narrow.expectNothing("that its filter excludes")
}

// filtersChange checks that an observer's backlog is matched against the filter with which it
// reconnects.
func (s *suite) filtersChange() {
	topic := s.topic()
	first := s.worker(filtered(topic, "a", `{"input":{"$eq":"odd"}}`))
	first.leave(s.observerQueue(topic, "a"))
	for i := range 6 {
		s.publishTopic(topic, []byte([]string{`"even"`, `"odd"`}[i%2]))
	}
	second := s.worker(filtered(topic, "a", `{"input":{"$eq":"even"}}`))
	for range 3 {
		d := second.next()
		equal(s, "payload", string(d.Data), `"even"`)
		d.end(protocol.Acknowledged)
	}
	s.expectCounters(s.observerQueue(topic, "a"), 6, 3, 3)
	// A connected observer's latest filter applies.
	second.register(filtered(topic, "a", `{"input":{"$eq":"odd"}}`))
	s.publishTopic(topic, []byte(`"even"`))
	s.publishTopic(topic, []byte(`"odd"`))
	d := second.next()
	equal(s, "payload", string(d.Data), `"odd"`)
	d.end(protocol.Acknowledged)
	second.register(observe(topic, "a"))
	s.publishTopic(topic, []byte(`"even"`))
	d = second.next()
	equal(s, "payload", string(d.Data), `"even"`)
	d.end(protocol.Acknowledged)
	s.expectCounters(s.observerQueue(topic, "a"), 9, 5, 4)
}

// filtersRetry checks that a matching message that fails gets all of its attempts.
func (s *suite) filtersRetry() {
	topic := s.topic()
	spec := filtered(topic, "a", `{"input.n":{"$exists":true}}`)
	w := s.worker(spec)
	s.publishTopic(topic, []byte(`{"n":1}`))
	s.publishTopic(topic, []byte(`{}`))
	for attempt := 1; attempt <= 3; attempt++ {
		d := w.next()
		equal(s, "attempt", d.attempt(), attempt)
		d.end(protocol.Failed)
	}
	q := s.settled(s.observerQueue(topic, "a"), 1)
	equal(s, "filtered", q.Counters[wire.CountFiltered], 1)
	equal(s, "failed", q.Counters[wire.CountFailed], 3)
	equal(s, "delivered", q.Counters[wire.CountDelivered], 3)
}

// filtersOfGroup checks that each message goes to a group member whose filter matches, and is
// filtered out if none matches.
func (s *suite) filtersOfGroup() {
	topic := s.topic()
	a := s.worker(filtered(topic, "@g", `{"input.for":{"$eq":"a"}}`))
	b := s.worker(filtered(topic, "@g", `{"input.for":{"$in":["b","both"]}}`))
	kinds := []string{"a", "b", "none", "both"}
	const rounds = 25
	for i := range rounds * len(kinds) {
		s.publishTopic(topic, []byte(fmt.Sprintf(`{"for":%q,"n":%d}`, kinds[i%len(kinds)], i)))
	}
	for range rounds {
		d := a.next()
		equal(s, "for a", recipientOf(s, d), "a")
		d.end(protocol.Acknowledged)
	}
	for range 2 * rounds {
		d := b.next()
		if whom := recipientOf(s, d); whom != "b" && whom != "both" {
			s.Errorf("member b received a message for %s", whom)
		}
		d.end(protocol.Acknowledged)
	}
	s.expectCounters(groupQueue(topic, "g"), 4*rounds, 3*rounds, rounds)
	// A member without a filter receives the messages that match no other member.
	c := s.worker(observe(topic, "@g"))
	s.publishTopic(topic, []byte(`{"for":"none"}`))
	c.next().end(protocol.Acknowledged)
	s.expectCounters(groupQueue(topic, "g"), 4*rounds+1, 3*rounds+1, rounds)
}

func recipientOf(s *suite, d delivery) string {
	s.Helper()
	var m struct {
		For string `json:"for"`
	}
	if err := json.Unmarshal(d.Data, &m); err != nil {
		s.Fatal(err)
	}
	return m.For
}

// filtersPaused checks that messages which match only a paused member stay queued without blocking
// other members.
func (s *suite) filtersPaused() {
	topic := s.topic()
	none, some := 0, 5
	paused := filtered(topic, "@g", `{"input.for":{"$eq":"a"}}`)
	paused.Concurrency = &none
	a := s.worker(paused)
	other := filtered(topic, "@g", `{"input.for":{"$ne":"a"}}`)
	other.Concurrency = &some
	b := s.worker(other)
	const rounds = 100
	for i := range rounds {
		s.publishTopic(topic, []byte(fmt.Sprintf(`{"for":"a","n":%d}`, i)))
	}
	s.publishTopic(topic, []byte(`{"for":"b"}`))
	d := b.next()
	equal(s, "for", recipientOf(s, d), "b")
	d.end(protocol.Acknowledged)
	s.eventually("a backlog", func() bool { return s.queueNamed(groupQueue(topic, "g")).Ready == rounds })
	equal(s, "for the paused member", len(a.deliveries), 0)
	paused.Concurrency = &some
	a.register(paused)
	for i := range rounds {
		d := a.next()
		equal(s, "message", string(d.Data), fmt.Sprintf(`{"for":"a","n":%d}`, i))
		d.end(protocol.Acknowledged)
	}
	s.expectCounters(groupQueue(topic, "g"), rounds+1, rounds+1, 0)
}

// filtersOfMany checks a consumer group with more than 64 members that have distinct filters.
func (s *suite) filtersOfMany() {
	topic := s.topic()
	const members = 70
	one := 1
	specs := make([]clientwire.SubscriptionSpec, members)
	for i := range specs {
		specs[i] = filtered(topic, "@g", fmt.Sprintf(`{"input.n":{"$eq":%d}}`, i))
		specs[i].Ref, specs[i].Concurrency = strconv.Itoa(i), &one
	}
	w := s.worker(specs...)
	for i := range 2*members + 5 {
		s.publishTopic(topic, []byte(fmt.Sprintf(`{"n":%d}`, i%(members+1))))
	}
	counts := map[string]int{}
	for range 2*members + 3 {
		d := w.next()
		counts[string(d.Data)]++
		d.end(protocol.Acknowledged)
	}
	equal(s, "kinds", len(counts), members)
	s.expectCounters(groupQueue(topic, "g"), 2*members+5, 2*members+3, 2)
}

// filtersOrder checks that filtered messages do not block a FIFO observer.
func (s *suite) filtersOrder() {
	topic := s.topic()
	spec := filtered(topic, "a", `{"input":{"$gte":2}}`)
	spec.Type = protocol.TypeFIFO
	s.worker(spec).leave(s.observerQueue(topic, "a"))
	for i := range 6 {
		s.publishTopic(topic, []byte(strconv.Itoa(i%4)))
	}
	w := s.worker(spec)
	for _, want := range []string{"2", "3"} {
		d := w.next()
		equal(s, "message", string(d.Data), want)
		s.consistently("one at a time", func() bool { return len(w.deliveries) == 0 })
		d.end(protocol.Acknowledged)
	}
	s.expectCounters(s.observerQueue(topic, "a"), 6, 2, 4)
}

// filterRefused checks that one invalid filter rejects the whole registration.
func (s *suite) filterRefused() {
	topic := s.topic()
	w := s.unregistered()
	refused := w.tryRegister(observe(topic, "fine"), filtered(topic, "bad", `{"input.priority":"high"}`))
	if refused == nil || refused.Code != protocol.CodeInvalidFilter {
		s.Errorf("got %v, want INVALID_FILTER", refused)
	}
	equal(s, "listeners", s.publishTopic(topic, nil).Listeners, 0)
}

// serial checks that an observer queue of type fifo without a message_group_field delivers strictly
// one message at a time, even across a failure, regardless of group headers and concurrency.
func (s *suite) serial() {
	topic := s.topic()
	w := s.worker(tuned(topic, "a", `{"type":"fifo","concurrency":0,"backoffDelayMs":50}`))
	for i := range 6 {
		s.publishTopic(topic, []byte(strconv.Itoa(i)), protocol.HeaderGroup, strconv.Itoa(i%3))
	}
	for i := range 6 {
		d := w.next()
		equal(s, "message", string(d.Data), strconv.Itoa(i))
		s.consistently("one at a time", func() bool { return len(w.deliveries) == 0 })
		if i == 2 {
			d.end(protocol.Failed)
			d = w.next()
			equal(s, "message", string(d.Data), "2")
			equal(s, "attempt", d.attempt(), 2)
		}
		d.end(protocol.Acknowledged)
	}
	s.settled(s.observerQueue(topic, "a"), 0)
}

// groupField checks that message_group_field takes the group from the payload. A message without the
// field is a dead letter.
func (s *suite) groupField() {
	topic := s.topic()
	w := s.worker(tuned(topic, "a", `{"type":"fifo","message_group_field":"session"}`))
	for i, session := range []string{`"x"`, `"x"`, `"y"`, `7`, `"7"`, `7.0`, `null`, `{}`} {
		s.publishTopic(topic, []byte(fmt.Sprintf(`{"session":%s,"n":%d}`, session, i)))
	}
	s.publishTopic(topic, []byte(`not JSON`))
	first := map[string]delivery{}
	for range 3 { // groups x, y and 7
		d := w.next()
		first[string(d.Data)] = d
	}
	s.consistently("one of each group", func() bool { return len(w.deliveries) == 0 })
	for _, n := range []int{0, 2, 3} {
		session := map[int]string{0: `"x"`, 2: `"y"`, 3: `7`}[n]
		if _, ok := first[fmt.Sprintf(`{"session":%s,"n":%d}`, session, n)]; !ok {
			s.Errorf("message %d is not among the first deliveries of the groups: %v", n, first)
		}
	}
	for _, d := range first {
		d.end(protocol.Acknowledged)
	}
	for range 6 - len(first) {
		w.next().end(protocol.Acknowledged)
	}
	s.settled(s.observerQueue(topic, "a"), 3)
}

// groupFieldKept checks that a message keeps its group when it is published to an offline observer,
// dead-lettered and redriven.
func (s *suite) groupFieldKept() {
	topic := s.topic()
	spec := tuned(topic, "a", `{"type":"fifo","message_group_field":"g","maxRetries":2,"backoffDelayMs":1}`)
	spec.BackoffMs = 0
	s.worker(spec).leave(s.observerQueue(topic, "a"))
	publish := func(g string, n int) { s.publishTopic(topic, []byte(fmt.Sprintf(`{"g":%q,"n":%d}`, g, n))) }
	publish("a", 0)
	publish("a", 1)
	publish("b", 2)
	w := s.worker(spec)
	of := map[string]delivery{}
	for range 2 {
		d := w.next()
		of[string(d.Data)] = d
	}
	s.consistently("one of each group", func() bool { return len(w.deliveries) == 0 })
	a, b := of[`{"g":"a","n":0}`], of[`{"g":"b","n":2}`]
	a.end(protocol.Rejected)
	again := w.next()
	equal(s, "after the dead letter", string(again.Data), `{"g":"a","n":1}`)
	queue := s.observerQueue(topic, "a")
	s.eventually("the dead letter", func() bool { return s.queueNamed(queue).Dead == 1 })
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Queue: queue}), 1)
	s.eventually("the redriven message", func() bool { return s.queueNamed(queue).Ready == 1 })
	s.consistently("the redriven message waits for its group", func() bool { return len(w.deliveries) == 0 })
	again.end(protocol.Acknowledged)
	d := w.next()
	equal(s, "redriven", string(d.Data), `{"g":"a","n":0}`)
	d.end(protocol.Acknowledged)
	b.end(protocol.Acknowledged)
	s.settled(queue, 0)
}

// initialDelay checks that delaySeconds delays only the first attempt and only for that observer.
func (s *suite) initialDelay() {
	topic := s.topic()
	spec := tuned(topic, "slow", `{"delaySeconds":1.5,"backoffDelayMs":1}`)
	spec.BackoffMs = 0
	slow, fast := s.worker(spec), s.worker(observe(topic, "fast"))
	began := time.Now()
	s.publishTopic(topic, []byte("x"))
	fast.next().end(protocol.Acknowledged)
	d := slow.next()
	if waited := d.arrived.Sub(began); waited < 1500*time.Millisecond {
		s.Errorf("delivered after %v, before its delay", waited)
	}
	equal(s, "attempt", d.attempt(), 1)
	d.end(protocol.Failed)
	d = slow.next()
	equal(s, "attempt", d.attempt(), 2)
	d.end(protocol.Acknowledged)
	s.settled(s.observerQueue(topic, "slow"), 0)
}

// delayedOrder checks that an initial delay preserves publish order.
func (s *suite) delayedOrder() {
	topic := s.topic()
	w := s.worker(tuned(topic, "a", `{"type":"fifo","delaySeconds":0.5}`))
	const messages = 200
	for i := range messages {
		s.publishTopic(topic, []byte(strconv.Itoa(i)))
	}
	for i := range messages {
		d := w.next()
		if got := string(d.Data); got != strconv.Itoa(i) || d.attempt() != 1 {
			s.Fatalf("got message %s at attempt %d, want message %d at attempt 1", got, d.attempt(), i)
		}
		d.end(protocol.Acknowledged)
	}
	s.settled(s.observerQueue(topic, "a"), 0)
}

// backoffTypes checks that no attempt arrives early with fixed, linear or exponential backoff.
func (s *suite) backoffTypes() {
	for kind, delays := range map[string][]int{
		"fixed": {200, 200, 200}, "linear": {200, 400, 600}, "exponential": {200, 400, 800},
	} {
		topic := s.topic()
		spec := tuned(topic, kind, fmt.Sprintf(`{"backoffType":%q,"backoffDelayMs":200,"maxRetries":4}`, kind))
		spec.BackoffMs = 0
		w := s.worker(spec)
		s.publishTopic(topic, nil)
		d := w.next()
		for _, delay := range delays {
			began := time.Now()
			d.end(protocol.Failed)
			d = w.next()
			if waited := d.arrived.Sub(began); waited.Milliseconds() < int64(delay) {
				s.Errorf("%s: attempt %d arrived after %v, want at least %d ms", kind, d.attempt(), waited, delay)
			}
		}
		d.end(protocol.Acknowledged)
	}
}

// visibility checks that a delivery without an outcome fails after visibilityTimeout and is
// redelivered.
func (s *suite) visibility() {
	topic := s.topic()
	w := s.worker(tuned(topic, "@g", `{"visibilityTimeout":0.3}`))
	began := time.Now()
	s.publishTopic(topic, []byte("x"))
	first := w.next()
	equal(s, "time limit", first.Header.Get(protocol.HeaderTimeout), "300")
	other := s.worker(tuned(topic, "@g", `{"visibilityTimeout":0.3}`))
	var second delivery
	select {
	case second = <-w.deliveries:
	case second = <-other.deliveries:
	case <-s.callContext().Done():
		s.Fatal("the message was not redelivered")
	}
	if waited := second.arrived.Sub(began); waited < 300*time.Millisecond {
		s.Errorf("redelivered after %v, before the visibility timeout", waited)
	}
	equal(s, "attempt", second.attempt(), 2)
	second.end(protocol.Acknowledged)
	first.end(protocol.Acknowledged) // too late to count
	q := s.settled(groupQueue(topic, "g"), 0)
	equal(s, "failed", q.Counters[wire.CountFailed], 1)
	equal(s, "acknowledged", q.Counters[wire.CountAcknowledged], 1)
}

// pausedObserver checks that an observer with concurrency 0 receives nothing until the value is
// raised.
func (s *suite) pausedObserver() {
	topic := s.topic()
	spec := tuned(topic, "a", `{"concurrency":0}`)
	w := s.worker(spec)
	for range 5 {
		s.publishTopic(topic, nil)
	}
	s.eventually("a backlog", func() bool { return s.queueNamed(s.observerQueue(topic, "a")).Ready == 5 })
	s.consistently("nothing delivered", func() bool { return len(w.deliveries) == 0 })
	w.register(tuned(topic, "a", `{"concurrency":2}`))
	for range 5 {
		d := w.next()
		if n := s.queueNamed(s.observerQueue(topic, "a")).InFlight; n > 2 {
			s.Errorf("got %d in flight, want at most 2", n)
		}
		d.end(protocol.Acknowledged)
	}
	s.settled(s.observerQueue(topic, "a"), 0)
}

// observedPriority checks that maxPriority enables priorities on an observer's queue.
func (s *suite) observedPriority() {
	if !s.Capabilities.Priorities {
		return // the priority test in order.go checks that this broker warns instead
	}
	topic := s.topic()
	spec := tuned(topic, "a", `{"maxPriority":9,"concurrency":1}`)
	s.worker(spec).leave(s.observerQueue(topic, "a"))
	for _, p := range []string{"0", "3", "9", "200", "3"} {
		s.publishTopic(topic, []byte(p), protocol.HeaderPriority, p)
	}
	w := s.worker(spec)
	for _, want := range []string{"9", "200", "3", "3", "0"} {
		d := w.next()
		equal(s, "message", string(d.Data), want)
		d.end(protocol.Acknowledged)
	}
}

// filtersOverRestart checks that filters and message groups apply to messages published before and
// after a restart.
func (s *suite) filtersOverRestart() {
	topic := s.topic()
	spec := tuned(topic, "a", `{"type":"fifo","message_group_field":"g","concurrency":0}`)
	spec.Filters = json.RawMessage(`{"input.g":{"$ne":"x"}}`)
	w := s.worker(spec)
	publish := func(g string, n int) { s.publishTopic(topic, []byte(fmt.Sprintf(`{"g":%q,"n":%d}`, g, n))) }
	publish("a", 0)
	publish("x", 1)
	publish("a", 2)
	publish("b", 3)
	s.Restart(s.T)
	publish("x", 4)
	publish("b", 5)
	spec.QueueConfig = json.RawMessage(`{"type":"fifo","message_group_field":"g"}`)
	w.register(spec)
	last, seen := map[string]int{}, 0
	for seen < 4 {
		d := w.next()
		var m struct {
			G string `json:"g"`
			N int    `json:"n"`
		}
		if err := json.Unmarshal(d.Data, &m); err != nil || m.G == "x" {
			s.Errorf("delivered: %s, %v", d.Data, err)
		}
		if before, ok := last[m.G]; ok && before > m.N {
			s.Errorf("message %d of group %s was delivered after %d", m.N, m.G, before)
		}
		last[m.G] = m.N
		seen++
		d.end(protocol.Acknowledged)
	}
	s.expectCounters(s.observerQueue(topic, "a"), 6, 4, 2)
}
