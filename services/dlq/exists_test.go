package dlq

import (
	"slices"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// After a partition heals, the previous owner of a shard still receives requests. If it reported a dead
// letter as missing, the router would unblock the dead letter's FIFO group.
func TestExists_PreviousOwnerReportsNoMessageAsMissing(t *testing.T) {
	ctx, conn := meshtest.Context(t), meshtest.Connect(t, meshtest.Server(t))
	js, err := jetstream.New(conn)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "DLQ", Subjects: []string{"wb.log.dlq.*"}, AllowDirect: true}); err != nil {
		t.Fatal(err)
	}
	open := func(owner string) *shardhost.Shard[*dlqShard] {
		options := ledger.Options{Conn: conn, Stream: "DLQ", Name: "dlq-00", Owner: owner}
		shard, err := new(shardhost.Set[*dlqShard]).Open(ctx, options, newDLQShard(shardhost.NewRouterShards(1), nil, nil))
		if err != nil {
			t.Fatal(err)
		}
		return shard
	}
	previous, current := open("previous"), open("current")
	q := wire.DLQExistsRequest{DeadLetters: []wire.DeadLetterRef{{Queue: "/queue/e/r", MessageID: protocol.MessageID{1}.String()}}}

	if reply, err := handleExists(ctx, previous, q); err == nil {
		t.Errorf("previous owner replied %v, want an error", reply.Exists)
	}
	if reply, err := handleExists(ctx, current, q); err != nil || !slices.Equal(reply.Exists, []bool{false}) {
		t.Errorf("current owner replied %v, %v; want [false]", reply.Exists, err)
	}
	_ = previous.Stop(ctx) // fails because it was fenced
	if err := current.Stop(ctx); err != nil {
		t.Error(err)
	}
}
