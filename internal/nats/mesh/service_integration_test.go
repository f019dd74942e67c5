//go:build integration

package mesh_test

import (
	"context"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestGather_CollectsFromAllInstances(t *testing.T) {
	server := meshtest.Server(t)
	requester := meshtest.Connect(t, server)
	if got, err := meshtest.Gather[testReply](meshtest.Context(t), requester, "wb.test.who", nil, 0); err != nil || len(got) != 0 {
		t.Errorf("no responders: got %v, %v, want no replies and no error", got, err)
	}
	for _, name := range []string{"a", "b", "c"} {
		s := mustService(t, meshtest.Connect(t, server), "router")
		who := func(context.Context, testRequest) (testReply, error) { return testReply{From: name}, nil }
		if name == "c" {
			who = func(context.Context, testRequest) (testReply, error) {
				return testReply{}, protocol.Errorf(protocol.CodeUnavailable, "not yet")
			}
		}
		if err := mesh.BroadcastEndpoint(s, "who", "wb.test.who", who); err != nil {
			t.Fatal(err)
		}
		mustFlush(t, s)
	}
	got, err := meshtest.Gather[testReply](meshtest.Context(t), requester, "wb.test.who", nil, time.Second)
	if len(got) != 2 || got[0].From == got[1].From {
		t.Errorf("got %v, want one reply each from a and b", got)
	}
	if protocol.CodeOf(err) != protocol.CodeUnavailable {
		t.Errorf("got error %v, want c's", err)
	}
}
