package sdk_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestPublish_SendsGroupAndPriority(t *testing.T) {
	s := startFakeMesh(t)
	requests := make(chan *nats.Msg, 1)
	s.onPublish(func(m *nats.Msg) {
		requests <- m
		s.respond(m, protocol.PublishAck{MessageID: "id"})
	})
	c := s.connect()
	if _, err := c.Publish(t.Context(), queue, nil, client.MessageGroup("account 17"), client.Priority(7)); err != nil {
		t.Fatal(err)
	}
	m := receive(t, requests)
	if group, priority := m.Header.Get("Waybill-Group"), m.Header.Get("Waybill-Priority"); group != "account 17" || priority != "7" {
		t.Errorf("published group %q, priority %q", group, priority)
	}
	if _, err := c.Publish(t.Context(), queue, nil, client.MessageGroup(""), client.Priority(0)); err != nil {
		t.Fatal(err)
	}
	if m := receive(t, requests); len(m.Header["Waybill-Group"])+len(m.Header["Waybill-Priority"]) > 0 {
		t.Errorf("published %v", m.Header)
	}
	_, err := c.Publish(t.Context(), queue, nil, client.MessageGroup(strings.Repeat("g", protocol.MaxGroup+1)))
	wantCode(t, err, protocol.CodeInvalidArgs)
}

func TestWork_RegistersOrderingOptions(t *testing.T) {
	s := startFakeMesh(t)
	s.work(s.connect(), func(context.Context, *client.Delivery) error { return nil },
		client.FIFO(), client.OnDeadLetter(protocol.DeadLetterBlock), client.MaxPriority(9))
	h := receive(t, s.registrations)
	if sub := h.Subscriptions[0]; sub.Type != protocol.TypeFIFO || sub.OnDeadLetter != protocol.DeadLetterBlock || sub.MaxPriority != 9 {
		t.Errorf("declared %+v", sub)
	}
}

func TestFIFO_SurplusIsDeclined(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	begun, release := make(chan struct{}, 1), make(chan struct{})
	w := s.work(s.connect(), func(context.Context, *client.Delivery) error {
		begun <- struct{}{}
		<-release
		return nil
	}, client.FIFO(), client.Concurrency(1))
	s.deliver(w, delivery{shard: "shard", token: "a", data: "a"})
	receive(t, begun)
	s.deliver(w, delivery{shard: "shard", token: "b", data: "b", timeout: time.Millisecond})
	wantOutcome(t, receive(t, outcomes), "b", protocol.Declined)
	close(release)
	wantOutcome(t, receive(t, outcomes), "a", protocol.Acknowledged)
}

// TestFIFO_RunningHandlerIsNotRequeuedOnStop checks that Stop does not requeue a message whose
// handler ignores cancellation. Requeuing would let another worker process the same message group
// concurrently.
func TestFIFO_RunningHandlerIsNotRequeuedOnStop(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	begun, stuck := make(chan struct{}, 1), make(chan struct{})
	c := s.connect(client.DrainTimeout(10 * time.Millisecond))
	w := s.work(c, func(context.Context, *client.Delivery) error {
		begun <- struct{}{}
		<-stuck
		return nil
	}, client.FIFO())
	s.deliver(w, delivery{shard: "shard", token: "a", data: "a"})
	receive(t, begun)
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	wantCode(t, w.Stop(ctx), protocol.CodeTimeout)
	// The client sends outcomes to the same shard (queue partition) in order. If Stop had requeued
	// delivery "a", that outcome would arrive before the outcome of "marker".
	other := s.work(c, func(context.Context, *client.Delivery) error { return nil })
	s.deliver(other, delivery{shard: "shard", token: "marker"})
	wantOutcome(t, receive(t, outcomes), "marker", protocol.Acknowledged)
	close(stuck)
	wantOutcome(t, receive(t, outcomes), "a", protocol.Acknowledged)
}
