// Package builtin implements the default broker, which stores a queue's messages in the ledger
// (append-only log) of its shard and needs no external server.
package builtin

import (
	"sync/atomic"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Name is the adapter name of the builtin broker.
const Name = "builtin"

// Capabilities lists the features of the builtin broker.
var Capabilities = driver.Capabilities{
	Durable: true, Retries: true, Delay: driver.DelayExact, DeadLetters: true, DelayedAdmin: true,
	FIFO: true, Priorities: true, Scheduling: true, ReadyAdmin: true,
	Dedup: protocol.DedupWindow, UniqueKeys: true, SurvivesFailover: true,
}

// Defaults holds the options of a queue on the builtin broker that no subscriber has set.
var Defaults = driver.Defaults{MaxRetries: protocol.DefaultMaxRetries, Concurrency: protocol.DefaultConcurrency}

// Broker stores queues in ledgers.
type Broker struct {
	durability atomic.Pointer[string]
	targets    HandoverTargets
}

// HandoverTargets returns the names of the retry and DLQ ledgers to which a shard transfers its
// failed messages. A name is empty while it is unknown, and no message is transferred until it is
// known.
type HandoverTargets func(shard string) (retry, dlq string)

// New returns a Broker that reports the given durability in publish replies.
func New(durability string, targets HandoverTargets) *Broker {
	b := &Broker{targets: targets}
	b.SetDurability(durability)
	return b
}

// Name returns "builtin".
func (b *Broker) Name() string { return Name }

// Durability returns the durability level of a confirmed publish.
func (b *Broker) Durability(string) string { return *b.durability.Load() }

// SetDurability changes the value that Durability returns.
func (b *Broker) SetDurability(durability string) { b.durability.Store(&durability) }

// Capabilities returns the features of the builtin broker.
func (b *Broker) Capabilities() driver.Capabilities { return Capabilities }

// Open creates the store of a shard. The shard must forward its ledger's events to Store.Committed
// and Store.Loaded, which invoke the broker.Shard callbacks.
func (b *Broker) Open(l *ledger.Ledger, shard broker.Shard) *Store {
	return &Store{ledger: l, shard: shard, targets: b.targets}
}
