// Package migrate moves a shard's queues between brokers without reordering the messages of a FIFO
// queue.
package migrate

import (
	"iter"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
	"github.com/waybill-mq/waybill/services/router/internal/topic"
)

// A queue can migrate to another broker at any time, and more than once. New publishes then go to
// the new broker, while existing messages are delivered from the broker that stores them. A FIFO
// queue drains its brokers in the order in which it used them; the type segments records that
// order.

const (
	// unbindDelay is how long a migrated queue stays bound on its previous broker, so that
	// publishes in transit are still routed.
	unbindDelay = int64(10 * time.Second)
	// maxDetachWait is how long a shard waits for the unsettled messages of a broker that it is
	// detaching.
	maxDetachWait = int64(time.Minute)
)

// Ledger is the part of ledger.Ledger that this package uses.
type Ledger interface {
	stores.Metadata
	EntriesOf(queue string, after ledger.Key) iter.Seq[*ledger.Entry]
	Metadata(key string) []byte
}

// Migrator moves a shard's queues to the brokers that the placement (the configured mapping of
// queues to brokers) assigns, and detaches unused brokers.
type Migrator struct {
	Clock    *clock.Tick
	Log      *slog.Logger
	Ledger   Ledger
	Stores   *brokerpool.Stores
	Queues   *queue.Table
	Bindings *topic.Bindings
	Segments *Segments
	Demand   *Demand
	Drains   *DrainChecker
	// OnLost drops an entry that can no longer be settled on its broker.
	OnLost func(e *broker.Entry)
	// OnBrokerRetired corrects the message counters of a queue that was on the retired broker.
	OnBrokerRetired func(queueName, id string)

	pendingUnbinds map[pendingUnbind]int64 // due time
	detaching      bool                    // at least one broker is being detached
	retired        []string                // ids of retired brokers whose metadata must be deleted
	nextCheck      int64
}

// pendingUnbind is a queue that must be unbound from its topic on a previous broker.
type pendingUnbind struct {
	queue  *queue.Queue
	remote *stores.Remote
}

// AttachBrokers opens a store on each new broker of the placement and creates the queues that they
// hold.
func (mg *Migrator) AttachBrokers() {
	mg.Stores.Attach()
	for _, r := range mg.Stores.Remotes {
		for name := range r.Store.Queues() {
			mg.Queues.GetOrCreate(name)
		}
	}
}

// ApplyPlacement moves the shard's queues to the brokers that p specifies. It ignores p unless it
// is newer than the current placement.
func (mg *Migrator) ApplyPlacement(p *brokerpool.Placement) {
	if p.Sequence <= mg.Stores.Placement.Sequence {
		return
	}
	mg.recordRetired(mg.Stores.Placement, p)
	mg.Stores.SetPlacement(p)
	for _, r := range mg.Stores.Remotes {
		r.Detaching = !slices.Contains(p.Connected, brokerpool.Of(r))
		switch {
		case !r.Detaching:
			r.DetachDeadline = 0
		case r.DetachDeadline == 0:
			r.DetachDeadline = mg.Clock.Now + maxDetachWait
		}
		mg.detaching = mg.detaching || r.Detaching
	}
	mg.AttachBrokers()
	mg.PlaceAll()
	mg.cleanUpRetiredBrokers()
}

// PlaceAll directs the publishes of all queues to the brokers that the current placement specifies.
func (mg *Migrator) PlaceAll() {
	for _, q := range mg.Queues.All() {
		mg.PlaceQueue(q)
	}
	mg.Segments.opening = false
}

// PlaceQueue directs q's publishes to the broker that the current placement specifies.
func (mg *Migrator) PlaceQueue(q *queue.Queue) {
	if to := mg.Stores.ForQueue(q.Name, q.Kind()); to != q.Store() {
		if q.Hold() == queue.HoldTransfer { // the messages in transfer would become part of the new segment
			mg.Queues.AfterTransfer(q, func() { mg.PlaceQueue(q) })
			return
		}
		mg.migrateQueue(q, to)
	}
	mg.Segments.Refresh(q)
	q.DropInheritedFIFO()
	mg.ScheduleUnbinds(q)
	if len(q.Consumers) > 0 || q.Jobs != nil {
		mg.Demand.Update(q)
	}
}

func (mg *Migrator) migrateQueue(q *queue.Queue, to broker.Store) {
	if q.MayBeFIFO() {
		mg.Segments.start(q, to)
	}
	q.SetStore(to)
	q.RefreshDefaults() // the new broker may have different defaults
	mg.Bindings.OnMigrated(q)
}

// ScheduleUnbinds schedules the removal of q's topic binding from its previous brokers.
func (mg *Migrator) ScheduleUnbinds(q *queue.Queue) {
	if !mg.Bindings.IsBound(q) || q.Topic() == "" {
		return
	}
	for _, r := range mg.Stores.Remotes {
		u := pendingUnbind{q, r}
		if _, known := mg.pendingUnbinds[u]; known || !q.IsPreviousBroker(r) {
			continue
		}
		if mg.pendingUnbinds == nil {
			mg.pendingUnbinds = make(map[pendingUnbind]int64)
		}
		mg.pendingUnbinds[u] = mg.Clock.Now + unbindDelay
	}
}

// Tick starts drain checks, performs due unbinds and detaches idle brokers.
func (mg *Migrator) Tick() {
	if mg.Clock.Now < mg.nextCheck || len(mg.Segments.draining)+len(mg.pendingUnbinds) == 0 && !mg.detaching {
		return
	}
	mg.nextCheck = mg.Clock.Now + drainCheckInterval
	mg.Drains.checkAll()
	maps.DeleteFunc(mg.pendingUnbinds, mg.tryUnbind)
	if mg.detaching {
		mg.detachIdleRemotes()
	}
}

// NextDeadline returns when Tick must run next.
func (mg *Migrator) NextDeadline() int64 {
	if len(mg.Segments.draining) > 0 || len(mg.pendingUnbinds) > 0 || mg.detaching {
		return max(mg.nextCheck, mg.Clock.Now)
	}
	return clock.Never
}

// tryUnbind performs u if it is due. It reports whether u is finished.
func (mg *Migrator) tryUnbind(u pendingUnbind, at int64) bool {
	switch {
	case !slices.Contains(mg.Stores.Remotes, u.remote) || !u.queue.IsPreviousBroker(u.remote):
		return true // the queue has migrated back, or the broker was detached
	case mg.Clock.Now < at || u.remote.PendingPublishes > 0 && mg.Clock.Now < at+maxDetachWait:
		return false
	}
	u.remote.Store.Unbind(u.queue.Name, u.queue.Topic())
	return true
}

// PendingOps returns the number of unconfirmed publishes and pending unbinds on a broker.
func (mg *Migrator) PendingOps(id string) (n int64) {
	for _, r := range mg.Stores.RemotesByID(id) {
		n += int64(r.PendingPublishes)
	}
	for u := range mg.pendingUnbinds {
		if u.remote.ID == id {
			n++
		}
	}
	return n
}

// detachIdleRemotes detaches the unused brokers that are idle or have reached their deadline.
func (mg *Migrator) detachIdleRemotes() {
	mg.detaching = false
	previous := len(mg.Stores.Remotes)
	mg.Stores.Remotes = slices.DeleteFunc(mg.Stores.Remotes, func(r *stores.Remote) bool {
		if !r.Detaching {
			return false
		}
		if mg.Clock.Now < r.DetachDeadline && (r.PendingPublishes > 0 || !r.Store.IsIdle()) {
			mg.detaching = true
			return false
		}
		for _, e := range slices.Collect(r.Store.Entries()) {
			mg.OnLost(e)
		}
		r.Store.Close()
		brokerpool.Of(r).AttachedShards.Add(-1)
		mg.Bindings.Waiters.OnDetached(r)
		return true
	})
	if len(mg.Stores.Remotes) < previous {
		mg.PlaceAll()
		mg.cleanUpRetiredBrokers()
	}
}
