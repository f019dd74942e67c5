package mesh_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
)

func TestPark_FreesSlotsAndEndsOnDrain(t *testing.T) {
	const requests = 300 // more than an endpoint handles concurrently
	nc := meshtest.Connect(t, meshtest.Server(t))
	var parked atomic.Int64
	served, err := mesh.Serve(mustService(t, nc, "router"), "wait", "wb.test.wait", func(ctx context.Context, _ testRequest) (testReply, error) {
		return testReply{}, mesh.Park(ctx, func(ctx context.Context) {
			parked.Add(1)
			<-ctx.Done()
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	var requesting sync.WaitGroup
	defer requesting.Wait()
	for range requests {
		requesting.Go(func() {
			if _, err := mesh.Request[testReply](meshtest.Context(t), nc, "wb.test.wait", nil); err != nil {
				t.Errorf("parked request: got %v, want a reply", err)
			}
		})
	}
	meshtest.Eventually(t, "all requests to be parked", func() bool { return parked.Load() == requests })
	if err := served.Drain(meshtest.Context(t)); err != nil {
		t.Error(err)
	}
}

func TestQuery_RepeatsRequestThatStoppingInstanceWasForwarding(t *testing.T) {
	nc := meshtest.Connect(t, meshtest.Server(t))
	parked := make(chan struct{})
	stopping, err := mesh.Serve(mustService(t, nc, "router"), "forward", "wb.test.forward", func(ctx context.Context, q testRequest) (string, error) {
		return mesh.ParkDuring(ctx, func(ctx context.Context) (string, error) {
			close(parked)
			return mesh.RequestOwner[string](ctx, nc, "router-00", "unowned", q)
		}, nil)
	})
	if err != nil {
		t.Fatal(err)
	}
	var requesting sync.WaitGroup
	defer requesting.Wait()
	requesting.Go(func() {
		if got, err := mesh.Query[string](meshtest.Context(t), nc, "wb.test.forward", nil); got != "successor" {
			t.Errorf("got %q and error %v, want the successor's reply", got, err)
		}
	})
	<-parked
	meshtest.Reply(t, nc, "wb.test.forward", "successor")
	if err := stopping.Drain(meshtest.Context(t)); err != nil {
		t.Error(err)
	}
}

func TestParkDuring_ReadsLargeReplyOnlyAfterItWakes(t *testing.T) {
	nc, ctx := meshtest.Connect(t, meshtest.Server(t)), meshtest.Context(t)
	s := mustService(t, nc, "router")
	var reads atomic.Int64
	forward := func(to string) func(context.Context, int) (string, error) {
		return func(ctx context.Context, size int) (string, error) {
			send := func(ctx context.Context) (string, error) { return mesh.Request[string](ctx, nc, to, size) }
			return mesh.ParkDuring(ctx, send, func(ctx context.Context) (string, error) {
				reads.Add(1)
				return send(ctx)
			})
		}
	}
	err := errors.Join(
		mesh.Endpoint(s, "first", "wb.test.first", forward("wb.test.second")),
		mesh.Endpoint(s, "second", "wb.test.second", forward("wb.test.owner")),
		mesh.Endpoint(s, "owner", "wb.test.owner", func(_ context.Context, size int) (string, error) { return strings.Repeat("x", size), nil }),
	)
	if err != nil {
		t.Fatal(err)
	}
	for size, want := range map[int]int64{100: 0, mesh.MaxParkedReply: 2} {
		reads.Store(0)
		if got, err := mesh.Request[string](ctx, nc, "wb.test.first", size); len(got) != size || reads.Load() != want {
			t.Errorf("got %d bytes after %d reads and the error %v, want %d after %d", len(got), reads.Load(), err, size, want)
		}
	}
}
