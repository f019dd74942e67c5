package meshconfig

import (
	"fmt"
	"testing"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func TestCheckShare_LeavesRoomForOtherUsers(t *testing.T) {
	now := newState(&configDoc{set: config.Document{}})
	fill := func(name string) int {
		user := &wire.User{Name: name, Role: wire.RoleWorker}
		for n := 0; ; n++ {
			set := withDefinition(now.doc.set, fmt.Sprintf("%s%036d", name, n), config.Document{"type": "standard"})
			e := editResult{before: now, after: newState(&configDoc{set: set})}
			registrytest.NoError(t, e.recordCreators(user))
			if e.checkShare(user, 4000) != nil {
				return n
			}
			now = e.after
		}
	}
	registrytest.Equal(t, "definitions of 104 bytes by two users", []int{fill("a"), fill("b")}, []int{33, 4})
}

func TestDefine_RepeatedDefinitionContactsOnlyItsShard(t *testing.T) {
	env := registrytest.New(t)
	m := newManager(t, env, Options{})
	serveShard(t, env, 0, 0)
	request := protocol.DefineRequest{Queue: "mail"}
	_, err := m.Define(t.Context(), request)
	registrytest.NoError(t, err)

	requests, err := env.Conn.SubscribeSync(wire.SubjectRouterShard + ">")
	registrytest.NoError(t, err)
	_, err = m.Define(t.Context(), request)
	registrytest.NoError(t, err)
	registrytest.NoError(t, env.Conn.Flush())
	n, _, err := requests.Pending()
	registrytest.NoError(t, err)
	registrytest.Equal(t, "requests to shards", n, 1)
}
