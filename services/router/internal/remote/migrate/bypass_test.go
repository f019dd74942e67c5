package migrate

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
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

func TestPrecede_InsertsLedgerSegmentBeforeSource(t *testing.T) {
	source, target := segment{BrokerID: "s"}, segment{BrokerID: "t", Since: 1}
	stored, spilled := segment{BrokerID: builtin.Name}, segment{BrokerID: builtin.Name, Since: 2, Spilled: true}
	for name, c := range map[string]struct {
		s    segments
		i    int
		want string // the brokers and tags of the segments, and the returned tag
	}{
		"ledger is delivered first":  {segments{source, target}, 0, "s0 t1 -> 0"},
		"ledger with older messages": {segments{stored, source, target}, 1, "builtin0 builtin11 s0 t1 -> 11"},
		"ledger with newer messages": {segments{source, stored}, 0, "builtin11 s0 builtin0 -> 11"},
		"next batch":                 {segments{spilled, source, stored}, 1, "builtin2 s0 builtin0 -> 2"},
	} {
		s, tag := c.s.precede(c.i, func() ledger.Key { return 11 })
		var got strings.Builder
		for _, seg := range s {
			fmt.Fprintf(&got, "%s%d ", seg.BrokerID, seg.Since)
		}
		fmt.Fprintf(&got, "-> %d", tag)
		shardtest.Equal(t, name, got.String(), c.want)
	}
}

// A message that is spilled into the ledger gets a higher key than the newer messages that are already there.
func TestPrecedeBlocked_LedgerDeliversSpilledBeforeNewer(t *testing.T) {
	from := shardtest.NewBroker("from")
	f := newFixture(t, from)
	f.Subscribe("w", shardtest.FIFO("q", ""))
	f.migrator.ApplyPlacement(f.Placement(builtin.Name, from))
	q := f.Queues.Of(f.Enqueue("q", 1, "newer"))
	original := f.NewEntry(from.Store, "q", 1, "older")
	tag := f.segments.PrecedeBlocked(q)
	from.Store.Settle(original, ledger.Moved)
	older, meta := f.NewEntry(f.Builtin, "q", 1, "older"), broker.Meta{}
	meta.SetSegment(uint64(tag))
	f.Builtin.Metas[older] = meta
	q.Add(older)
	f.segments.EndBypass(q)

	f.migrator.ApplyPlacement(f.Placement(builtin.Name)) // the source is retired
	for range 3 {
		f.tick(time.Second)
	}
	shardtest.Equal(t, "first delivery", f.Deliveries(), "older>w")
	shardtest.Equal(t, "parked entries", q.ParkedCount(), 1)
	f.Builtin.Settle(older, ledger.Acknowledged)
	q.MarkFinished(older)
	f.tick(time.Second)
	shardtest.Equal(t, "next delivery", f.Deliveries(), "newer>w")
	shardtest.Equal(t, "migrating", f.segments.IsMigrating(q), false)
}
