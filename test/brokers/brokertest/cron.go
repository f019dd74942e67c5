package brokertest

import (
	"encoding/json"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// cronTicksOnce checks that each tick of a cron schedule stores one message on the broker, even if its
// publish is repeated, as a registry does after another one has failed.
func (s *suite) cronTicksOnce() {
	nc := s.serviceConn()
	publishes, err := nc.SubscribeSync(clientwire.SubjectShard + "*.queue." + s.execution + ".r")
	if err != nil || nc.FlushTimeout(testTimeout) != nil {
		s.Fatalf("failed to subscribe to the publishes: %v", err)
	}
	w := s.worker(s.fifo("r"))
	spec := wire.ScheduleSpec{Name: s.execution, Cron: "* * * * * *", Queue: scope.ScopedName(s.execution, "r")}
	mustRequest[wire.ScheduleAddReply](s, wire.OpScheduleAdd.Subject, wire.ScheduleAddRequest{ScheduleSpec: spec})
	defer mustRequest[protocol.Empty](s, wire.OpScheduleRemove.Subject, wire.ScheduleRemoveRequest{Name: spec.Name})
	first := w.next()
	first.end(protocol.Acknowledged)

	original, err := publishes.NextMsgWithContext(s.callContext())
	if err != nil {
		s.Fatalf("waiting for the publish of the first tick: %v", err)
	}
	reply, err := nc.RequestMsgWithContext(s.callContext(), &nats.Msg{Subject: clientwire.PublishQueueSubject(s.execution, "r"), Header: original.Header})
	if err != nil {
		s.Fatalf("repeating the first tick: %v", err)
	}
	var ack protocol.PublishAck
	if json.Unmarshal(reply.Data, &ack) != nil || !ack.Duplicate || ack.MessageID != first.id() || ack.Broker != s.Broker {
		s.Fatalf("repeating the first tick: got %s, want a duplicate of %s on %s", reply.Data, first.id(), s.Broker)
	}

	// The queue is FIFO, so a second copy would precede the first tick after the repetition.
	repeated := time.Now()
	tick, err := time.Parse(time.RFC3339, first.Header.Get(wire.HeaderScheduleTick))
	if err != nil {
		s.Fatal(err)
	}
	for !tick.After(repeated) {
		tick = tick.Add(time.Second)
		d := w.next()
		equal(s, "tick", d.Header.Get(wire.HeaderScheduleTick), tick.Format(time.RFC3339))
		d.end(protocol.Acknowledged)
	}
}

// cronSkipsWhilePending checks that a schedule stores no second message while the first is running, and that a broker
// without unique keys refuses such a schedule.
func (s *suite) cronSkipsWhilePending() {
	spec := wire.ScheduleSpec{Name: s.execution, Cron: "* * * * * *", Queue: scope.ScopedName(s.execution, "r"), SkipIfPending: true}
	add := func() (wire.ScheduleAddReply, error) {
		return request[wire.ScheduleAddReply](s, wire.OpScheduleAdd.Subject, wire.ScheduleAddRequest{ScheduleSpec: spec})
	}
	w := s.worker(s.fifo("r"))
	reply, err := add()
	if s.Broker != protocol.BrokerBuiltin {
		equal(s, "error code", protocol.CodeOf(err), protocol.CodeUnsupported)
		return
	}
	defer mustRequest[protocol.Empty](s, wire.OpScheduleRemove.Subject, wire.ScheduleRemoveRequest{Name: spec.Name})
	first := w.next()
	s.eventually("a skipped tick", func() bool {
		reply, err = add() // changes nothing
		return err == nil && reply.Schedule.Skipped > 0
	})
	first.end(protocol.Acknowledged)
	second := w.next()
	if tick, err := time.Parse(time.RFC3339, second.Header.Get(wire.HeaderScheduleTick)); err != nil || !tick.After(reply.Schedule.LastSkipped) {
		s.Fatalf("got the tick %v (%v), want one after the skipped tick %v", tick, err, reply.Schedule.LastSkipped)
	}
	second.end(protocol.Acknowledged)
}
