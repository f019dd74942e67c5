package migrate

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func TestBypass_FailedSpillsShareOneSegment(t *testing.T) {
	from := shardtest.NewBroker("from")
	from.Held.Ready = 1
	f := newFixture(t, from)
	f.Subscribe("w", shardtest.FIFO("q", ""))
	f.migrator.ApplyPlacement(f.Placement(builtin.Name, from))
	q := f.Queues.Lookup("q")
	q.Block(1, protocol.MessageID{1})
	var tags [2]ledger.Key
	for i := range tags {
		tags[i] = f.segments.PrecedeBlocked(q)
		f.tick(time.Second)
	}
	shardtest.Equal(t, "tag of the second attempt", tags[1], tags[0])
	from.Held.Ready = 0
	f.tick(time.Second)
	shardtest.Equal(t, "pending after the broker has drained", f.segments.HasPending(q), false)
}
