package mesh_test

import (
	"context"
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
		waiting, done := mesh.Park(ctx)
		defer done()
		parked.Add(1)
		<-waiting.Done()
		return testReply{}, ctx.Err()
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
		ctx, done := mesh.Park(ctx)
		defer done()
		close(parked)
		return mesh.RequestOwner[string](ctx, nc, "router-00", "unowned", q)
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
