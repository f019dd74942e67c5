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
