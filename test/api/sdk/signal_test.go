package sdk_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

func TestEmitOn_HoldsMessageInJoinWithoutMembers(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomeMessages("shard")
	w := s.work(s.connect(), func(_ context.Context, d *client.Delivery) error {
		for _, invalid := range []client.Signal{{}, {Name: "a b"}, {Name: "ä"}, client.Signal{Name: "a"}.Or("a"), client.Signal{Name: "a"}.Or("b c"), {Name: "a", Timeout: -1}, {Name: "a", Timeout: 366 * 24 * time.Hour}} {
			wantCode(t, d.EmitOn(invalid, "refused", nil), protocol.CodeInvalidArgs)
		}
		wantCode(t, d.EmitOn(client.Signal{Name: "a"}, "refused", nil, client.Delay(time.Second)), protocol.CodeUnsupported)
		return errors.Join(d.EmitOn(client.Signal{Name: "a"}, "first", nil), d.After("outer", nil, func(j *client.Join) error {
			return j.EmitOn(client.Signal{Name: "b", Timeout: time.Microsecond, Peek: true}.Or("c"), "inner", nil)
		}))
	})
	s.deliver(w, delivery{shard: "shard", token: "a"})
	var got []string
	for f := range frame.FollowUps(framedOutcomes(t, outcomes, 1)["a"].FollowUps) {
		h := f.Headers
		got = append(got, fmt.Sprint(f.Route, h[clientwire.HeaderJoin], h[clientwire.HeaderAfter], h[clientwire.HeaderSignal], h[clientwire.HeaderSignalTimeout], h[clientwire.HeaderSignalMode]))
	}
	if want := []string{"first[] [1] [a] [] [take]", "outer[] [2] [] [] []", "inner[2] [3] [b c] [1] [peek]"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSignalExecution_SendsOnlyValidSignals(t *testing.T) {
	s := startFakeMesh(t)
	requests := make(chan string, 64)
	s.on(clientwire.SubjectExecutionSignal+"run", func(m *nats.Msg) {
		requests <- string(m.Data)
		s.respond(m, protocol.ExecutionStatus{})
	})
	s.flush()
	c := s.connect(client.Name("web"))
	wantCode(t, second(c.SignalExecution(t.Context(), "run", strings.Repeat("a", 129), nil)), protocol.CodeInvalidArgs)
	wantCode(t, second(c.SignalExecution(t.Context(), "run", "a", make([]byte, clientwire.MaxSignalBytes+1))), protocol.CodePayloadTooLarge)
	for _, invalid := range []string{" null", "yes", "\"\xff\""} {
		wantCode(t, second(c.SignalExecution(t.Context(), "run", "a", []byte(invalid))), protocol.CodeInvalidArgs)
	}
	wantNoError(t, second(c.SignalExecution(t.Context(), "run", "a", []byte(`"<&>"`))))
	if got, want := receive(t, requests), `{"name":"a","value":"<&>","actor":"web"}`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
