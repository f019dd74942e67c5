package brokerpool_test

import (
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
)

// The registry masks the passwords in its reply to a request that names a user.
func TestSync_RequestsConfigurationWithoutUser(t *testing.T) {
	t.Parallel()
	nc := meshtest.Connect(t, meshtest.Server(t))
	users := make(chan string, 1)
	if _, err := nc.Subscribe(wire.OpConfig.Subject, func(m *nats.Msg) {
		users <- m.Header.Get(wire.HeaderUser)
		_ = m.Respond([]byte(`{"placement": {"revision": 1}}`)) // a failure makes Sync fail
	}); err != nil {
		t.Fatal(err)
	}
	pool := brokerpool.New(brokerpool.Options{Conn: nc, OnChange: func(*brokerpool.Placement) {}})
	if err := pool.Sync(mesh.WithUser(meshtest.Context(t), "alice"), 1); err != nil {
		t.Fatal(err)
	}
	if got := <-users; got != "" {
		t.Errorf("got a request on behalf of %q, want no user", got)
	}
}
