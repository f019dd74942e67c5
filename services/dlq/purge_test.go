package dlq_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
)

func TestHoldings_PurgeDropsDeadLettersAndNotifiesRouter(t *testing.T) {
	t.Parallel()
	m := startMesh(t)
	m.HandOver(newTestDeadLetters(30, 3)...)
	hints, err := m.Conn.SubscribeSync(wire.SubjectRouterShard + "*." + wire.VerbEmptied)
	if err != nil {
		t.Fatal(err)
	}
	purge := wire.HoldingsRequest{Execution: "e1", Purge: true, Expires: time.Now().Add(time.Hour)}
	var discarded int64
	for i := range 4 {
		for _, h := range request[wire.HoldingsReply](t, m, wire.OwnerSubject(shardmap.Name("dlq", i), wire.VerbHoldings), purge).Routes {
			discarded += h.Discarded
		}
	}
	if left := count(t, m); discarded != 10 || left != 20 {
		t.Errorf("got %d discarded and %d remaining dead letters, want 10 and 20", discarded, left)
	}
	if hint, err := hints.NextMsg(meshtest.Timeout); err != nil || string(hint.Data) != queueOf(1) {
		t.Errorf("got %+v and %v, want a hint for %s", hint, err, queueOf(1))
	}
}
