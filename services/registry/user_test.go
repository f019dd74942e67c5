package registry_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/users"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func TestUsers_RemovalDeregistersWorkersAndKeepsLastAdmin(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc, ctx := meshtest.Connect(t, server), meshtest.Context(t)
	for _, name := range []string{"ann", "bob"} {
		u, err := mesh.Call(ctx, nc, protocol.OpUserAdd, protocol.UserAddRequest{Name: name, Role: protocol.RoleAdmin, Credential: protocol.Credential{TokenHash: users.HashToken(name)}})
		registrytest.NoError(t, err)
		registrytest.Equal(t, "credentials in the reply", u.Credentials, []protocol.Credential{{}})
	}
	_, err := mesh.Request[protocol.RegisterReply](mesh.WithUser(ctx, "ann"), nc, protocol.SubjectRegister, routeRequest("w", "a", "r"))
	registrytest.NoError(t, err)
	next := watchWorkers(t, nc)
	_, err = mesh.Call(ctx, nc, protocol.OpUserRemove, protocol.UserRemoveRequest{Name: "ann"})
	registrytest.NoError(t, err)
	for w := next(); !w.Removed; w = next() {
		t.Logf("skipped the registration of %s", w.ID)
	}
	registrytest.Equal(t, "workers", len(workers(t, nc)), 0)
	_, err = mesh.Call(ctx, nc, protocol.OpUserRemove, protocol.UserRemoveRequest{Name: "bob"})
	registrytest.WantError(t, err, protocol.CodeConflict, "last admin")
}

func TestDefine_ChecksRestrictionsAndRecordsUser(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	startFakeRouter(t, server)
	request[protocol.User](t, nc, protocol.OpUserAdd.Subject, protocol.UserAddRequest{
		Name: "ann", Role: protocol.RoleWorker, Restrictions: protocol.Restrictions{Queues: []string{"mails"}, Namespaces: []string{"a"}},
	})
	ctx := mesh.WithUser(meshtest.Context(t), "ann")
	for _, subject := range []string{protocol.SubjectDefine, protocol.FunctionSubject("a", protocol.FunctionDefine)} {
		_, err := mesh.Request[protocol.DefineReply](ctx, nc, subject, protocol.DefineRequest{Queue: "bills"})
		registrytest.WantError(t, err, protocol.CodeForbidden, `named queue "bills"`)
	}
	_, err := mesh.Request[protocol.DefineReply](ctx, nc, protocol.SubjectDefine, protocol.DefineRequest{Queue: "mails"})
	registrytest.NoError(t, err)
	registrytest.Equal(t, "author", request[protocol.StoredConfig](t, nc, protocol.OpConfig.Subject, protocol.ConfigRequest{}).Actor, "ann")
}
