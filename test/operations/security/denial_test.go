package security_test

import (
	"bytes"
	"context"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

// A proxy holds back the denial until the client has repeated its publish. The server has no TLS, so that the proxy can
// recognize the publishes.
func TestDenial_IsForbiddenAfterPublishWasRepeated(t *testing.T) {
	t.Parallel()
	permissions := &server.Permissions{Publish: &server.SubjectPermission{Deny: []string{clientwire.SubjectShard + ">"}}}
	s, err := server.NewServer(&server.Options{
		Host: "127.0.0.1", Port: -1, NoSigs: true, NoLog: true, Users: []*server.User{{Username: "u", Password: "p", Permissions: permissions}},
	})
	check(t, err)
	s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	if !s.ReadyForConnections(meshtest.Timeout) {
		t.Fatal("the NATS server did not start")
	}
	router, err := nats.Connect(s.ClientURL(), nats.UserInfo("u", "p"), nats.Timeout(meshtest.Timeout))
	check(t, err)
	t.Cleanup(router.Close)
	check(t, errorOf(router.Subscribe(clientwire.SubjectShardInfo, func(m *nats.Msg) { m.Respond([]byte(`{"shards": 1}`)) })))
	check(t, router.FlushTimeout(meshtest.Timeout))

	started := make(chan *harness.Proxy, 1)
	proxy := harness.NewTap(t, s.ClientURL(), func() func(harness.Direction, []byte) {
		var held *harness.Proxy
		return func(direction harness.Direction, data []byte) {
			switch {
			case direction != harness.ToMesh || !bytes.Contains(data, []byte("PUB "+clientwire.SubjectShard)):
			case held == nil:
				held = <-started
				held.Stall(harness.FromMesh)
			default:
				held.Heal()
			}
		}
	})
	started <- proxy
	c, err := client.Connect(meshtest.Context(t), "nats://u:p@"+proxy.Address())
	check(t, err)
	t.Cleanup(func() { check(t, c.Close(context.Background())) })
	if _, err := c.Enqueue(meshtest.Context(t), "billing.refund", "f", nil); protocol.CodeOf(err) != protocol.CodeForbidden {
		t.Errorf("got %v, want FORBIDDEN", err)
	}
}
