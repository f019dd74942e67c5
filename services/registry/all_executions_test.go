package registry_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func allExecutionsRequest(worker string, change func(*clientwire.SubscriptionSpec)) clientwire.RegisterRequest {
	h := routeRequest(worker, "", "parse")
	h.Subscriptions[0].AllExecutions = true
	change(&h.Subscriptions[0])
	return h
}

func TestAllExecutions_ValidatesAndMergesOptions(t *testing.T) {
	nc := startRegistries(t, 1)
	for name, c := range map[string]struct {
		change func(*clientwire.SubscriptionSpec)
		want   protocol.Code
	}{
		"execution":    {func(s *clientwire.SubscriptionSpec) { s.Execution = "e1" }, protocol.CodeInvalidArgs},
		"listener":     {func(s *clientwire.SubscriptionSpec) { s.Kind = protocol.KindListen }, protocol.CodeInvalidArgs},
		"scoped route": {func(s *clientwire.SubscriptionSpec) { s.Route = "/queue/e1/parse" }, protocol.CodeInvalidName},
		"literal star": {func(s *clientwire.SubscriptionSpec) { s.AllExecutions, s.Execution = false, "*" }, protocol.CodeInvalidName},
		"topic with star": {func(s *clientwire.SubscriptionSpec) {
			*s = clientwire.SubscriptionSpec{Ref: "r", Kind: protocol.KindListen, Topic: "t", Execution: "*"}
		}, protocol.CodeInvalidName},
	} {
		if got := registerErrorCode(t, nc, allExecutionsRequest("invalid", c.change)); got != c.want {
			t.Errorf("%s: got %q, want %s", name, got, c.want)
		}
	}

	register(t, nc, allExecutionsRequest("a", func(s *clientwire.SubscriptionSpec) { s.Type = protocol.TypeFIFO }))
	register(t, nc, allExecutionsRequest("b", func(*clientwire.SubscriptionSpec) {}))
	sub := workers(t, nc)[1].Subscriptions[0]
	if sub.Queue != "/queue/*/parse" || sub.Concurrency != protocol.DefaultConcurrency || sub.Stored.Type != protocol.TypeFIFO {
		t.Errorf("got %+v, want /queue/*/parse with the default concurrency and inherited FIFO order", sub)
	}
	reply := register(t, nc, allExecutionsRequest("c", func(s *clientwire.SubscriptionSpec) { s.Type = protocol.TypeConcurrent }))
	if len(reply.Refused) != 1 || reply.Refused[0].Error.Code != protocol.CodeConflict {
		t.Errorf("got the refusals %+v, want one CONFLICT", reply.Refused)
	}
	own := routeRequest("d", "e1", "parse")
	own.Subscriptions[0].Type = protocol.TypeConcurrent
	if got := strings.Join(register(t, nc, own).Warnings, "\n"); !strings.Contains(got, "override those for all executions") {
		t.Errorf("got the warnings %q, want one about the overridden ordering", got)
	}
}
