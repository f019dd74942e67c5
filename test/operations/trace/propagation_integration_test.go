//go:build integration

package trace_test

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestSpanLinks_SurviveMeshKill(t *testing.T) {
	c := harness.StartCollector(t)
	t.Setenv("OTEL_BSP_SCHEDULE_DELAY", "100")
	m := harness.Start(t)
	f := &tracedRawClient{rawClient: startRawClient(t, m, "run"), c: c}
	const trace = "cccccccc16cd43dd8448eb211c80319c"
	f.backoff = time.Hour
	f.register(t)
	f.publish(t, nats.Header{protocol.HeaderTraceparent: {parent(trace, appSpan)}})
	f.settle(t, f.delivery(t), protocol.Failed)
	first := f.c.Await(t, 1, trace, "deliver ")[0]
	harness.Await(t, "the message to be delayed", func() bool { return m.Queue(f.execution, "step").Delayed == 1 })
	m.Kill()
	m.Restart()
	f.register(t)
	if released := m.Run("message", "delayed", "release", f.execution+"/step"); released.Code != 0 {
		t.Fatalf("releasing the message: %+v", released)
	}
	f.settle(t, f.delivery(t), protocol.Acknowledged)
	second := f.c.Await(t, 2, trace, "deliver ")[1]
	if want := []string{appSpan, first.ID}; !slices.Equal(second.Linked, want) {
		t.Errorf("the second attempt links to %v, want %v", second.Linked, want)
	}
	if wait := f.c.Await(t, 1, trace, "delay ")[0]; wait.Parent != first.ID {
		t.Errorf("delay span has parent %s, want %s", wait.Parent, first.ID)
	}
}
