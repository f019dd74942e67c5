package secured_test

import (
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/mesh/meshtest"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

func TestMesh_DisconnectsRemovedUser(t *testing.T) {
	m := secured.Start(t)
	alice := m.AddUser(t, "alice", protocol.RoleWorker, protocol.Restrictions{})
	nc := m.Connect(t, alice, nats.NoReconnect())
	m.AsAdmin(t, protocol.OpUserRemove.Subject, protocol.UserRemoveRequest{Name: alice.Name})
	meshtest.Eventually(t, "the connection of the removed user is closed", nc.IsClosed)
}
