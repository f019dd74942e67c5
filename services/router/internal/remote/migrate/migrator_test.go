package migrate

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/topic"
)

type fixture struct {
	*shardtest.Fixture
	segments Segments
	migrator Migrator

	commits int
	retired []string
}

// newFixture returns a shard whose queues are on from.
func newFixture(t *testing.T, from *shardtest.Broker) *fixture {
	t.Helper()
	f := &fixture{Fixture: shardtest.New(t)}
	f.UseBroker(from)
	f.segments = Segments{Log: f.Log, Ledger: f.Ledger, Stores: &f.Brokers, Queues: &f.Queues, OnCommitted: func() { f.commits++ }}
	demand := &Demand{Stores: &f.Stores, Segments: &f.segments, Tracker: &f.Fake.Tracker}
	f.migrator = Migrator{
		Clock: &f.Clock, Log: f.Log, Ledger: f.Ledger, Stores: &f.Brokers, Queues: &f.Queues, Bindings: new(topic.Bindings),
		Segments: &f.segments, Demand: demand, OnLost: f.Backlog.Unlink,
		OnBrokerRetired: func(name, _ string) { f.retired = append(f.retired, name) },
		Drains: &DrainChecker{
			Clock: &f.Clock, Stores: &f.Brokers, Queues: &f.Queues, Segments: &f.segments, Demand: demand, Accounts: &f.Fake.Accounts,
		},
	}
	f.Queues.Remote = migratingRemote{f.Queues.Remote, &f.segments, demand}
	f.segments.Restore()
	from.Store.Declared["q"] = true
	return f
}

// migratingRemote connects the queues to the components of this package.
type migratingRemote struct {
	queue.Remote
	segments *Segments
	demand   *Demand
}

func (r migratingRemote) UpdateDemand(q *queue.Queue)    { r.demand.Update(q) }
func (r migratingRemote) RefreshSegments(q *queue.Queue) { r.segments.Refresh(q) }
func (r migratingRemote) EndBypass(q *queue.Queue)       { r.segments.EndBypass(q) }
func (r migratingRemote) MustPark(q *queue.Queue, e *broker.Entry) bool {
	return r.segments.MustPark(q, e)
}

func (f *fixture) tick(after time.Duration) {
	f.Advance(after)
	f.migrator.Tick()
	f.RunPosted()
}

// During a migration, messages on the new broker are parked (held back) until the previous broker
// has drained. A message that arrives after that must not overtake them.
func TestMigration_NewEntriesDoNotOvertakeParked(t *testing.T) {
	from := shardtest.NewBroker("from")
	f := newFixture(t, from)
	f.Subscribe("w", shardtest.FIFO("q", ""))
	f.migrator.ApplyPlacement(f.Placement(builtin.Name, from))
	first, second := f.Enqueue("q", 1, "first"), f.Enqueue("q", 1, "second")
	q := f.Queues.Of(first)
	from.Held.Ready = 1
	f.tick(time.Second)
	shardtest.Equal(t, "deliveries before the previous segment has drained", f.Deliveries(), "")
	shardtest.Equal(t, "parked entries", q.ParkedCount(), 2)
	from.Held.Ready = 0
	f.tick(time.Second)
	shardtest.Equal(t, "previous broker", from.Store.Ops(), "pause")
	f.Enqueue("q", 1, "third")
	shardtest.Equal(t, "deliveries after draining", f.Deliveries(), "first>w")
	q.MarkFinished(first)
	shardtest.Equal(t, "next delivery", f.Deliveries(), "second>w")
	q.MarkFinished(second)
	shardtest.Equal(t, "last delivery", f.Deliveries(), "third>w")
}

func TestMigration_KeepsDefaultFIFOUntilBacklogDrains(t *testing.T) {
	from := shardtest.NewBroker("from")
	from.Config.Defaults.FIFO, from.Held.Ready = true, 1
	f := newFixture(t, from)
	var log strings.Builder
	f.Queues.Log = slog.New(slog.NewTextHandler(&log, nil))
	f.Subscribe("w", wire.Subscription{Queue: "q"})
	f.migrator.ApplyPlacement(f.Placement(builtin.Name, from))
	f.tick(time.Second)
	q := f.Queues.Lookup("q")
	shardtest.Equal(t, "serial FIFO with a backlog", q.Policy.FIFO && q.Policy.Serial.Value, true)
	from.Held.Ready = 0
	f.tick(time.Second)
	shardtest.Equal(t, "FIFO default after draining", q.Defaults().FIFO, false)
	shardtest.Equal(t, "FIFO after draining", q.Policy.FIFO, false)
	shardtest.Equal(t, "warnings", strings.Count(log.String(), "no longer FIFO"), 1)
}

func TestMigration_WaitsForPublishesToPreviousBroker(t *testing.T) {
	from, to := shardtest.NewBroker("from"), shardtest.NewBroker("to")
	f := newFixture(t, from)
	f.Subscribe("w", shardtest.FIFO("q", ""))
	q, stagedAt := f.Queues.Lookup("q"), f.Stores.LastKey()
	q.AddStaged(1, 0)
	f.migrator.ApplyPlacement(f.Placement("to", from, to))
	f.segments.OnPublishFinished(q, f.Stores.LastKey()) // a later publish, to the new broker
	f.tick(time.Second)
	shardtest.Equal(t, "new broker is consumed", to.Store.Windows["q"] > 0, false)
	f.segments.OnPublishFinished(q, stagedAt)
	f.tick(time.Second)
	shardtest.Equal(t, "new broker is consumed after the confirmation", to.Store.Windows["q"] > 0, true)
}

func TestMigration_ConcurrentQueueConsumesBothBrokers(t *testing.T) {
	from, to := shardtest.NewBroker("from"), shardtest.NewBroker("to")
	f := newFixture(t, from)
	f.Subscribe("w", wire.Subscription{Queue: "q", Concurrency: 3})
	f.migrator.ApplyPlacement(f.Placement("to", from, to))
	shardtest.Equal(t, "windows", [2]int{from.Store.Windows["q"], to.Store.Windows["q"]}, [2]int{3, 3})
	shardtest.Equal(t, "has segments", f.segments.IsMigrating(f.Queues.Lookup("q")), false)
}

func TestSegments_SurviveFailover(t *testing.T) {
	from := shardtest.NewBroker("from")
	old, f := newFixture(t, from), newFixture(t, from)
	old.Subscribe("w", shardtest.FIFO("q", ""))
	old.migrator.ApplyPlacement(old.Placement(builtin.Name, from))
	shardtest.Equal(t, "uncommitted", old.segments.HasUncommitted(), true)
	old.Ledger.Commit()
	shardtest.Equal(t, "commit notifications", old.commits, 1)
	f.Ledger.CopyMetadata(old.Ledger)
	f.segments.Restore()
	q := f.Queues.Lookup("q")
	shardtest.Equal(t, "segments", fmt.Sprint(f.segments.of(q)), fmt.Sprint(old.segments.of(old.Queues.Lookup("q"))))
	shardtest.Equal(t, "publishes go to a remote broker", q.IsRemote(), false)
}

func TestMigrator_DetachesRetiredBrokerOnceIdle(t *testing.T) {
	from := shardtest.NewBroker("from")
	f := newFixture(t, from)
	f.Subscribe("w", wire.Subscription{Queue: "q"})
	if err := f.Ledger.PutMetadata(broker.QueueMetadataKey("from", "q"), []byte("{}"), nil); err != nil {
		t.Fatal(err)
	}
	prefetched, settling := f.NewEntry(from.Store, "q", 0, "prefetched"), f.NewEntry(from.Store, "q", 0, "settling")
	f.Queues.Of(prefetched).Add(prefetched)
	queue.MarkSettled(settling)
	f.migrator.ApplyPlacement(f.Placement(builtin.Name))
	f.tick(time.Second)
	shardtest.Equal(t, "with an unsettled entry", from.Store.Ops(), "requeue prefetched")
	f.tick(time.Duration(maxDetachWait))
	shardtest.Equal(t, "at the deadline", from.Store.Ops(), "close")
	shardtest.Equal(t, "queues of the retired broker", fmt.Sprint(f.retired), "[q]")
}

// Messages that were transferred from a broker to the ledger precede the broker's remaining messages, even
// if the queue migrates to the builtin broker during the transfer or while the shard has no owner.
func TestMigration_TransferredEntriesAreNotParked(t *testing.T) {
	for _, duringTransfer := range []bool{true, false} {
		from := shardtest.NewBroker("from")
		f := newFixture(t, from)
		var e *broker.Entry
		if duringTransfer {
			f.Subscribe("w", shardtest.FIFO("q", ""))
			q := f.Queues.Lookup("q")
			f.Backlog.BeginTransfer(q, nil)
			f.migrator.ApplyPlacement(f.Placement(builtin.Name, from))
			e = f.NewEntry(f.Builtin, "q", 1, "transferred")
			f.Queues.EndTransfer(q)
		} else {
			e = f.NewEntry(f.Builtin, "q", 1, "transferred")
			f.migrator.ApplyPlacement(f.Placement(builtin.Name, from))
			f.Subscribe("w", shardtest.FIFO("q", ""))
		}
		f.Queues.Of(e).Add(e)
		f.Enqueue("q", 2, "published")
		shardtest.Equal(t, "deliveries", f.Deliveries(), "transferred>w")
	}
}
