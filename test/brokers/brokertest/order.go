package brokertest

import (
	"fmt"
	"math/rand/v2"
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
	"github.com/waybill-mq/waybill/pkg/x/testseed"
)

// fifo returns a FIFO subscription to a route.
func (s *suite) fifo(route string) clientwire.SubscriptionSpec {
	spec := s.on(route)
	spec.Type = protocol.TypeFIFO
	return spec
}

// fifoHolds checks that a failed message is retried before its successors, and that messages are
// delivered one at a time regardless of concurrency.
func (s *suite) fifoHolds() {
	s.retryWithLongerWait("a group that is held", 2*time.Second, s.checkFIFOHolds)
}

func (s *suite) checkFIFOHolds(route string, wait time.Duration) bool {
	s.Helper()
	for _, name := range []string{"A", "B", "C"} {
		s.publish(route, []byte(name))
	}
	spec := s.fifo(route)
	spec.BackoffMs = wait.Milliseconds()
	w := s.worker(spec)
	d := w.next()
	equal(s, "first", string(d.Data), "A")
	s.consistently("one at a time", func() bool { return len(w.deliveries) == 0 })
	began := time.Now()
	d.end(protocol.Failed)
	seen := s.awaitBeforeDelivery(w, route, "the group to be held", func(q wire.QueueInfo) bool {
		return q.Type == protocol.TypeFIFO && q.HeldGroups == 1 && q.Delayed == 0
	})
	d = w.next()
	equal(s, "held message", string(d.Data), "A")
	equal(s, "attempt", d.attempt(), 2)
	if waited := d.arrived.Sub(began); waited < wait {
		s.Errorf("retried after %v, want at least %v", waited, wait)
	}
	for _, name := range []string{"B", "C"} {
		d.end(protocol.Acknowledged)
		d = w.next()
		equal(s, "next", string(d.Data), name)
		equal(s, "attempt", d.attempt(), 1)
	}
	d.end(protocol.Acknowledged)
	q := s.awaitEmpty(route, 0)
	equal(s, "retried", q.Counters[wire.CountRetried], 1)
	equal(s, "acknowledged", q.Counters[wire.CountAcknowledged], 3)
	return seen
}

// fifoGroups checks that a group in backoff or with a message in flight does not block other
// groups.
func (s *suite) fifoGroups() {
	spec := s.fifo("r")
	spec.BackoffMs = 3_600_000
	w := s.worker(spec)
	s.publish("r", []byte("stuck"), protocol.HeaderGroup, "a")
	d := w.next()
	equal(s, "group", d.Header.Get(protocol.HeaderGroup), "a")
	d.end(protocol.Failed)
	s.publish("r", []byte("busy"), protocol.HeaderGroup, "b")
	busy := w.next()
	for i := range 20 {
		s.publish("r", fmt.Append(nil, i), protocol.HeaderGroup, "c")
		s.publish("r", []byte("behind"), protocol.HeaderGroup, "a")
	}
	for i := range 20 {
		d := w.next()
		equal(s, "message", string(d.Data), strconv.Itoa(i))
		d.end(protocol.Acknowledged)
	}
	s.consistently("the others wait", func() bool { return len(w.deliveries) == 0 })
	busy.end(protocol.Acknowledged)
	s.await("r", "only the held group to remain", func(q wire.QueueInfo) bool { return q.Groups == 1 && q.HeldGroups == 1 && q.Ready == 21 })
}

// fifoKeepsPlace checks that a requeued or retried message stays first in its group, and that the
// group continues after a dead letter.
func (s *suite) fifoKeepsPlace() {
	for _, name := range []string{"A", "B", "C"} {
		s.publish("r", []byte(name))
	}
	spec := s.fifo("r")
	spec.MaxRetries = 2
	w := s.worker(spec)
	for _, o := range []protocol.Outcome{protocol.Cancelled, protocol.Pending, protocol.Failed, protocol.Cancelled, protocol.Failed} {
		d := w.next()
		equal(s, "message", string(d.Data), "A")
		d.end(o)
	}
	for _, name := range []string{"B", "C"} {
		d := w.next()
		equal(s, "message", string(d.Data), name)
		if name == "B" {
			d.end(protocol.Rejected)
			continue
		}
		s.awaitDeadLetters("r", 2)
		equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: s.deadLetters(s.execution, "r")[0].MessageID}), 1)
		s.consistently("the redriven message goes last", func() bool { return len(w.deliveries) == 0 })
		d.end(protocol.Acknowledged)
	}
	d := w.next()
	equal(s, "redriven", string(d.Data), "A")
	equal(s, "generation", d.Header.Get(protocol.HeaderGeneration), "1")
	d.end(protocol.Acknowledged)
	s.awaitEmpty("r", 1)
}

// fifoWorkerChurn checks that order is preserved when departing workers requeue their messages.
func (s *suite) fifoWorkerChurn() {
	const all, each = 60, 7
	for i := range all {
		s.publish("r", fmt.Append(nil, i))
	}
	for i := 0; i < all; {
		w := s.worker(s.fifo("r"))
		for range min(each, all-i) {
			d := w.next()
			equal(s, "message", string(d.Data), strconv.Itoa(i))
			d.end(protocol.Acknowledged)
			i++
		}
		s.await("r", "the worker's messages to be acknowledged", func(q wire.QueueInfo) bool { return q.Counters[wire.CountAcknowledged] == uint64(i) })
		w.deregister()
	}
	s.awaitEmpty("r", 0)
}

// fifoStopsDuringPublishes checks that a message keeps its position if it is on its way to the router when consumption
// stops. In every second round, it resumes while a handler is still running.
func (s *suite) fifoStopsDuringPublishes() {
	spec := s.fifo("r")
	w := s.worker(spec)
	payloads := strings.Split("ABCDEFGH", "")
	for round := 0; round < 20 && !s.Failed(); round++ {
		s.publish("r", []byte("first"))
		first, isRunning := w.next(), round%2 == 1
		var stopping sync.WaitGroup
		for i, payload := range payloads {
			if i == 1 {
				stopping.Go(func() { w.stopConsuming(spec) })
			}
			s.publish("r", []byte(payload))
		}
		stopping.Wait()
		if isRunning {
			w.register(spec)
		}
		first.end(protocol.Acknowledged)
		w.register(spec)
		w.expectInOrder(payloads...)
	}
}

// fifoTimeout checks that a timed-out delivery blocks its group until the handler returns, and that
// its late outcome is ignored.
func (s *suite) fifoTimeout() {
	spec := s.fifo("r")
	spec.TimeoutMs, spec.MaxRetries = 1000, 2
	w, other := s.worker(spec), s.worker(spec)
	s.publish("r", []byte("A"))
	s.publish("r", []byte("B"))
	both := func() int { return len(w.deliveries) + len(other.deliveries) }
	s.eventually("a delivery", func() bool { return both() == 1 })
	late := either(w, other)
	// The worker keeps reporting the delivery as running for several times the timeout.
	end := time.NewTimer(4 * time.Second)
	defer end.Stop()
	for over := false; !over; {
		select {
		case <-end.C:
			over = true
		case d := <-w.deliveries:
			s.Fatalf("%q was delivered while the timed-out handler was running", d.Data)
		case d := <-other.deliveries:
			s.Fatalf("%q was delivered while the timed-out handler was running", d.Data)
		}
	}
	late.end(protocol.Acknowledged)
	s.eventually("another delivery", func() bool { return both() == 1 })
	d := either(w, other)
	equal(s, "message", string(d.Data), "A")
	equal(s, "attempt", d.attempt(), 2)
	spec.TimeoutMs = testTimeout.Milliseconds() // for the following deliveries
	w.register(spec)
	other.register(spec)
	d.w.dropDelivery(d) // the worker no longer reports it as running
	s.eventually("the next message", func() bool { return both() == 1 })
	d = either(w, other)
	equal(s, "message", string(d.Data), "B")
	d.end(protocol.Acknowledged)
	equal(s, "reason", s.awaitDeadLetters("r", 1)[0].Reason, protocol.ReasonTimeout)
	s.awaitEmpty("r", 1)
}

func either(a, b *worker) delivery {
	select {
	case d := <-a.deliveries:
		return d
	default:
		return b.next()
	}
}

// dropDelivery makes the worker lose a delivery, as if it had never arrived.
func (w *worker) dropDelivery(d delivery) {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, token, _ := clientwire.SplitOutcome(d.Reply)
	delete(w.running, token)
}

// fifoWorkerLost checks that a group resumes with the same message after its worker is lost.
func (s *suite) fifoWorkerLost() {
	w := s.worker(s.fifo("r"))
	s.publish("r", []byte("A"))
	s.publish("r", []byte("B"))
	w.next()
	w.crash()
	successor := s.worker(s.fifo("r"))
	for _, name := range []string{"A", "B"} {
		d := successor.next()
		equal(s, "message", string(d.Data), name)
		equal(s, "attempt", d.attempt(), 1)
		d.end(protocol.Acknowledged)
	}
	s.awaitEmpty("r", 0)
}

// fifoObserved checks that a FIFO observer (durable topic subscriber) and a FIFO consumer group
// handle each message group in order and one message at a time, despite random failures. A non-FIFO
// observer shares the topic.
func (s *suite) fifoObserved() {
	const groups, each = 3, 15
	seed := testseed.Seed(s.T)
	topic := s.topic()
	var handlers sync.WaitGroup
	checkers := map[string]*orderChecker{}
	defer func() {
		for _, c := range checkers {
			c.stop()
		}
		handlers.Wait()
	}()
	for id, members := range map[string]int{"one": 1, "@several": 3} {
		c := newOrderChecker(s)
		checkers[id] = c
		for i := range members {
			spec := observe(topic, id)
			spec.Type, spec.MaxRetries, spec.Concurrency = protocol.TypeFIFO, 1000, new(2+i)
			w, rng := s.worker(spec), rand.New(rand.NewPCG(seed, uint64(i)))
			handlers.Go(func() { c.work(w, rng) })
		}
	}
	plain := s.worker(observe(topic, "plain"))
	plain.each(func(delivery) protocol.Outcome { return protocol.Acknowledged })
	for n := range each {
		for g := range groups {
			s.publishTopic(topic, []byte(strconv.Itoa(n)), protocol.HeaderGroup, strconv.Itoa(g))
		}
	}
	for id, queue := range map[string]string{
		"one": s.observerQueue(topic, "one"), "@several": groupQueue(topic, "several"), "plain": s.observerQueue(topic, "plain"),
	} {
		q := s.settled(queue, 0)
		equal(s, "acknowledged by "+id, q.Counters[wire.CountAcknowledged], groups*each)
		for g := range groups {
			if c := checkers[id]; c != nil {
				equal(s, "handled in order by "+id, c.done(strconv.Itoa(g)), each)
			}
		}
	}
}

// fifoObservedBlocks checks that a dead letter blocks a group only in the queue of the observer
// that failed.
func (s *suite) fifoObservedBlocks() {
	topic := s.topic()
	strict, other := observe(topic, "strict"), observe(topic, "other")
	strict.Type, strict.OnDeadLetter = protocol.TypeFIFO, protocol.DeadLetterBlock
	other.Type = protocol.TypeFIFO
	blocked, free := s.worker(strict), s.worker(other)
	for _, name := range []string{"A", "B"} {
		s.publishTopic(topic, []byte(name), protocol.HeaderGroup, "g")
	}
	blocked.next().end(protocol.Rejected)
	for _, name := range []string{"A", "B"} {
		d := free.next()
		equal(s, "message", string(d.Data), name)
		d.end(protocol.Acknowledged)
	}
	queue := s.observerQueue(topic, "strict")
	s.eventually("the group to be blocked", func() bool { return s.queueNamed(queue).BlockedGroups == 1 && s.queueNamed(queue).Dead == 1 })
	s.consistently("the group waits", func() bool { return len(blocked.deliveries) == 0 })
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Topic: topic}), 1)
	for _, name := range []string{"A", "B"} {
		d := blocked.next()
		equal(s, "message", string(d.Data), name)
		d.end(protocol.Acknowledged)
	}
	s.settled(queue, 0)
	equal(s, "delivered to the other", s.settled(s.observerQueue(topic, "other"), 0).Counters[wire.CountDelivered], 2)
}

// blocked checks the block policy: a dead letter stops only its own message group, until it is
// redriven and handled, or discarded.
func (s *suite) blocked() {
	spec := s.fifo("r")
	spec.OnDeadLetter = protocol.DeadLetterBlock
	w := s.worker(spec)
	publish := func(names ...string) {
		for _, name := range names {
			s.publish("r", []byte(name), protocol.HeaderGroup, "g")
		}
	}
	expect := func(name string, o protocol.Outcome) {
		s.Helper()
		d := w.next()
		equal(s, "message", string(d.Data), name)
		d.end(o)
	}
	block := func() string {
		s.Helper()
		s.await("r", "the group to be blocked", func(q wire.QueueInfo) bool { return q.BlockedGroups == 1 && q.Dead == 1 })
		s.publish("r", []byte("free"), protocol.HeaderGroup, "another")
		expect("free", protocol.Acknowledged)
		s.consistently("the group waits", func() bool { return len(w.deliveries) == 0 })
		return s.awaitDeadLetters("r", 1)[0].MessageID
	}
	publish("A", "B", "C")
	expect("A", protocol.Rejected)
	deadLetter := block()
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: deadLetter}), 1)
	expect("A", protocol.Rejected) // dead-lettered again
	equal(s, "the same dead letter", block(), deadLetter)
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: deadLetter}), 1)
	expect("A", protocol.Acknowledged) // the redriven message goes first
	expect("B", protocol.Rejected)
	deadLetter = block()
	equal(s, "discarded", s.deadLetterOp(wire.OpDLQDiscard.Subject, wire.DLQOpRequest{MessageID: deadLetter}), 1)
	expect("C", protocol.Acknowledged)
	q := s.awaitEmpty("r", 0)
	equal(s, "blocked groups", q.BlockedGroups, 0)
}

// diverted checks the divert policy: when a message is dead-lettered, the messages queued behind it
// in its group are dead-lettered too, with the reason "diverted". Other groups and later publishes
// are unaffected.
func (s *suite) diverted() {
	spec := s.fifo("r")
	spec.OnDeadLetter = protocol.DeadLetterDivert
	for i := range 50 {
		s.publish("r", fmt.Append(nil, i), protocol.HeaderGroup, "g")
	}
	s.publish("r", []byte("other"), protocol.HeaderGroup, "h")
	w := s.worker(spec)
	for range 2 {
		d := w.next()
		if d.Header.Get(protocol.HeaderGroup) == "h" {
			d.end(protocol.Acknowledged)
			continue
		}
		equal(s, "message", string(d.Data), "0")
		d.end(protocol.Rejected)
	}
	s.await("r", "dead letters", func(q wire.QueueInfo) bool { return q.Dead == 50 && q.InHandover == 0 })
	all := s.deadLetters(s.execution, "r")
	equal(s, "dead letters", len(all), 50)
	for i, deadLetter := range all {
		equal(s, "payload", string(deadLetter.Payload), strconv.Itoa(i))
		equal(s, "reason", deadLetter.Reason, map[bool]protocol.Reason{true: protocol.ReasonRejected, false: protocol.ReasonDiverted}[i == 0])
		equal(s, "group", deadLetter.Group, "g")
	}
	s.publish("r", []byte("after"), protocol.HeaderGroup, "g")
	d := w.next()
	equal(s, "message", string(d.Data), "after")
	d.end(protocol.Acknowledged)
	q := s.awaitEmpty("r", 50)
	equal(s, "dead-lettered", q.Counters[wire.CountDeadLettered], 50)
	equal(s, "delivered", q.Counters[wire.CountDelivered], 3)
}

// blockedOverRestart checks that a blocked group stays blocked across restarts, including while its
// redriven message is in flight.
func (s *suite) blockedOverRestart() {
	spec := s.fifo("r")
	spec.OnDeadLetter = protocol.DeadLetterBlock
	w := s.worker(spec)
	s.publish("r", []byte("A"))
	s.publish("r", []byte("B"))
	w.next().end(protocol.Rejected)
	deadLetter := s.awaitDeadLetters("r", 1)[0].MessageID
	s.Restart(s.T)
	s.await("r", "the group to be blocked", func(q wire.QueueInfo) bool { return q.BlockedGroups == 1 && q.Consumers == 1 })
	s.consistently("the group waits", func() bool { return len(w.deliveries) == 0 })
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: deadLetter}), 1)
	d := w.next()
	equal(s, "message", string(d.Data), "A")
	s.Restart(s.T)
	s.await("r", "the redriven message to be in flight again", func(q wire.QueueInfo) bool { return q.InFlight == 1 })
	if !s.Capabilities.SurvivesFailover {
		d = w.next()
		equal(s, "message again", string(d.Data), "A")
	}
	s.consistently("the group waits", func() bool { return len(w.deliveries) == 0 })
	d.end(protocol.Acknowledged)
	d = w.next()
	equal(s, "message", string(d.Data), "B")
	d.end(protocol.Acknowledged)
	s.awaitEmpty("r", 0)
}

// fifoRandom checks, with random outcomes, that each group is handled in publish order and never
// concurrently.
func (s *suite) fifoRandom() {
	const groups, each = 7, 30
	seed := testseed.Seed(s.T)
	c := newOrderChecker(s)
	var handlers sync.WaitGroup
	for i := range 3 {
		spec := s.fifo("r")
		spec.MaxRetries, spec.Concurrency = 1000, new(2+i)
		w := s.worker(spec)
		rng := rand.New(rand.NewPCG(seed, uint64(i)))
		handlers.Go(func() { c.work(w, rng) })
	}
	for n := range each {
		for g := range groups {
			s.publish("r", []byte(strconv.Itoa(n)), protocol.HeaderGroup, strconv.Itoa(g))
		}
	}
	q := s.awaitEmpty("r", 0)
	equal(s, "acknowledged", q.Counters[wire.CountAcknowledged], groups*each)
	c.stop()
	handlers.Wait()
	for g := range groups {
		equal(s, "handled in order", c.done(strconv.Itoa(g)), each)
	}
}

// orderChecker verifies the order and exclusivity of FIFO deliveries.
type orderChecker struct {
	s    *suite
	quit chan struct{}
	stop func()

	mu      sync.Mutex
	next    map[string]int // the next expected message, by group
	running map[string]bool
}

func newOrderChecker(s *suite) *orderChecker {
	c := &orderChecker{s: s, quit: make(chan struct{}), next: make(map[string]int), running: make(map[string]bool)}
	c.stop = sync.OnceFunc(func() { close(c.quit) })
	s.Cleanup(c.stop)
	return c
}

// work completes each delivery with a random outcome.
func (c *orderChecker) work(w *worker, rng *rand.Rand) {
	var handlers sync.WaitGroup
	defer handlers.Wait()
	for {
		select {
		case d := <-w.deliveries:
			pause := time.Duration(rng.IntN(3)) * time.Millisecond
			outcome := []protocol.Outcome{
				protocol.Acknowledged, protocol.Acknowledged, protocol.Acknowledged, protocol.Failed, protocol.Cancelled,
			}[rng.IntN(5)]
			handlers.Go(func() { c.handle(d, pause, outcome) })
		case <-c.quit:
			return
		}
	}
}

func (c *orderChecker) handle(d delivery, pause time.Duration, outcome protocol.Outcome) {
	group := d.Header.Get(protocol.HeaderGroup)
	c.mu.Lock()
	if c.running[group] {
		c.s.Errorf("two messages of group %s are in flight at once", group)
	}
	if want := strconv.Itoa(c.next[group]); string(d.Data) != want {
		c.s.Errorf("got message %s of group %s, want %s", d.Data, group, want)
	}
	c.running[group] = true
	c.mu.Unlock()
	<-time.After(pause)
	c.mu.Lock()
	delete(c.running, group)
	if outcome == protocol.Acknowledged {
		c.next[group]++
	}
	c.mu.Unlock()
	d.end(outcome)
}

func (c *orderChecker) done(group string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.next[group]
}

// fifoOverRestart checks that a failed message keeps its position, attempt and backoff across a
// restart, and that an in-flight message still blocks its group.
func (s *suite) fifoOverRestart() {
	s.retryWithLongerWait("a group that is held over a restart", 2*time.Second, s.heldOverRestart)
}

func (s *suite) heldOverRestart(route string, wait time.Duration) bool {
	s.Helper()
	spec := s.fifo(route)
	spec.BackoffMs, spec.MaxRetries = wait.Milliseconds(), 5
	w := s.worker(spec)
	for _, name := range []string{"A", "B"} {
		s.publish(route, []byte(name), protocol.HeaderGroup, "held")
		s.publish(route, []byte(name), protocol.HeaderGroup, "runs")
	}
	first := map[string]delivery{}
	for range 2 {
		d := w.next()
		equal(s, "message", string(d.Data), "A")
		first[d.Header.Get(protocol.HeaderGroup)] = d
	}
	first["held"].end(protocol.Failed)
	if !s.awaitBeforeDelivery(w, route, "the group to be held", func(q wire.QueueInfo) bool { return q.HeldGroups == 1 }) {
		return false
	}
	s.Restart(s.T)
	s.publish(route, []byte("C"), protocol.HeaderGroup, "runs")
	if !s.Capabilities.SurvivesFailover {
		s.checkGroupsRedelivered(w, route, first["held"])
		first["runs"].end(protocol.Acknowledged)
		return true
	}
	d := w.next()
	equal(s, "message", string(d.Data)+d.Header.Get(protocol.HeaderGroup), "Aheld")
	equal(s, "attempt", d.attempt(), 2)
	d.end(protocol.Acknowledged)
	d = w.next()
	equal(s, "message", string(d.Data)+d.Header.Get(protocol.HeaderGroup), "Bheld")
	d.end(protocol.Acknowledged)
	first["runs"].end(protocol.Acknowledged)
	for _, name := range []string{"Bruns", "Cruns"} {
		d := w.next()
		equal(s, "message", string(d.Data)+d.Header.Get(protocol.HeaderGroup), name)
		equal(s, "attempt", d.attempt(), 1)
		d.end(protocol.Acknowledged)
	}
	q := s.awaitEmpty(route, 0)
	equal(s, "acknowledged", q.Counters[wire.CountAcknowledged], 5)
	equal(s, "delivered", q.Counters[wire.CountDelivered], 6)
	return true
}

// checkGroupsRedelivered completes fifoOverRestart for a broker that redelivers in-flight messages
// after a restart. Order and attempt numbers must be preserved.
func (s *suite) checkGroupsRedelivered(w *worker, route string, earlier delivery) {
	s.Helper()
	got := map[string][]string{}
	for range 5 {
		d := w.nextAfterRestart(earlier)
		group := d.Header.Get(protocol.HeaderGroup)
		got[group] = append(got[group], fmt.Sprint(string(d.Data), d.attempt()))
		d.end(protocol.Acknowledged)
	}
	equal(s, "the group in backoff", fmt.Sprint(got["held"]), "[A2 B1]")
	equal(s, "the group in flight", fmt.Sprint(got["runs"]), "[A1 B1 C1]")
	equal(s, "acknowledged", s.awaitEmpty(route, 0).Counters[wire.CountAcknowledged], 5)
}

// priority checks that higher priorities are delivered first, that equal priorities keep publish
// order, and that priorities are capped at the queue's maximum.
func (s *suite) priority() {
	if !s.Capabilities.Priorities {
		s.withoutPriorities()
		return
	}
	for i, p := range []string{"1", "9", "5", "0", "200", "9"} {
		s.publish("r", []byte(p+"-"+strconv.Itoa(i)), protocol.HeaderPriority, p)
	}
	s.publish("r", []byte("none-6"))
	spec := s.on("r")
	spec.Concurrency, spec.MaxPriority = new(1), 9
	w := s.worker(spec)
	got := make([]string, 0, 7)
	for range cap(got) {
		d := w.next()
		if len(got) == 0 { // a requeued message stays ahead of lower priorities
			d.end(protocol.Cancelled)
			d = w.next()
		}
		published, _, _ := strings.Cut(string(d.Data), "-")
		if published == "0" || published == "none" {
			published = ""
		}
		equal(s, "priority", d.Header.Get(protocol.HeaderPriority), published)
		got = append(got, string(d.Data))
		d.end(protocol.Acknowledged)
	}
	if want := []string{"9-1", "200-4", "9-5", "5-2", "1-0", "0-3", "none-6"}; !slices.Equal(got, want) {
		s.Errorf("handled %v, want %v", got, want)
	}
}

// priorityAfterBacklog enables priorities on a queue whose backlog exceeds the router's prefetch.
// The builtin broker delivers the urgent message first. A remote broker cannot, so the subscription is
// refused.
func (s *suite) priorityAfterBacklog() {
	if !s.Capabilities.Priorities {
		return
	}
	for range 260 {
		s.publish("r", nil)
	}
	s.publish("r", []byte("urgent"), protocol.HeaderPriority, "9")
	spec := s.on("r")
	spec.Concurrency, spec.MaxPriority = new(1), 9
	if s.Broker == "builtin" {
		equal(s, "first message", string(s.worker(spec).next().Data), "urgent")
		return
	}
	// The shard counts a publish before it confirms it, so broker counts may lag.
	nc, subject := s.serviceConn(), s.shardSubject("r", wire.VerbValidate)
	q := wire.ValidateRequest{Subscriptions: []wire.Subscription{{Queue: scope.ScopedName(s.execution, "r"), MaxPriority: spec.MaxPriority}}}
	var err error
	s.eventually("a reply on "+subject, func() bool {
		_, err = mesh.Request[wire.ValidateReply](s.callContext(), nc, subject, q)
		return protocol.CodeOf(err) != protocol.CodeUnavailable && protocol.CodeOf(err) != protocol.CodeTimeout
	})
	if protocol.CodeOf(err) != protocol.CodeUnsupported || !strings.Contains(err.Error(), "before the first publish") {
		s.Errorf("got %v, want UNSUPPORTED with the remedy", err)
	}
}

// withoutPriorities checks that a broker without priorities warns a subscriber that requests them
// and still delivers its messages.
func (s *suite) withoutPriorities() {
	s.Helper()
	for _, p := range []string{"1", "9"} {
		s.publish("r", []byte(p), protocol.HeaderPriority, p)
	}
	spec := s.on("r")
	spec.MaxPriority = 9
	w := s.worker(spec)
	equal(s, "warnings", len(w.warnings), 1)
	for range 2 {
		d := w.next()
		equal(s, "priority", d.Header.Get(protocol.HeaderPriority), string(d.Data))
		d.end(protocol.Acknowledged)
	}
	s.awaitEmpty("r", 0)
}

// priorityIgnored checks that priorities are ignored by a queue without max_priority and by a FIFO
// queue, whose worker gets a warning.
func (s *suite) priorityIgnored() {
	for _, spec := range []clientwire.SubscriptionSpec{s.on("plain"), s.fifo("fifo")} {
		s.publish(spec.Route, []byte("low"), protocol.HeaderPriority, "1")
		s.publish(spec.Route, []byte("high"), protocol.HeaderPriority, "9")
		spec.Concurrency = new(1)
		if spec.Type == protocol.TypeFIFO {
			spec.MaxPriority = 9
		}
		w := s.worker(spec)
		if warned := len(w.warnings) > 0; warned != (spec.MaxPriority > 0) {
			s.Errorf("warnings on %s: %q", spec.Route, w.warnings)
		}
		for _, want := range []string{"low", "high"} {
			d := w.next()
			equal(s, "message", string(d.Data), want)
			d.end(protocol.Acknowledged)
		}
	}
}

// orderRefused checks that invalid groups, priorities and ordering options are rejected.
func (s *suite) orderRefused() {
	for _, headers := range [][]string{
		{protocol.HeaderGroup, ""}, {protocol.HeaderGroup, strings.Repeat("g", protocol.MaxGroup+1)},
		{protocol.HeaderPriority, "256"}, {protocol.HeaderPriority, "-1"}, {protocol.HeaderPriority, "high"}, {protocol.HeaderPriority, ""},
		{protocol.HeaderGroup, "a", "waybill-group", "b"}, {protocol.HeaderPriority, "1", "WAYBILL-PRIORITY", "1"},
	} {
		_, refused := s.tryPublish(clientwire.PublishQueueSubject(s.execution, "r"), []byte("x"), pairs(headers))
		if refused == nil || refused.Code != protocol.CodeInvalidArgs {
			s.Errorf("%q: %v", headers, refused)
		}
	}
	for _, change := range []func(*clientwire.SubscriptionSpec){
		func(p *clientwire.SubscriptionSpec) { p.Type = "lifo" },
		func(p *clientwire.SubscriptionSpec) { p.Type, p.OnDeadLetter = protocol.TypeFIFO, "explode" },
		func(p *clientwire.SubscriptionSpec) { p.OnDeadLetter = protocol.DeadLetterBlock },
	} {
		spec := s.on("r")
		change(&spec)
		if refused := s.unregistered().tryRegister(spec); refused == nil || refused.Code != protocol.CodeInvalidArgs {
			s.Errorf("%+v: %v", spec, refused)
		}
	}
	equal(s, "stored", s.queue(s.execution, "r").Counters[wire.CountPublished], 0)
}

// priorityBound checks that requesting more priorities than the broker supports causes a warning.
func (s *suite) priorityBound() {
	spec := s.on("r")
	spec.MaxPriority = 10
	can := s.Capabilities
	equal(s, "warned", len(s.worker(spec).warnings) > 0, !can.Priorities || can.MaxPriority > 0 && can.MaxPriority < 10)
}
