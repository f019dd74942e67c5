package registry_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func TestUsers_RemovalDeregistersWorkersAndKeepsLastAdmin(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc, ctx := meshtest.Connect(t, server), meshtest.Context(t)
	for _, name := range []string{"ann", "bob"} {
		u, err := mesh.Call(ctx, nc, wire.OpUserAdd, wire.UserAddRequest{Name: name, Role: wire.RoleAdmin, Credential: wire.Credential{TokenHash: users.HashToken(name)}})
		registrytest.NoError(t, err)
		registrytest.Equal(t, "credentials in the reply", u.Credentials, []wire.Credential{{}})
	}
	_, err := mesh.Request[clientwire.RegisterReply](mesh.WithUser(ctx, "ann"), nc, clientwire.SubjectRegister, routeRequest("w", "a", "r"))
	registrytest.NoError(t, err)
	next := watchWorkers(t, nc)
	_, err = mesh.Call(ctx, nc, wire.OpUserRemove, wire.UserRemoveRequest{Name: "ann"})
	registrytest.NoError(t, err)
	for w := next(); !w.Removed; w = next() {
		t.Logf("skipped the registration of %s", w.ID)
	}
	registrytest.Equal(t, "workers", len(workers(t, nc)), 0)
	_, err = mesh.Call(ctx, nc, wire.OpUserRemove, wire.UserRemoveRequest{Name: "bob"})
	registrytest.WantError(t, err, protocol.CodeConflict, "last admin")
}

func TestDefine_ChecksRestrictionsAndRecordsUser(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	startFakeRouter(t, server)
	request[wire.User](t, nc, wire.OpUserAdd.Subject, wire.UserAddRequest{
		Name: "ann", Role: wire.RoleWorker, Restrictions: wire.Restrictions{Queues: []string{"mails"}, Namespaces: []string{"a"}},
	})
	ctx := mesh.WithUser(meshtest.Context(t), "ann")
	for _, subject := range []string{clientwire.SubjectDefine, clientwire.FunctionSubject("a", clientwire.FunctionDefine)} {
		_, err := mesh.Request[protocol.DefineReply](ctx, nc, subject, protocol.DefineRequest{Queue: "bills"})
		registrytest.WantError(t, err, protocol.CodeForbidden, `named queue "bills"`)
	}
	_, err := mesh.Request[protocol.DefineReply](ctx, nc, clientwire.SubjectDefine, protocol.DefineRequest{Queue: "mails"})
	registrytest.NoError(t, err)
	registrytest.Equal(t, "author", request[wire.StoredConfig](t, nc, wire.OpConfig.Subject, wire.ConfigRequest{}).Actor, "ann")
}
