package brokertest

import (
	"bytes"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Limit is a condition under which a broker refuses writes.
type Limit struct {
	// Name is the text by which errors identify the limit.
	Name string
	// Apply makes the broker refuse writes to the queues of an execution and to their dead-letter queues.
	// Each of these queues holds at least BacklogBytes. It returns a function that lifts the limit.
	Apply func(t *testing.T, execution string) (lift func())
	// BrokerWide means that the broker refuses writes to all other queues too.
	BrokerWide bool
}

// BacklogBytes is the size of each message in the queues that Limit.Apply is called for.
const BacklogBytes = 200 << 10

// RunBackpressure checks that a limit of the broker refuses only writes. It needs a mesh of its own,
// and ends with the limit applied, so that stopping the mesh tests a shutdown under that limit.
func RunBackpressure(t *testing.T, target Target, limit Limit) {
	t.Run("Drain", func(t *testing.T) { (&pressure{newSuite(t, target, "Drain"), limit}).drain() })
	t.Run("Restart", func(t *testing.T) { (&pressure{newSuite(t, target, "Restart"), limit}).restart() })
}

// pressure is a case that runs under a limit. Route "r" is the full queue.
type pressure struct {
	*suite
	limit Limit
}

// padded returns a payload of BacklogBytes that begins with text.
func padded(text string) []byte {
	return append([]byte(text), bytes.Repeat([]byte{' '}, BacklogBytes-len(text))...)
}

func unpadded(d delivery) string { return string(bytes.TrimSpace(d.Data)) }

// fill stores a dead letter and the given messages, applies the limit, and checks that a redrive and a
// publish are refused.
func (s *pressure) fill(texts ...string) (lift func()) {
	w := s.worker(s.on("r"))
	s.publish("r", padded("dead"))
	w.next().end(protocol.Rejected)
	s.awaitEmpty("r", 1)
	w.deregister()
	s.await("r", "the worker to leave", func(q wire.QueueInfo) bool { return q.Consumers == 0 })
	for _, text := range texts {
		s.publish("r", padded(text))
	}
	s.wantReady(s.fullQueue(), int64(len(texts)))

	lift = s.limit.Apply(s.T, s.execution)
	// RabbitMQ reports an alarm only after a write, and a publish would wait for its timeout. The first
	// redrive can also fail because the broker has closed the connections when the limit was applied.
	s.eventually("a redrive to be refused with "+s.limit.Name, func() bool {
		_, err := request[wire.DLQOpReply](s.suite, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Queue: s.fullQueue()})
		if err == nil {
			s.Fatal("a redrive to the full queue succeeded")
		}
		return s.isRefusal(protocol.AsError(err))
	})
	if _, err := s.tryPublish(clientwire.PublishQueueSubject(s.execution, "r"), []byte("refused"), nil); !s.isRefusal(err) {
		s.Fatalf("publish: got %v, want UNAVAILABLE with %q", err, s.limit.Name)
	}
	return lift
}

func (s *pressure) fullQueue() string { return scope.ScopedName(s.execution, "r") }

func (s *pressure) isRefusal(err *protocol.Error) bool {
	return err != nil && err.Code == protocol.CodeUnavailable && strings.Contains(err.Message, s.limit.Name)
}

// drain checks that everything except writes works under the limit, and that publishes resume afterwards.
func (s *pressure) drain() {
	s.publish("purged", padded("purged"))
	lift := s.fill("retried", "rejected", "last")
	b := mustRequest[wire.BrokersPage](s.suite, wire.OpBrokers.Subject, wire.BrokersRequest{}).Brokers
	i := slices.IndexFunc(b, func(b wire.BrokerInfo) bool { return b.Name == s.Broker })
	equal(s.suite, "broker unavailable because of the limit", strings.Contains(b[i].UnavailableReason, s.limit.Name), s.limit.BrokerWide)
	equal(s.suite, "warning about the limit", strings.Contains(strings.Join(b[i].Warnings, "\n"), s.limit.Name), !s.limit.BrokerWide)
	if !s.limit.BrokerWide {
		s.publishToNeighbor()
	}
	s.inspect()

	// The message "last" stays in flight, so the queue stays full while the others need copies.
	w := s.worker(s.on("r"))
	first := map[string]delivery{}
	for range 3 {
		d := w.next()
		first[unpadded(d)] = d
	}
	first["rejected"].end(protocol.Rejected)
	first["retried"].end(protocol.Failed)
	d := w.next()
	equal(s.suite, "message and attempt", unpadded(d)+strconv.Itoa(d.attempt()), "retried2")
	d.end(protocol.Acknowledged)
	first["last"].end(protocol.Acknowledged)
	s.awaitEmpty("r", 2)
	equal(s.suite, "dead letters", len(s.deadLetters(s.execution, "r")), 2)
	equal(s.suite, "discarded", s.deadLetterOp(wire.OpDLQDiscard.Subject, wire.DLQOpRequest{Queue: s.fullQueue()}), 2)

	lift()
	s.eventually("a publish to succeed", func() bool {
		_, err := s.tryPublish(clientwire.PublishQueueSubject(s.execution, "r"), []byte("resumed"), nil)
		return err == nil
	})
	if d = w.next(); unpadded(d) == "dead" { // RabbitMQ stores the first redrive when its alarm ends
		d.end(protocol.Acknowledged)
		d = w.next()
	}
	equal(s.suite, "message after the limit was lifted", unpadded(d), "resumed")
	d.end(protocol.Acknowledged)
}

// publishToNeighbor checks that refusals do not affect a queue that shares the full queue's shard, and
// so its connection. Each of its publishes is sent directly behind one to the full queue.
func (s *pressure) publishToNeighbor() {
	neighbor := *s.suite
	for n := 0; neighbor.execution == s.execution || neighbor.shardSubject("r", "") != s.shardSubject("r", ""); n++ {
		neighbor.execution = s.execution + "n" + strconv.Itoa(n)
	}
	published := int64(0)
	s.consistently("the neighbor to accept publishes", func() bool {
		refused := &nats.Msg{Subject: s.producer.subject(clientwire.PublishQueueSubject(s.execution, "r")), Data: []byte("refused"), Reply: s.producer.nc.NewInbox()}
		if err := s.producer.nc.PublishMsg(refused); err != nil {
			s.Fatal(err)
		}
		neighbor.publish("r", []byte("x"))
		published++
		return true
	})
	s.wantReady(scope.ScopedName(neighbor.execution, "r"), published)
}

// inspect lists dead letters and purges a queue.
func (s *pressure) inspect() {
	equal(s.suite, "dead letters", len(s.deadLetters(s.execution, "r")), 1)
	purge := wire.QueuePurgeRequest{Queue: scope.ScopedName(s.execution, "purged")}
	equal(s.suite, "purged", mustRequest[wire.QueuePurgeReply](s.suite, wire.OpQueuePurge.Subject, purge).Ready, 1)
}

// restart checks that the mesh stops, starts and delivers under the limit.
func (s *pressure) restart() {
	s.fill("stored")
	s.Restart(s.T)
	equal(s.suite, "message", unpadded(s.worker(s.on("r")).next()), "stored")
}
