package secured_test

import (
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

func TestMesh_DisconnectsRemovedUser(t *testing.T) {
	m := secured.Start(t)
	alice := m.AddUser(t, "alice", wire.RoleWorker, wire.Restrictions{})
	nc := m.Connect(t, alice, nats.NoReconnect())
	m.AsAdmin(t, wire.OpUserRemove.Subject, wire.UserRemoveRequest{Name: alice.Name})
	meshtest.Eventually(t, "the connection of the removed user is closed", nc.IsClosed)
}
