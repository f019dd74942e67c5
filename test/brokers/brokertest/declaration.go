package brokertest

import (
	"fmt"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// stage returns the route of a stage whose application is named like the test's execution.
func (s *suite) stage() string { return s.execution + ".s" }

// declare registers a worker without subscriptions that declares the options of s.stage.
func (s *suite) declare(o protocol.QueueOptions) {
	s.Helper()
	w := s.unregistered()
	registryRequest[clientwire.RegisterReply](s, clientwire.SubjectRegister, clientwire.RegisterRequest{
		WorkerID: w.id, Name: w.name, Revision: 1,
		Application: &clientwire.Application{Name: s.execution, Queues: map[string]protocol.QueueOptions{wire.StagePrefix + s.stage(): o}},
	})
}

func entry(account string, n int) string { return fmt.Sprintf(`{"account": %q, "n": %d}`, account, n) }

// declarationRegroupsBacklog checks that a FIFO declaration applies while messages are running and scheduled, and that
// those which were published in order keep it when the declaration is removed again.
func (s *suite) declarationRegroupsBacklog() {
	route := s.stage()
	publish := func(account string, n int, headers ...string) string {
		return s.publish(route, []byte(entry(account, n)), headers...).MessageID
	}
	w := s.worker(s.on(route))
	scheduled := publish("a", 3, protocol.HeaderDelayMs, anHour)
	publish("a", 1)
	running := w.expect(entry("a", 1))

	s.declare(protocol.QueueOptions{Type: protocol.TypeFIFO, GroupField: "account"})
	publish("a", 2)
	w.expectNothing("before the older message has finished")
	running.end(protocol.Acknowledged)
	running = w.expect(entry("a", 2))
	s.releaseDelayed(scheduled)
	publish("b", 1)
	w.expectInOrder(entry("b", 1))
	w.expectNothing("while the account has a running message")

	s.declare(protocol.QueueOptions{})
	w.expectNothing("before the messages of the FIFO queue have finished")
	running.end(protocol.Acknowledged)
	w.expectInOrder(entry("a", 3))
	publish("a", 4)
	publish("a", 5)
	for _, d := range []delivery{w.next(), w.next()} {
		d.end(protocol.Acknowledged)
	}
	s.awaitEmpty(route, 0)
}

// declarationOnceFieldCoversBacklog checks that once_field applies to the messages that precede a stage's first worker.
func (s *suite) declarationOnceFieldCoversBacklog() {
	route := s.stage()
	s.publish(route, []byte(entry("a", 1)))
	s.publish(route, []byte(entry("a", 2)))
	s.publish(route, []byte(entry("a", 3)), clientwire.HeaderOnceKey, "own")
	s.publish(route, []byte(entry("b", 4)))
	s.declare(protocol.QueueOptions{OnceField: "account"})
	s.worker(s.on(route)).expectInOrder(entry("a", 1), entry("a", 3), entry("b", 4))
	equal(s, "discarded", s.awaitEmpty(route, 0).Counters[wire.CountDiscarded], 1)
	equal(s, "a later message is a duplicate", s.publish(route, []byte(entry("b", 5))).Duplicate, true)
}
