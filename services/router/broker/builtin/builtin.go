// Package builtin is the broker that needs no broker: a queue's messages are in
// the ledger its lane stands on.
package builtin

import (
	"sync/atomic"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// Name is the broker's name.
const Name = "builtin"

// Capabilities of the ledger: all of them.
var Capabilities = broker.Capabilities{
	Durable: true, Retries: true, Delay: broker.DelayExact, DeadLetters: true, Waiting: true,
	FIFO: true, Priorities: true, Schedules: true,
	Dedup: protocol.DedupWindow, Resumes: true,
}

// Broker keeps queues in ledgers.
type Broker struct {
	durability atomic.Pointer[string]
	next       Next
}

// Next names the ledgers that a lane's messages leave to. It is "" while it is
// not known: nothing leaves then.
type Next func(shard string) (retry, dlq string)

// New makes the broker; durability is the word of its publish answers.
func New(durability string, next Next) *Broker {
	b := &Broker{next: next}
	b.SetDurability(durability)
	return b
}

// Name is builtin.
func (b *Broker) Name() string { return Name }

// Durability says what held when a publish was answered.
func (b *Broker) Durability(string) string { return *b.durability.Load() }

// SetDurability changes the value that Durability returns.
func (b *Broker) SetDurability(durability string) { b.durability.Store(&durability) }

// Capabilities are the ledger's.
func (b *Broker) Capabilities() broker.Capabilities { return Capabilities }

// Attach makes the store of a lane; Lane.Stored and the others are called from
// Committed and Loaded, which the lane passes on from its ledger.
func (b *Broker) Attach(l *ledger.Ledger, shard broker.Shard) broker.Store { return b.Open(l, shard) }

// Open is Attach with the type that takes the ledger's own reports.
func (b *Broker) Open(l *ledger.Ledger, shard broker.Shard) *Store {
	return &Store{ledger: l, shard: shard, next: b.next}
}
