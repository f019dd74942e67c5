// Package remote is the component of a shard that only remote brokers, such as RabbitMQ, need. The packages for queues,
// staging, delivery, failures and executions do not import it. They call it through queue.Remote.
//
// Its parts are in the subdirectories:
//
//   - brokerpool connects to the brokers and attaches a shard to them.
//   - outbox writes the committed messages of executions to their brokers, and again if a broker loses them.
//   - idle deletes the queues of executions that hold nothing.
//   - migrate moves queues between brokers without reordering them.
//   - spill moves messages from a broker to the ledger, and tail from the ledger to the end of a FIFO queue.
//   - reconcile, balance and loss detect the messages that a broker has lost.
//   - brokeradmin serves the operators' requests for messages inside a broker.
package remote

import (
	"log/slog"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/delivery/result"
	"github.com/waybill-mq/waybill/services/router/internal/execution"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
	"github.com/waybill-mq/waybill/services/router/internal/failure"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/remote/idle"
	"github.com/waybill-mq/waybill/services/router/internal/remote/loss"
	"github.com/waybill-mq/waybill/services/router/internal/remote/migrate"
	"github.com/waybill-mq/waybill/services/router/internal/remote/outbox"
	"github.com/waybill-mq/waybill/services/router/internal/remote/reconcile"
	"github.com/waybill-mq/waybill/services/router/internal/remote/spill"
	"github.com/waybill-mq/waybill/services/router/internal/remote/tail"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/staging"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
	"github.com/waybill-mq/waybill/services/router/internal/topic"
)

// Shard receives the entries of the remote stores, and those that the component moves.
type Shard interface {
	broker.Shard
	tail.Shard
	// OnSpilled is called when e, the ledger's copy of a remote entry, has taken that entry's place in its queue.
	OnSpilled(e *broker.Entry)
}

// Dependencies holds the parts of a shard that the component uses. All fields are required.
type Dependencies struct {
	Shard   Shard
	Caller  shardenv.Caller
	Lease   shardenv.Lease
	Builtin shardenv.Builtin
	Pool    *brokerpool.Pool
	Clock   *clock.Tick
	Log     *slog.Logger
	Ledger  *ledger.Ledger
	Reader  *shardhost.Reader
	Spare   func() wire.Usage // see outbox.KeptSet

	Stores     *stores.Set
	Queues     *queue.Table
	Backlog    *queue.Backlog
	Jobs       *queue.JobRouter
	Bindings   *topic.Bindings
	Stager     *staging.Stager
	Admission  *staging.Admission
	Tracker    *delivery.Tracker
	Results    *result.Table
	Blocks     *failure.Blocks
	Mover      *failure.Mover
	Executions *execution.Table
	Items      *item.Table
}

// Component holds one shard's state for its remote brokers. It must be used on the shard's goroutine.
type Component struct {
	Stores      brokerpool.Stores
	Outbox      outbox.Outbox
	Kept        outbox.KeptSet
	Trimmer     idle.Trimmer
	Migrator    migrate.Migrator
	Handovers   spill.Handovers
	Transferrer spill.Transferrer
	Spiller     spill.Spiller
	Appender    tail.Appender
	Accounts    reconcile.Accounts
	Losses      loss.Detector

	deps     Dependencies
	segments migrate.Segments
	demand   migrate.Demand
	drains   migrate.DrainChecker
}

// Wire connects the parts of c to each other and to the shard. The component is active until DeactivateIfUnused.
func (c *Component) Wire(d Dependencies) {
	c.deps, d.Queues.Remote = d, adapter{c}
	c.Stores = brokerpool.Stores{
		Set: d.Stores, OpenStore: func(b *brokerpool.Broker) broker.RemoteStore { return b.Attach(d.Ledger, d.Shard) },
	}
	c.Stores.SetPlacement(d.Pool.Current())
	c.Outbox = outbox.Outbox{
		Clock: d.Clock, Ledger: d.Ledger, Reader: d.Reader, Stores: d.Stores, Queues: d.Queues, Segments: &c.segments,
		Items: &d.Items.Remote, Lease: d.Lease, Results: d.Results, Kept: &c.Kept,
	}
	c.Kept = outbox.KeptSet{Clock: d.Clock, Ledger: d.Ledger, Spare: d.Spare}
	c.Trimmer = idle.Trimmer{
		Clock: d.Clock, Ledger: d.Ledger, Stores: &c.Stores, Queues: d.Queues, Items: d.Items, Executions: d.Executions, Lease: d.Lease,
	}
	c.Accounts = reconcile.Accounts{
		ShardName: d.Stores.ShardName, Log: d.Log, Ledger: d.Ledger, Stores: &c.Stores, Queues: d.Queues, Caller: d.Caller,
		Kept: c.Kept.Confirmed,
	}
	c.Losses = loss.Detector{
		Clock: d.Clock, Stores: &c.Stores, Queues: d.Queues, Items: d.Items, Accounts: &c.Accounts, Executions: d.Executions,
		Outbox: &c.Outbox, Trimmer: &c.Trimmer,
	}
	c.wireMigration(&c.deps)
	c.wireTransfers(&c.deps)
}

func (c *Component) wireMigration(d *Dependencies) {
	c.segments = migrate.Segments{
		Log: d.Log, Ledger: d.Ledger, Stores: &c.Stores, Queues: d.Queues, OnCommitted: func() { d.Stager.ReleaseHeld() },
	}
	c.demand = migrate.Demand{Stores: d.Stores, Segments: &c.segments, Tracker: d.Tracker}
	c.drains = migrate.DrainChecker{
		Clock: d.Clock, OpenedAt: d.Clock.Now, Stores: &c.Stores, Queues: d.Queues, Segments: &c.segments,
		Demand: &c.demand, Accounts: &c.Accounts,
	}
	c.Migrator = migrate.Migrator{
		Clock: d.Clock, Log: d.Log, Ledger: d.Ledger, Stores: &c.Stores, Queues: d.Queues, Bindings: d.Bindings,
		Segments: &c.segments, Demand: &c.demand, Drains: &c.drains, OnLost: d.Shard.Lost, OnBrokerRetired: c.onBrokerRetired,
	}
}

func (c *Component) wireTransfers(d *Dependencies) {
	c.Handovers = spill.Handovers{Ledger: d.Ledger, Stores: d.Stores, Queues: d.Queues, Backlog: d.Backlog}
	c.Transferrer = spill.Transferrer{
		Ledger: d.Ledger, Stores: d.Stores, Queues: d.Queues, Backlog: d.Backlog, Tracker: d.Tracker, OnAdopted: d.Shard.OnSpilled,
	}
	c.Spiller = spill.Spiller{
		Clock: d.Clock, Log: d.Log, Stores: &c.Stores, Queues: d.Queues, Jobs: d.Jobs, Transferrer: &c.Transferrer,
		Segments: &c.segments, Admission: d.Admission, Builtin: d.Builtin,
	}
	c.Appender = tail.Appender{
		Clock: d.Clock, Ledger: d.Ledger, Reader: d.Reader, Stores: d.Stores, Queues: d.Queues, Backlog: d.Backlog,
		Segments: &c.segments, Inserter: tail.Inserter{Clock: d.Clock, Stores: d.Stores, Accounts: &c.Accounts, Shard: d.Shard},
		Lease: d.Lease, Accounts: &c.Accounts, Blockers: d.Blocks, Mover: d.Mover, Spiller: &c.Spiller, Shard: d.Shard,
		Exports: &d.Items.Remote,
	}
}

// Open attaches the brokers and restores the state that must precede the ledger's entries.
func (c *Component) Open() {
	c.Accounts.Open()
	c.Migrator.AttachBrokers()
	c.segments.Restore()
}

// DeactivateIfUnused makes the shard use queue.NoRemote, unless it has a remote broker or messages that a retired broker
// has left behind. It must be called once the shard is restored.
func (c *Component) DeactivateIfUnused() {
	if !c.Stores.Placement.HasRemotes() && c.segments.IsEmpty() && c.Outbox.IsEmpty() && c.Losses.IsEmpty() {
		c.deps.Queues.Remote = queue.NoRemote
	}
}

// ApplyPlacement moves the shard's queues to the brokers that p specifies. A remote broker in p activates the
// component, which then stays active until the shard closes.
func (c *Component) ApplyPlacement(p *brokerpool.Placement) {
	if p.HasRemotes() {
		c.deps.Queues.Remote = adapter{c}
	}
	c.Migrator.ApplyPlacement(p)
	c.Trimmer.ReviewAll()
}

// SettleIfTransferred reports whether e, which a broker has just delivered, was already moved to the ledger. If so, it
// settles e.
func (c *Component) SettleIfTransferred(q *queue.Queue, e *broker.Entry) bool {
	return c.Handovers.SettleIfTransferred(e) || c.Transferrer.SettleIfTransferred(q, e)
}

// Forget drops the state of a queue that is being deleted.
func (c *Component) Forget(q *queue.Queue) {
	c.segments.Forget(q)
	c.Accounts.Forget(q.Name)
}

// onBrokerRetired corrects the accounts of a queue that was on the retired broker.
func (c *Component) onBrokerRetired(name, id string) {
	before := c.Accounts.ExpectedOnBrokers(name)
	c.Accounts.BrokerRetired(name, id)
	if removed := before - c.Accounts.ExpectedOnBrokers(name); removed > 0 { // the retirement was forced
		c.deps.Executions.AddRemovals(name, wire.Removals{Messages: removed})
		c.Losses.CheckNow(name)
	}
}
