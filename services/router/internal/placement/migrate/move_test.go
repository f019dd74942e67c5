package migrate

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func TestPrecede_InsertsSegmentBeforeSource(t *testing.T) {
	source, target := segment{BrokerID: "s"}, segment{BrokerID: "t", Since: 1}
	moved, unused := segment{BrokerID: "t", Since: 2, Moved: true}, segment{BrokerID: "t", Since: 3, Unused: true}
	for name, c := range map[string]struct {
		s       segments
		i       int
		to      string
		isEmpty bool
		want    string // the brokers and tags of the segments, and the returned tag
	}{
		"empty target":                {segments{source, target}, 0, "t", true, "t11 s0 t12 -> 11"},
		"target with newer messages":  {segments{source, target}, 0, "t", false, "refused"},
		"next batch":                  {segments{moved, source, unused}, 1, "t", false, "t2 s0 t3 -> 2"},
		"next batch after a publish":  {segments{moved, source, target}, 1, "t", false, "refused"},
		"second source":               {segments{moved, {BrokerID: "r"}, source, unused}, 2, "t", false, "t2 r0 t11 s0 t12 -> 11"},
		"ledger, delivered first":     {segments{source, target}, 0, builtin.Name, false, "s0 t1 -> 0"},
		"ledger after moved messages": {segments{moved, source, target}, 1, builtin.Name, false, "t2 builtin11 s0 t1 -> 11"},
		"ledger with newer messages":  {segments{source, {BrokerID: builtin.Name}}, 0, builtin.Name, false, "builtin11 s0 builtin0 -> 11"},
	} {
		key := ledger.Key(10)
		s, tag, ok := c.s.precede(c.i, c.to, c.isEmpty, func() ledger.Key { key++; return key })
		var got strings.Builder
		for _, seg := range s {
			fmt.Fprintf(&got, "%s%d ", seg.BrokerID, seg.Since)
		}
		fmt.Fprintf(&got, "-> %d", tag)
		if !ok {
			got.Reset()
			got.WriteString("refused")
		}
		shardtest.Equal(t, name, got.String(), c.want)
	}
}

// A message that is moved into the ledger gets a higher key than the newer messages that are already there.
func TestMove_LedgerDeliversMovedBeforeNewer(t *testing.T) {
	from := shardtest.NewBroker("from")
	f := newFixture(t, from)
	f.Subscribe("w", shardtest.FIFO("q", ""))
	f.migrator.ApplyPlacement(f.Placement(builtin.Name, from))
	q := f.Queues.Of(f.Enqueue("q", 1, "newer"))
	original := f.NewEntry(from.Store, "q", 1, "older")
	tag, _ := f.segments.Precede(q, original, builtin.Name, false)
	from.Store.Settle(original, ledger.Moved)
	older, meta := f.NewEntry(f.Builtin, "q", 1, "older"), broker.Meta{}
	meta.SetSegment(uint64(tag))
	f.Builtin.Metas[older] = meta
	q.Add(older)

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

// soleConsumer is a broker whose queues have no consumers outside the mesh.
type soleConsumer struct{ broker.Remote }

func (soleConsumer) OtherConsumers(context.Context, string) (int64, error) { return 0, nil }

// The queue has returned to a broker that has its oldest and its newest segment. A move holds it between the checks.
func TestMove_RestartsQuietPeriodOnlyIfItChangesActiveSegment(t *testing.T) {
	for _, source := range []string{"between", "first"} {
		first, between := shardtest.NewBroker("first"), shardtest.NewBroker("between")
		first.Remote, between.Held.Ready, between.Store.Declared["q"] = soleConsumer{}, 1, true
		f := newFixture(t, first)
		f.Subscribe("w", shardtest.FIFO("q", ""))
		f.migrator.ApplyPlacement(f.Placement("between", first, between))
		f.migrator.ApplyPlacement(f.Placement("first", first, between))
		q := f.Queues.Lookup("q")
		newest := f.NewEntry(first.Store, "q", 1, "newest")
		first.Store.Tags[newest] = f.segments.PublishTag(q)
		q.Add(newest)
		store := map[string]*shardtest.Store{"first": first.Store, "between": between.Store}[source]
		for range 10 {
			f.tick(time.Duration(drainCheckInterval))
			q.SetHeldForMove(true)
			e := f.NewEntry(store, "q", 1, "moved")
			f.segments.Precede(q, e, builtin.Name, false)
			store.Settle(e, ledger.Moved)
			f.tick(time.Duration(drainCheckInterval))
			q.SetHeldForMove(false)
		}
		shardtest.Equal(t, "awaited broker during a move from "+source, f.segments.AwaitedBroker(q), source)
	}
}
