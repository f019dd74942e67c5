package cluster_test

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/cluster"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// fakeServer is one node of a cluster with the given number of members.
type fakeServer struct {
	cluster.Server

	members, connected int
	handedOver         atomic.Bool
}

func (s *fakeServer) Membership() cluster.Membership {
	return cluster.Membership{Members: make([]string, s.members), Connected: s.connected}
}

func (*fakeServer) Capacity() int64 { return 0 }

func (*fakeServer) RemovePeer(context.Context, string) error { return nil }

func (*fakeServer) Condition() (*wire.NodeFault, map[string]time.Time) { return nil, nil }

func (s *fakeServer) HandOver(context.Context) { s.handedOver.Store(true) }

// startAgent starts an Agent for server. The test's NATS server has an Agent too, which counts as one
// other node that keeps running.
func startAgent(t *testing.T, server *fakeServer) *cluster.Agent {
	t.Helper()
	nc := meshtest.Connect(t, meshtest.Server(t))
	a, err := cluster.StartAgent(nc, server, wire.ClusterNode{Name: "n1", State: wire.NodeOnline}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func TestLeave_CancelsServicesWithoutQuorum(t *testing.T) {
	err := startAgent(t, &fakeServer{members: 5, connected: 1}).Leave(t.Context(), func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	})
	if err != nil {
		t.Errorf("got %v, want no error", err)
	}
}

func TestLeave_SucceedsIfServicesRunOutOfTime(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	err := startAgent(t, &fakeServer{members: 3, connected: 1}).Leave(ctx, func(context.Context) error {
		return protocol.Errorf(protocol.CodeTimeout, "the final commit was not confirmed")
	})
	if err != nil {
		t.Errorf("got %v, want no error", err)
	}
}

func TestLeave_OnlyStopsServicesOfSingleNode(t *testing.T) {
	server, want := &fakeServer{members: 1}, errors.New("failed to stop")
	got := startAgent(t, server).Leave(t.Context(), func(context.Context) error { return want })
	if !errors.Is(got, want) || server.handedOver.Load() {
		t.Errorf("got %v and handed over %v, want %v and false", got, server.handedOver.Load(), want)
	}
}
