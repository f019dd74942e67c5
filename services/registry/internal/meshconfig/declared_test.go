package meshconfig

import (
	"fmt"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func TestDeclare_KeepsHistoryAndExpectedRevision(t *testing.T) {
	m := newManager(t, registrytest.New(t), Options{})
	var revisions []uint64
	for i, deployments := range []int{0, 1, kv.MaxRevisions} {
		reply, err := edit(t, m, fmt.Sprintf(`{"subscriber_retention_ms":%d}`, i+1))
		registrytest.NoError(t, err)
		revisions = append(revisions, reply.Revision)
		for range deployments {
			registrytest.NoError(t, m.Declare(t.Context(), m.Current(), wire.Declarations{"*/a.s": {}}, nil))
		}
	}
	_, err := m.Edit(t.Context(), wire.ConfigEdit{Restore: revisions[0], IfRevision: &revisions[1]})
	registrytest.WantError(t, err, protocol.CodeConflict, "expects revision")
	restored, err := m.Edit(t.Context(), wire.ConfigEdit{Restore: revisions[0], IfRevision: &revisions[2]})
	registrytest.NoError(t, err)
	registrytest.Equal(t, "restored retention", m.Settings().SubscriberRetentionMs, 1)
	h, err := m.History(t.Context(), wire.ConfigHistoryRequest{})
	registrytest.NoError(t, err)
	var listed []uint64
	for _, r := range h.Revisions {
		listed = append(listed, r.Revision)
	}
	registrytest.Equal(t, "history", listed, []uint64{restored.Revision, revisions[2], revisions[1], revisions[0]})
}

func TestCheckRoom_LimitsEachUserAndTotal(t *testing.T) {
	m := newManager(t, registrytest.New(t), Options{})
	doc := &configDoc{Declarations: wire.Declarations{}, Creators: map[string]string{}}
	fill := func(user string, bytes int64) {
		for bytes > 0 {
			key := fmt.Sprint("*/a.", len(doc.Declarations))
			doc.Declarations[key], doc.Creators[key] = wire.Declaration{}, user
			bytes -= declaredSize(key, protocol.QueueOptions{})
		}
	}
	check := func(user, key string) error {
		return m.CheckRoom(&State{doc: doc}, &wire.Declarer{Queues: map[string]protocol.QueueOptions{key: {}}}, &wire.User{Name: user, Role: wire.RoleWorker})
	}
	fill("acme", m.nc.MaxPayload()/16)
	registrytest.WantError(t, check("acme", "*/a.new"), protocol.CodeLimitExceeded, "0 are left")
	registrytest.NoError(t, check("zeta", "*/a.new"))
	for _, user := range []string{"b", "c", "d"} {
		for check(user, "*/a.new") == nil {
			fill(user, 8<<10)
		}
	}
	fill("zeta", 10<<10)
	registrytest.NoError(t, check("zeta", "*/a.new"))
	fill("others", m.nc.MaxPayload()/4)
	registrytest.WantError(t, check("zeta", "*/a.new"), protocol.CodeLimitExceeded, "0 are left")
	registrytest.NoError(t, check("acme", "*/a.0"))
}

func TestDeclaredRoutes_UseMetricLabels(t *testing.T) {
	m := newManager(t, registrytest.New(t), Options{})
	registrytest.NoError(t, m.Declare(t.Context(), m.Current(), wire.Declarations{"*/a.s": {}, "a.q": {}}, nil))
	registrytest.Equal(t, "routes", m.Current().DeclaredRoutes(), map[string]wire.RouteDepth{"a.s": {}, "/jobs/a.q": {}})
}
