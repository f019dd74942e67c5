//go:build integration

package console_test

import (
	"context"
	"errors"
	"testing"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

func TestConsistency_ActionsMatchTheirCountsAndPagesAgree(t *testing.T) {
	m := secured.Start(t, func(o *up.Options) { o.Shards = 2 })
	team := m.AddUser(t, "shop-ops", wire.RoleOperator, wire.Restrictions{Applications: []string{"shop"}})
	c := harness.Connect(t, m.NATS(), client.Auth(m.Admin.Auth))
	started := func(_ any, err error) { must(t, err) }
	reject := func(_ context.Context, d *client.Delivery) error {
		return client.Reject(errors.New("refused: " + d.Header("x-fault")))
	}
	for _, run := range []string{"incident", "partial"} {
		started(c.Work(t.Context(), run, "charge", reject))
	}
	for _, subscriber := range []string{"billing", "search"} {
		started(c.Observe(t.Context(), "orders", reject, client.ObserverID(subscriber)))
	}
	for range 2 {
		started(c.Publish(t.Context(), client.Topic("orders"), []byte("{}")))
	}
	browse(t, "consistency.mjs", m.HTTP(), "ADMIN_TOKEN="+m.Admin.Token, "TEAM_TOKEN="+team.Token)
}
