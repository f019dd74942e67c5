package sdk_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"reflect"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

func TestEmit_AccompaniesEveryAcknowledgment(t *testing.T) {
	const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	s := startFakeMesh(t)
	outcomes := s.outcomeMessages("shard")
	w := s.work(s.connect(), func(_ context.Context, d *client.Delivery) error {
		data := []byte("x")
		defer clear(data)
		return d.Emit("/queue/run/next", data)
	})
	worker := clientwire.QualifyWorker(protocol.LocalUser, receive(t, s.registrations).WorkerID)
	want := frame.AppendFollowUp(nil, &frame.FollowUp{Route: "next", Headers: nats.Header{"traceparent": {traceparent}}, Body: []byte("x")})
	expect := func(when string) {
		if got := framedOutcomes(t, outcomes, 1)["a"]; !bytes.Equal(got.FollowUps, want) {
			t.Errorf("%s: got the follow-ups %q, want %q", when, got.FollowUps, want)
		}
	}
	for _, when := range []string{"first delivery", "duplicate"} {
		s.deliver(w, delivery{shard: "shard", token: "a", headers: map[string]string{"traceparent": traceparent}})
		expect(when)
	}
	reply, err := s.nc.Request(clientwire.WorkerSubject(worker, clientwire.VerbInFlight), []byte(`{"shard":"shard"}`), testTimeout)
	wantNoError(t, err)
	if !bytes.Contains(reply.Data, []byte(`"follow_ups":true`)) {
		t.Errorf("got the report %s, want follow_ups", reply.Data)
	}
	wantNoError(t, s.nc.Publish(clientwire.WorkerSubject(worker, clientwire.VerbResend), []byte(`{"shard":"shard","tokens":["unknown","a"]}`)))
	expect("resend")
}

func TestEmit_DroppedOnFailureAndRefusedAfterReturn(t *testing.T) {
	s := startFakeMesh(t)
	outcomes, seen := s.outcomeMessages("shard"), make(chan *client.Delivery, 1)
	w := s.work(s.connect(), func(_ context.Context, d *client.Delivery) error {
		seen <- d
		return cmp.Or(d.Emit("next", nil), errors.New("no disk"))
	})
	s.deliver(w, delivery{shard: "shard", token: "a"})
	if got := framedOutcomes(t, outcomes, 1)["a"]; got.Text != "no disk" || len(got.FollowUps) > 0 {
		t.Errorf("got %+v, want a failure without follow-ups", got)
	}
	d := receive(t, seen)
	wantCode(t, d.Emit("next", nil), protocol.CodeInvalidArgs)
	wantCode(t, d.Emit("/queue/another/next", nil), protocol.CodeInvalidName)
	wantCode(t, d.Emit("next", nil, client.Header("Waybill-X", "y")), protocol.CodeReservedHeader)
	wantCode(t, new(client.Delivery).Emit("next", nil), protocol.CodeUnsupported) // it has no route
}

func TestPublish_NamesParentOnlyInOwnExecution(t *testing.T) {
	s := startFakeMesh(t)
	s.onPublish(func(m *nats.Msg) { s.respond(m, protocol.PublishAck{MessageID: m.Header.Get(clientwire.HeaderParent)}) })
	c, outcomes := s.connect(), s.outcomes("shard")
	w := s.work(c, func(ctx context.Context, _ *client.Delivery) error {
		for execution, want := range map[string]string{"run": "a", "run2": ""} {
			if got, err := c.Publish(ctx, client.Queue(execution, "next"), nil); err != nil || got.MessageID != want {
				t.Errorf("%s: got %+v and %v, want the parent %q", execution, got, err, want)
			}
		}
		return nil
	})
	s.deliver(w, delivery{shard: "shard", token: "a"})
	wantOutcome(t, receive(t, outcomes), "a", protocol.Acknowledged)
}

func TestPublish_RetriesAfterWrongShard(t *testing.T) {
	s := startFakeMesh(t)
	accept := s.publishHandler()
	s.onPublish(func(m *nats.Msg) {
		s.onPublish(accept)
		respondError(m, protocol.Errorf(protocol.CodeInvalidArgs, "wrong shard in subject %q", m.Subject))
	})
	wantNoError(t, second(s.connect().Publish(t.Context(), client.Queue("run", "step"), nil)))
}

func TestCloseExecution_RepeatsEndingAfterOutage(t *testing.T) {
	s := startFakeMesh(t)
	requests := make(chan clientwire.ExecutionCloseRequest, 64)
	s.on(clientwire.SubjectExecutionClose+"run", func(m *nats.Msg) {
		var q clientwire.ExecutionCloseRequest
		s.decode(m, &q)
		requests <- q
		if len(requests) == 1 {
			respondError(m, protocol.Errorf(protocol.CodeUnavailable, "failover"))
			return
		}
		s.respond(m, protocol.ExecutionStatus{})
	})
	s.flush()
	c := s.connect()
	job := client.Job("q", "ns", "f")
	for invalid, want := range map[client.Ending]protocol.Code{
		{Final: &client.Message{To: client.Queue("run2", "r")}}: protocol.CodeInvalidArgs,
		{Final: &client.Message{To: job}}:                       protocol.CodeInvalidArgs,
		{OnEnd: &client.Message{To: client.Queue("run", "r")}}:  protocol.CodeInvalidArgs,
		{OnEnd: &client.Message{To: job, Data: []byte("{")}}:    protocol.CodeInvalidArgs,
		{OnEnd: &client.Message{To: job, JobReceipt: "r"}}:      protocol.CodeUnsupported,
	} {
		wantCode(t, second(c.CloseExecutionWith(t.Context(), "run", invalid)), want)
	}
	wantNoError(t, second(c.CloseExecutionWith(t.Context(), "run", client.Ending{
		Final: &client.Message{To: client.Queue("run", "r"), Data: []byte("1")}, OnEnd: &client.Message{To: job, Group: "g"},
	})))
	want := clientwire.Ending{
		Final: &protocol.StageMessage{Route: "r", Data: []byte("1")},
		OnEnd: &protocol.EndJob{Queue: "q", Namespace: "ns", Function: "f", Headers: map[string]string{protocol.HeaderGroup: "g"}},
	}
	for range 2 {
		if got := receive(t, requests).Ending; !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v and %+v, want %+v and %+v", got.Final, got.OnEnd, want.Final, want.OnEnd)
		}
	}
}
