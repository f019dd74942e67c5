package shardhost_test

import (
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestQueryRouterShards_RepeatsOnlyReadsOfMovingShard(t *testing.T) {
	nc := meshtest.Connect(t, meshtest.Server(t))
	for verb, want := range map[string]protocol.Code{wire.VerbDelayedCount: "", wire.VerbDelayedPurge: protocol.CodeUnavailable} {
		next := mesh.ErrorReply(shardhost.ErrShardMoving)
		_, err := nc.Subscribe(wire.OwnerSubject("router-00", verb), func(m *nats.Msg) {
			m.RespondMsg(next)
			next = &nats.Msg{Data: []byte("{}")}
		})
		if err != nil {
			t.Fatal(err)
		}
		_, _, err = shardhost.QueryRouterShards[protocol.Empty](meshtest.Context(t), nc, shardhost.NewRouterShards(1), "", verb, protocol.Empty{})
		if protocol.CodeOf(err) != want {
			t.Errorf("%s: got %v, want the code %q", verb, err, want)
		}
	}
}
