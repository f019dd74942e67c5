package brokertest

import (
	"bytes"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// counters checks that each event increments its counter exactly once.
func (s *suite) counters() {
	spec := s.on("r")
	spec.MaxRetries = 2
	w := s.worker(spec)
	for _, life := range [][]protocol.Outcome{
		{protocol.Acknowledged},
		{protocol.Failed, protocol.Acknowledged},
		{protocol.Rejected},
		{protocol.Failed, protocol.Failed},
		{protocol.Pending, protocol.Cancelled, protocol.Acknowledged},
	} {
		s.publish("r", []byte("x"))
		for _, o := range life {
			w.next().end(o)
		}
	}
	deadLetters := s.awaitDeadLetters("r", 2)
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: deadLetters[0].MessageID}), 1)
	w.next().end(protocol.Acknowledged)
	equal(s, "discarded", s.deadLetterOp(wire.OpDLQDiscard.Subject, wire.DLQOpRequest{MessageID: deadLetters[1].MessageID}), 1)
	q := s.awaitEmpty("r", 0)
	for name, want := range map[string]uint64{
		wire.CountPublished: 5, wire.CountDelivered: 10, wire.CountAcknowledged: 4,
		wire.CountFailed: 3, wire.CountRejected: 1, wire.CountIncomplete: 1, wire.CountRequeued: 1,
		wire.CountRetried: 2, wire.CountDeadLettered: 2, wire.CountRedriven: 1, wire.CountDiscarded: 1,
		wire.CountWorkerLost: 0, wire.CountFiltered: 0, wire.CountLost: 0,
	} {
		equal(s, name, q.Counters[name], want)
	}
}

// routeDepths checks the depth, dead letters and oldest age that a queue and its route report. The
// age must be known without a consumer, and must start again at a redrive.
func (s *suite) routeDepths() {
	route := "0" + s.execution // sorts early, so it is not among the routes that are summed beyond the limit
	awaitAge := func(readySince time.Time) {
		s.Helper()
		q := s.await(route, "the age of the ready message", func(q wire.QueueInfo) bool { return q.OldestReadyMs > 0 })
		if limit := time.Since(readySince).Milliseconds() + 1; q.OldestReadyMs > limit {
			s.Errorf("got an age of %d ms, want at most %d", q.OldestReadyMs, limit)
		}
		s.awaitDepth(route, func(d wire.RouteDepth) bool { return d.Ready == 1 && d.Dead == 0 && d.OldestReadyMs > 0 })
	}
	published := time.Now()
	id := s.publish(route, []byte("x")).MessageID
	awaitAge(published)
	w := s.worker(s.on(route))
	w.next().end(protocol.Rejected)
	equal(s, "age without ready messages", s.awaitEmpty(route, 1).OldestReadyMs, 0)
	s.awaitDepth(route, func(d wire.RouteDepth) bool { return d == wire.RouteDepth{Dead: 1, Consumers: 1} })
	if s.Capabilities.ExternalProducers {
		return // the age on a remote broker starts at a poll, as already checked
	}
	w.deregister()
	s.await(route, "no consumers", func(q wire.QueueInfo) bool { return q.Consumers == 0 })
	redriven := time.Now()
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: id}), 1)
	awaitAge(redriven)
}

// awaitDepth waits until the depth of a route, summed over all services, satisfies f.
func (s *suite) awaitDepth(route string, f func(d wire.RouteDepth) bool) {
	s.Helper()
	s.eventually("the depth of the route", func() bool {
		all, err := meshtest.Gather[wire.Stats](s.callContext(), s.operator.nc, wire.OpStats.Subject, protocol.Empty{}, 0)
		var sum wire.RouteDepth
		for _, one := range all {
			sum = sum.Add(one.Depths[route])
		}
		return err == nil && f(sum)
	})
}

// largest checks that a payload of the maximum size is unchanged by retry, dead-lettering and
// redrive.
func (s *suite) largest() {
	spec := s.on("r")
	spec.MaxRetries = 2
	w := s.worker(spec)
	payload := bytes.Repeat([]byte{0, 255}, protocol.DefaultMaxPayload/2)
	value := strings.Repeat("v", protocol.MaxHeaderBytes/2)
	id := s.publish("r", payload, "x-large", value).MessageID
	expect := func(what string, data []byte, headers nats.Header) {
		s.Helper()
		if !bytes.Equal(data, payload) || len(headers["x-large"]) != 1 || headers["x-large"][0] != value {
			s.Errorf("%s: got a payload of %d bytes and a header of %d, want %d and %d", what, len(data), len(headers.Get("x-large")), len(payload), len(value))
		}
	}
	for range 2 {
		d := w.next()
		expect("a delivery", d.Data, d.Header)
		d.end(protocol.Failed)
	}
	deadLetter := s.awaitDeadLetters("r", 1)[0]
	expect("a dead letter", deadLetter.Payload, rawHeaders(&deadLetter))
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: id}), 1)
	d := w.next()
	expect("a redriven message", d.Data, d.Header)
	d.end(protocol.Acknowledged)
	s.awaitEmpty("r", 0)
}

// shortDelayOvertakesLong checks that a retry with a short delay does not wait behind an earlier
// one with a longer delay and a higher priority. It repeats with longer delays in case the machine
// is slow.
func (s *suite) shortDelayOvertakesLong() {
	spec := s.on("r")
	spec.MaxPriority = 9
	w := s.worker(spec)
	var orders [][]string
	for _, short := range []time.Duration{300 * time.Millisecond, 1200 * time.Millisecond, 5 * time.Second} {
		order := s.orderOfDelays(w, short)
		if slices.Equal(order, []string{"short", "middle", "long"}) {
			s.awaitEmpty("r", 0)
			return
		}
		orders = append(orders, order)
	}
	s.Errorf("short delays waited behind longer ones in every round: %v", orders)
}

// orderOfDelays fails three messages, longest delay first, and returns the order of their retries.
// It also checks that no retry is early.
func (s *suite) orderOfDelays(w *worker, short time.Duration) []string {
	s.Helper()
	delays := map[string]time.Duration{"long": 10 * short, "middle": 3 * short, "short": short}
	ended := map[string]time.Time{}
	for _, name := range []string{"long", "middle", "short"} {
		s.publish("r", []byte(name), protocol.HeaderPriority, map[string]string{"long": "9", "middle": "0", "short": "5"}[name])
	}
	failing := map[string]delivery{}
	for range delays {
		d := w.next()
		failing[string(d.Data)] = d
	}
	for _, name := range []string{"long", "middle", "short"} {
		ended[name] = time.Now()
		failing[name].reply(&nats.Msg{Header: nats.Header{
			protocol.HeaderOutcome:    {string(protocol.Failed)},
			protocol.HeaderRetryAfter: {strconv.FormatInt(delays[name].Milliseconds(), 10)},
		}})
	}
	order := make([]string, 0, len(delays))
	for range delays {
		d := w.next()
		name := string(d.Data)
		order = append(order, name)
		if waited := d.arrived.Sub(ended[name]); waited < delays[name] {
			s.Errorf("%s arrived after %v, want at least %v", name, waited, delays[name])
		}
		d.end(protocol.Acknowledged)
	}
	return order
}

// superseded checks that an outcome for a timed-out delivery affects neither the current delivery
// nor its counters.
func (s *suite) superseded() {
	spec := s.on("r")
	spec.TimeoutMs, spec.MaxRetries = 1500, 100
	w := s.worker(spec)
	s.publish("r", []byte("x"))
	first := w.next()
	spec.TimeoutMs = testTimeout.Milliseconds() // the long timeout applies to the second attempt, unless that attempt is delivered before the update
	w.register(spec)
	second := w.next()
	equal(s, "attempt", second.attempt(), 2)
	for second.Header.Get(protocol.HeaderTimeout) == "1500" {
		second = w.next()
	}
	before := s.counter(wire.CountSuperseded)
	first.end(protocol.Rejected)
	s.eventually("the late outcome to be superseded", func() bool { return s.counter(wire.CountSuperseded) > before })
	second.end(protocol.Acknowledged)
	q := s.await("r", "the queue to be empty", func(q wire.QueueInfo) bool { return q.Ready+q.InFlight+q.Delayed+q.InHandover == 0 })
	equal(s, "dead", q.Dead, 0)
	equal(s, "rejected", q.Counters[wire.CountRejected], 0)
	equal(s, "delivered", q.Counters[wire.CountDelivered], q.Counters[wire.CountFailed]+q.Counters[wire.CountAcknowledged])
}
