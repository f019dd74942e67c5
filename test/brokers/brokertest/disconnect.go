package brokertest

import (
	"context"
	"encoding/json"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// disconnect checks that a lost broker connection loses no message and consumes no attempt. Every
// confirmed publish is handled without operator action, and no rejected publish is delivered.
func (s *suite) disconnect() {
	w := s.worker(s.on("r"))
	var mu sync.Mutex
	handled, bodies := map[string]int{}, map[string]bool{}
	w.each(func(d delivery) protocol.Outcome {
		mu.Lock()
		defer mu.Unlock()
		handled[d.id()] = max(handled[d.id()], d.attempt())
		bodies[string(d.Data)] = true
		return protocol.Acknowledged
	})
	publishing := s.keepPublishing("r")
	publishing.awaitStored(50)
	s.Disconnect(s.T)
	publishing.awaitStored(50)
	stored := publishing.end()
	s.eventually("all confirmed messages to be handled", func() bool {
		mu.Lock()
		defer mu.Unlock()
		for _, id := range stored {
			if handled[id] == 0 {
				return false
			}
		}
		return true
	})
	q := s.awaitEmpty("r", 0)
	equal(s, "failed", q.Counters[wire.CountFailed], 0)
	mu.Lock()
	defer mu.Unlock()
	for id, attempt := range handled {
		equal(s, "attempt of "+id, attempt, 1)
	}
	for body, cause := range publishing.refused {
		if bodies[body] {
			s.Errorf("message %s was rejected (%v) but delivered", body, cause)
		}
	}
}

// backgroundPublisher publishes continuously from several goroutines until it is stopped.
type backgroundPublisher struct {
	s      *suite
	wg     sync.WaitGroup
	stop   func()
	number atomic.Int64
	stored chan string

	mu      sync.Mutex
	refused map[string]error // publishes that were definitely not stored, by payload

	ids []string
}

const publishers = 4

func (s *suite) keepPublishing(route string) *backgroundPublisher {
	ctx, cancel := context.WithCancel(s.Context())
	p := &backgroundPublisher{s: s, stored: make(chan string, 1<<16), refused: map[string]error{}}
	nc := s.connect(s.producer)
	for range publishers {
		p.wg.Go(func() {
			for ctx.Err() == nil {
				p.publish(ctx, nc, route)
			}
		})
	}
	p.stop = func() {
		cancel()
		p.wg.Wait()
	}
	s.Cleanup(p.stop)
	return p
}

// publish sends one message and records it as stored or rejected. It ignores a publish whose result
// is unknown.
func (p *backgroundPublisher) publish(ctx context.Context, nc *nats.Conn, route string) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	body := strconv.FormatInt(p.number.Add(1), 10)
	response, err := nc.RequestWithContext(ctx, p.s.producer.subject(clientwire.PublishQueueSubject(p.s.execution, route)), []byte(body))
	if err != nil {
		return
	}
	if refusal := protocol.ParseErrorBody(response.Data); refusal != nil {
		if refusal.Code != protocol.CodeTimeout {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.refused[body] = refusal
		}
		return
	}
	var ack protocol.PublishAck
	if err := json.Unmarshal(response.Data, &ack); err == nil {
		p.stored <- ack.MessageID
	}
}

// awaitStored waits until n more messages are stored.
func (p *backgroundPublisher) awaitStored(n int) {
	p.s.Helper()
	for range n {
		select {
		case id := <-p.stored:
			p.ids = append(p.ids, id)
		case <-time.After(testTimeout):
			p.s.Fatalf("waited %v for a publish to be stored", testTimeout)
		}
	}
}

// end stops publishing and returns the IDs of all stored messages.
func (p *backgroundPublisher) end() []string {
	p.stop()
	p.awaitStored(len(p.stored))
	return p.ids
}

// disconnectInFlight checks that running handlers survive a lost broker connection. Each outcome takes effect once,
// whether it is sent at once or after the router has reconnected, and no handler starts again.
func (s *suite) disconnectInFlight() {
	spec := s.on("r")
	spec.Concurrency = new(10)
	w := s.worker(spec, s.fifo("f"))
	bodies := []string{"parent"}
	outcomes := []protocol.Outcome{protocol.Acknowledged, protocol.Failed, protocol.Rejected}
	for _, o := range outcomes {
		bodies = append(bodies, "early "+string(o), "late "+string(o))
	}
	for _, body := range bodies {
		s.publish("r", []byte(body))
	}
	s.publish("f", []byte("first"))
	s.publish("f", []byte("second"))
	running := map[string]delivery{}
	for range len(bodies) + 1 {
		d := w.next()
		running[string(d.Data)] = d
	}
	// finish ends three handlers. It expects the retry of the failed one and the first attempt of the message next.
	finish := func(prefix, next string) {
		s.Helper()
		for _, o := range outcomes {
			running[prefix+string(o)].end(o)
		}
		attempts := map[string]int{prefix + string(protocol.Failed): 2, next: 1}
		for range len(attempts) {
			d := w.next()
			equal(s, "attempt of "+string(d.Data), d.attempt(), attempts[string(d.Data)])
			delete(attempts, string(d.Data))
			d.end(protocol.Acknowledged)
		}
	}
	s.Disconnect(s.T)
	s.await("r", "the running messages", func(q wire.QueueInfo) bool { return q.InFlight == int64(len(bodies)) })
	running["parent"].emit(followUp("r", "child"))
	finish("early ", "child")
	running["first"].end(protocol.Acknowledged)
	finish("late ", "second")
	q := s.awaitEmpty("r", 2)
	equal(s, "delivered", q.Counters[wire.CountDelivered], uint64(len(bodies))+3)
	equal(s, "superseded", q.Counters[wire.CountSuperseded], 0)
	equal(s, "delivered in order", s.awaitEmpty("f", 0).Counters[wire.CountDelivered], 2)
	equal(s, "further deliveries", len(w.deliveries), 0)
}

// checkRedeliveredAfterRestart checks a broker that loses its in-flight deliveries when the mesh restarts. The
// message must be redelivered without consuming an attempt, and the first delivery's outcome must
// be ignored and counted as superseded.
func (s *suite) checkRedeliveredAfterRestart() {
	s.Helper()
	w := s.worker(s.on("r"))
	ack := s.publish("r", []byte("x"))
	first := w.next()
	s.Restart(s.T)
	again := w.next()
	equal(s, "message", again.id(), ack.MessageID)
	equal(s, "attempt", again.attempt(), 1)
	before := s.counter(wire.CountSuperseded)
	first.end(protocol.Rejected)
	s.eventually("the first outcome to be superseded", func() bool { return s.counter(wire.CountSuperseded) > before })
	again.end(protocol.Acknowledged)
	q := s.awaitEmpty("r", 0)
	equal(s, "acknowledged", q.Counters[wire.CountAcknowledged], 1)
	equal(s, "rejected", q.Counters[wire.CountRejected], 0)
	equal(s, "failed", q.Counters[wire.CountFailed], 0)
}

// disconnectAfterOutcome checks that an outcome sent before a disconnect counts even if the retry
// service has not yet chosen between retrying and dead-lettering the message. No attempt is
// repeated, and FIFO order is preserved.
func (s *suite) disconnectAfterOutcome() {
	w := s.worker(s.on("r"), s.fifo("f"))
	resume := s.SuspendRetry(s.T)
	s.publish("r", []byte("fails"))
	s.publish("f", []byte("fails"), protocol.HeaderGroup, "a")
	s.publish("f", []byte("fails"), protocol.HeaderGroup, "b")
	for range 3 {
		d := w.next()
		if d.Header.Get(protocol.HeaderGroup) == "b" {
			d.end(protocol.Rejected)
			continue
		}
		d.end(protocol.Failed)
	}
	s.publish("f", []byte("follows"), protocol.HeaderGroup, "a")
	for _, route := range []string{"r", "f"} {
		s.eventually("the outcomes to arrive", func() bool {
			all := s.queues(wire.OpQueues.Subject, wire.QueuesRequest{Queue: scope.ScopedName(s.execution, route)})
			return len(all) == 1 && all[0].InFlight == 0
		})
	}
	s.Disconnect(s.T)
	resume()
	for range 3 {
		d := w.next()
		want := map[string]int{"fails": 2, "follows": 1}[string(d.Data)]
		equal(s, "attempt of message "+string(d.Data), d.attempt(), want)
		d.end(protocol.Acknowledged)
	}
	q := s.awaitEmpty("r", 0)
	equal(s, "delivered", q.Counters[wire.CountDelivered], 2)
	q = s.awaitEmpty("f", 1)
	equal(s, "delivered in order", q.Counters[wire.CountDelivered], 4)
}
