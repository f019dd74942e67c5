package sdk_test

import (
	"context"
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// frameSubject returns a delivery subject for a worker that accepts frames, which are NATS messages
// that carry a batch of deliveries or of their outcomes (handler results).
func frameSubject(worker, last string) string {
	return wire.DeliverSubject("local", worker+"."+last)
}

// deliverFrame sends deliveries of one shard (a partition of the queues) in a single frame. The
// frame carries the first delivery's epoch, the number that increases with each new owner of the
// shard.
func (s *fakeMesh) deliverFrame(worker, subscription string, all ...delivery) {
	s.t.Helper()
	b := frame.BeginDeliveries(nil, max(all[0].epoch, 1))
	for _, d := range all {
		headers := map[string][]string{}
		for k, v := range d.headers {
			headers[k] = []string{v}
		}
		b = frame.AppendDelivery(b, &frame.Delivery{
			Subscription: subscription, Token: []byte(d.token), ID: protocol.MessageID{1}, Attempt: uint32(max(d.attempt, 1)),
			Generation: d.generation, MaxRetries: 3, TimeoutMs: d.timeout.Milliseconds(), Priority: d.priority, Group: d.group, Headers: headers, Body: []byte(d.data),
			ReportStart: d.reportsStart,
		})
	}
	m := &nats.Msg{Subject: frameSubject(worker, wire.DeliverFrames), Reply: clientwire.SubjectOutcome + all[0].shard + ".whole", Data: b}
	if err := s.nc.PublishMsg(m); err != nil {
		s.t.Fatal(err)
	}
}

// framedOutcomes reads outcome frames until it has the outcomes of n deliveries. It returns them
// keyed by the token that identifies each delivery.
func framedOutcomes(t *testing.T, outcomes <-chan *nats.Msg, n int) map[string]frame.Outcome {
	t.Helper()
	got := map[string]frame.Outcome{}
	for len(got) < n {
		m := receive(t, outcomes)
		if _, token, _ := clientwire.SplitOutcome(m.Subject); token != clientwire.OutcomeFrame {
			t.Fatalf("got an outcome on %s, want a frame", m.Subject)
		}
		for o, err := range frame.Outcomes(m.Data) {
			if err != nil {
				t.Fatal(err)
			}
			got[o.Token] = o // an outcome is repeated after a duplicate delivery or a reconnect
		}
	}
	return got
}

func TestFrames_CarryDeliveriesAndOutcomes(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomeMessages("shard")
	seen := make(chan *client.Delivery, 8)
	w := s.work(s.connect(), func(_ context.Context, d *client.Delivery) error {
		seen <- d
		switch string(d.Data) {
		case "fail":
			return errors.New("no disk")
		case "reject":
			return client.Reject(errors.New("no Go"))
		default:
			return nil
		}
	})
	worker := receive(t, s.registrations).WorkerID
	s.deliverFrame(worker, w.ID(),
		delivery{shard: "shard", token: "a", data: "ok", attempt: 2, generation: 2, priority: 4, group: "g", timeout: time.Minute, headers: map[string]string{"x": "y"}},
		delivery{shard: "shard", token: "b", data: "fail"},
		delivery{shard: "shard", token: "c", data: "reject"},
		delivery{shard: "shard", token: "a", data: "ok"}) // duplicate
	got := framedOutcomes(t, outcomes, 3)
	for token, want := range map[string]frame.Outcome{
		"a": {Token: "a", Outcome: protocol.Acknowledged},
		"b": {Token: "b", Outcome: protocol.Failed, Text: "no disk"},
		"c": {Token: "c", Outcome: protocol.Rejected, Text: "no Go"},
	} {
		if want.Waited, want.Ran = got[token].Waited, got[token].Ran; want.Ran <= 0 {
			t.Errorf("got %+v, want the handler's timings", got[token])
		}
		if !reflect.DeepEqual(got[token], want) {
			t.Errorf("%+v, want %+v", got[token], want)
		}
	}
	for range 3 {
		d := receive(t, seen)
		if string(d.Data) != "ok" {
			continue
		}
		if d.ID != (protocol.MessageID{1}).String() || d.Execution != "run" || d.Route != "step" || d.Attempt != 2 || d.MaxRetries != 3 ||
			d.Generation != 2 || d.Group != "g" || d.Priority != 4 || d.Header("x") != "y" || len(d.Headers()) != 1 {
			t.Errorf("the delivery is %+v, with %v", d, d.Headers())
		}
	}
}

// TestDelivery_UnknownSubscriptionRepliesNoResponders checks that the client replies to a delivery
// for an unknown subscription with the NATS no-responders status, which makes the router redeliver
// the message.
func TestDelivery_UnknownSubscriptionRepliesNoResponders(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomeMessages("shard")
	s.work(s.connect(), func(context.Context, *client.Delivery) error { return nil })
	worker := receive(t, s.registrations).WorkerID
	s.deliverFrame(worker, "another", delivery{shard: "shard", token: "a"})
	m := receive(t, outcomes)
	if _, token, _ := clientwire.SplitOutcome(m.Subject); token != "a" || m.Header.Get(protocol.HeaderStatus) != protocol.StatusNoResponders {
		t.Errorf("%s %v", m.Subject, m.Header)
	}
}

func TestFrames_OutcomesResentAfterReconnect(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomeMessages("shard")
	begun, end := make(chan struct{}, 1), make(chan struct{})
	w := s.work(s.connect(), func(context.Context, *client.Delivery) error {
		begun <- struct{}{}
		<-end
		return nil
	})
	worker := receive(t, s.registrations).WorkerID
	s.deliverFrame(worker, w.ID(), delivery{shard: "shard", token: "a"})
	receive(t, begun)
	s.cut()
	close(end)
	if got := framedOutcomes(t, outcomes, 1); got["a"].Outcome != protocol.Acknowledged {
		t.Errorf("got outcomes %v, want a acknowledged", got)
	}
}

func TestFrames_ReportStartOnlyOnRequest(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	w := s.work(s.connect(), func(context.Context, *client.Delivery) error { return nil })
	s.deliver(w, delivery{shard: "shard", token: "a"})
	wantOutcome(t, receive(t, outcomes), "a", protocol.Acknowledged)
	s.deliver(w, delivery{shard: "shard", token: "b", reportsStart: true})
	wantOutcome(t, receive(t, outcomes), "b", protocol.SignalStarted)
	wantOutcome(t, receive(t, outcomes), "b", protocol.Acknowledged)
}
