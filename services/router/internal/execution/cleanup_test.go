package execution

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func TestForgetHoldings_StillPurgesAfterLateCancellation(t *testing.T) {
	f, nc := shardtest.New(t), meshtest.Connect(t, meshtest.Server(t))
	for _, shard := range []string{"retry", "dlq"} {
		meshtest.Reply(t, nc, wire.OwnerSubject(shard, wire.VerbHoldings), wire.HoldingsReply{})
	}
	table := &Table{Clock: &f.Clock, Stores: &f.Stores, Services: Services{Conn: nc, Targets: &f.Fake.Targets}}
	table.Connect()
	defer table.Close()
	r := &run{id: "expired"}
	r.State, r.Elsewhere = protocol.ExecutionFailed, true

	table.cleaner.forgetHoldings(r) // the services reply, but the shard has not seen the replies yet
	r.State, r.purging = protocol.ExecutionCancelled, true
	f.RunPosted()

	shardtest.Equal(t, "needs another request", table.remains.hasHoldings(r), true)
	shardtest.Equal(t, "a check is scheduled", r.checkAt != 0, true)
}
