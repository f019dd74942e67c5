package brokertest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"hash/crc64"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// pipelinedOrder checks that a batch is delivered in publish order to a queue, a durable topic
// subscriber and a job function. It publishes with the Go SDK, so it also checks that the SDK and
// the routers agree on each destination's shard.
func (s *suite) pipelinedOrder() {
	const messages = 50
	c, err := client.Connect(s.callContext(), s.URL, client.Auth(s.producer.auth), client.NATS(s.NATS...))
	if err != nil {
		s.Fatal(err)
	}
	defer func() { equal(s, "Close", c.Close(context.Background()), nil) }()
	topic := s.topic()
	queue, observer := s.on("r"), observe(topic, s.execution)
	queue.Type, observer.Type = protocol.TypeFIFO, protocol.TypeFIFO
	s.define(`{"type":"fifo","message_group_field":"group"}`)
	for _, target := range []struct {
		name   string
		to     client.Destination
		worker *worker
	}{
		{"queue", client.Queue(s.execution, "r"), s.worker(queue)},
		{"topic", client.Topic(topic), s.worker(observer)},
		{"job", client.Job(s.execution, s.execution, "f"), s.jobWorker("f")},
	} {
		batch := make([]client.Message, messages)
		for i := range batch {
			batch[i] = client.Message{To: target.to, Group: "g", Data: fmt.Appendf(nil, `{"group":"g","n":%d}`, i)}
		}
		if _, err := c.PublishMany(s.callContext(), batch); err != nil {
			s.Fatalf("publish to the %s: %v", target.name, err)
		}
		misplaced := 0
		for i := range batch {
			d := target.worker.next()
			if !bytes.Equal(d.Data, batch[i].Data) {
				misplaced++
			}
			d.end(protocol.Acknowledged)
		}
		equal(s, target.name+" messages out of order", misplaced, 0)
	}
}

// publishStamps checks how a shard validates the stamp (the producer's sequence numbers and an
// expiry time) of a publish sent directly to it. It must reject publishes that are out of order,
// expired, malformed or meant for another shard, whether they arrive alone or in a publish frame.
func (s *suite) publishStamps() {
	s.checkStamps("alone", false)
	s.checkStamps("framed", true)
}

func (s *suite) checkStamps(route string, inFrame bool) {
	info := mustRequest[clientwire.ShardInfo](s, clientwire.SubjectShardInfo, protocol.Empty{})
	queue := scope.ScopedName(s.execution, route)
	producer := s.producer.nc.NewInbox()
	replies, err := s.producer.nc.SubscribeSync(producer + ".>")
	if err != nil {
		s.Fatal(err)
	}
	for _, step := range []struct {
		name               string
		sequence, previous uint64
		skew               time.Duration
		shardOffset        int
		header             nats.Header
		want               protocol.Code
	}{
		{name: "unknown predecessor", sequence: 2, previous: 1, want: protocol.CodeUnavailable},
		{name: "first", sequence: 3},
		{name: "invalid", sequence: 4, previous: 3, header: nats.Header{protocol.HeaderAttempt: {"1"}}, want: protocol.CodeReservedHeader},
		{name: "after invalid", sequence: 5, previous: 4},
		{name: "overtaken", sequence: 1, want: protocol.CodeUnavailable},
		{name: "expired", sequence: 6, previous: 5, skew: -protocol.DedupWindow, want: protocol.CodeUnavailable},
		{name: "after expired", sequence: 7, previous: 6, want: protocol.CodeUnavailable},
		{name: "clock ahead", skew: time.Hour, want: protocol.CodeUnavailable},
		{name: "wrong shard", shardOffset: 1, want: protocol.CodeInvalidArgs},
		{name: "malformed stamp", sequence: 8, previous: 8, want: protocol.CodeInvalidArgs},
	} {
		stamp := clientwire.PublishStamp{
			Producer: producer, Sequence: step.sequence, Previous: step.previous, ExpiresMs: time.Now().Add(clientwire.PublishTTL + step.skew).UnixMilli(),
		}
		shard := (clientwire.ShardOf(queue, info.Shards) + step.shardOffset) % info.Shards
		subject := s.producer.subject(clientwire.ShardSubject(shard, clientwire.PublishQueueSubject(s.execution, route)))
		msg := &nats.Msg{Subject: subject, Reply: string(stamp.AppendReply(nil)) + "id", Header: step.header}
		if inFrame {
			data := frame.AppendPublish(nil, msg.Reply[len(producer)+1:], msg.Header, nil)
			msg = &nats.Msg{Subject: subject, Reply: producer + "." + frame.PublishesToken + "1", Data: data}
		}
		if err := s.producer.nc.PublishMsg(msg); err != nil {
			s.Fatal(err)
		}
		reply, err := replies.NextMsgWithContext(s.callContext())
		if err != nil {
			s.Fatalf("%s, %s: %v", step.name, route, err)
		}
		// The router sends each rejection as its own reply, even for a publish that arrived in a frame.
		var got protocol.Code
		if rejection := protocol.ParseErrorBody(reply.Data); rejection != nil {
			got = rejection.Code
		}
		equal(s, step.name+", "+route, got, step.want)
	}
	s.wantReady(queue, 2)
}

// publishSlots checks that a resent publish is stored once and gets its original receipt, even after its execution
// has ended, and that a late attempt is not stored after its slot was reused.
func (s *suite) publishSlots() {
	first, second := s.publishInSlot(1), s.publishInSlot(2)
	if first.MessageID == "" || second.MessageID == "" || first.Duplicate || second.Duplicate {
		s.Fatalf("got %+v and %+v, want two stored messages", first, second)
	}
	repeat := func(when string) {
		if ack := s.publishInSlot(2); !ack.Duplicate || ack.MessageID != second.MessageID || ack.Seq != second.Seq {
			s.Errorf("%s: got %+v, want a duplicate of %+v", when, ack, second)
		}
		s.publishInSlot(1)
	}
	repeat("before the close")
	s.closeExecution(nil)
	repeat("after the close")
	w := s.worker(s.on("r"))
	for range 2 {
		w.next().end(protocol.Acknowledged)
	}
	s.awaitDeleted(s.execution)
	repeat("after the end")
	equal(s, "message id of a new publish", s.publishInSlot(3).MessageID, "")
	s.awaitDeleted(s.execution)
	equal(s, "published", s.awaitState(protocol.ExecutionSucceeded, 0).Published, 2)
}

// publishInSlot publishes to the route "r" in the test's only slot. The receipt is empty after a refusal.
func (s *suite) publishInSlot(number uint64) (ack protocol.PublishAck) {
	s.Helper()
	info := mustRequest[clientwire.ShardInfo](s, clientwire.SubjectShardInfo, protocol.Empty{})
	stamp := clientwire.PublishStamp{Producer: s.producer.nc.NewInbox(), ExpiresMs: info.TimeMs + clientwire.PublishTTL.Milliseconds()}
	slot := clientwire.PublishSlot{Session: crc64.Checksum([]byte(s.execution), crc64.MakeTable(crc64.ECMA)), Number: number}
	replies, err := s.producer.nc.SubscribeSync(string(slot.Append(stamp.AppendReply(nil))))
	if err != nil {
		s.Fatal(err)
	}
	shard := clientwire.ShardOf(scope.ScopedName(s.execution, "r"), info.Shards)
	subject := s.producer.subject(clientwire.ShardSubject(shard, clientwire.PublishQueueSubject(s.execution, "r")))
	equal(s, "publish", s.producer.nc.PublishRequest(subject, replies.Subject, nil), nil)
	reply, err := replies.NextMsgWithContext(s.callContext())
	if err != nil {
		s.Fatal(err)
	}
	equal(s, "decoding the reply", json.Unmarshal(reply.Data, &ack), nil)
	return ack
}
