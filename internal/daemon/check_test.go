package daemon

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
)

func TestCheckReady_WaitsForBusyInstance(t *testing.T) {
	server := meshtest.Server(t)
	nc := meshtest.Connect(t, server)
	_, err := nc.Subscribe(wire.OpReady.Subject, func(m *nats.Msg) {
		_ = m.Respond([]byte(`{"service":"dlq","instance":"idle","ready":true}`))
		mesh.Sleep(t.Context(), 300*time.Millisecond) // longer than the default idle timeout of mesh.Gather
		_ = m.Respond([]byte(`{"service":"dlq","instance":"busy","ready":true}`))
	})
	if err == nil {
		err = nc.Flush()
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := checkReady(t.Context(), "dlq", &Flags{NATS: server.URL(), Name: "busy", Wait: meshtest.Timeout, Drain: time.Second}); err != nil {
		t.Errorf("got %v, want no error", err)
	}
}
