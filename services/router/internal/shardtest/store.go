package shardtest

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Store is a builtin or remote store that records the operations on it. It never calls its shard.
type Store struct {
	broker.RemoteStore // nil; calling a method that Store does not define panics

	info *driver.Info // nil for the builtin store

	Messages  map[*broker.Entry]*broker.Message // the bodies that are in memory
	Metas     map[*broker.Entry]broker.Meta     // as last recorded
	Tags      map[*broker.Entry]ledger.Key      // the results of Segment
	Declared  map[string]bool                   // the queues on a remote broker
	Windows   map[string]int                    // the last Demand.Window of each queue
	Published []broker.Publish
	Binds     []func()        // the callbacks of Bind
	Traffic   broker.Activity // the activity of every queue
	SpillErr  error           // the last argument of SetSpillError
	// OnImport implements Import.
	OnImport func(i broker.Import) error

	entries map[ledger.Key]*broker.Entry
	ops     []string
}

func newStore() *Store {
	return &Store{
		Messages: map[*broker.Entry]*broker.Message{}, Metas: map[*broker.Entry]broker.Meta{}, Tags: map[*broker.Entry]ledger.Key{},
		Declared: map[string]bool{}, Windows: map[string]int{}, entries: map[ledger.Key]*broker.Entry{},
	}
}

// Ops returns and clears the recorded operations, such as "retry a, unbind q". An entry is
// identified by its body.
func (s *Store) Ops() string {
	ops := strings.Join(s.ops, ", ")
	s.ops = nil
	return ops
}

func (s *Store) record(op string, e *broker.Entry) {
	if m := s.Messages[e]; m != nil {
		op += " " + string(m.Body)
	}
	s.ops = append(s.ops, op)
}

func (s *Store) remove(op string, e *broker.Entry) {
	s.record(op, e)
	delete(s.entries, e.Key)
	e.Queue.Live--
}

func (s *Store) update(op string, e *broker.Entry, meta broker.Meta) bool {
	s.record(op, e)
	s.Metas[e] = meta
	return true
}

// Publish appends p to s.Published.
func (s *Store) Publish(p broker.Publish) error {
	p.To = slices.Clone(p.To)
	s.Published = append(s.Published, p)
	return nil
}

// Import declares the queue and calls s.OnImport.
func (s *Store) Import(i broker.Import) error {
	s.Declared[i.Meta.Queue] = true
	return s.OnImport(i)
}

// IsDuplicate reports whether p's deduplication id was published.
func (s *Store) IsDuplicate(p broker.Publish) bool {
	return slices.ContainsFunc(s.Published, func(earlier broker.Publish) bool { return earlier.Dedup == p.Dedup && earlier.Slot == p.Slot })
}

// Demand updates s.Windows.
func (s *Store) Demand(name string, d broker.Demand) { s.Windows[name] = d.Window }

// Message returns s.Messages[e], which is nil if the body is not in memory.
func (s *Store) Message(e *broker.Entry) *broker.Message { return s.Messages[e] }

// Meta returns the metadata that was last recorded for e.
func (s *Store) Meta(e *broker.Entry) broker.Meta { return s.Metas[e] }

// Expiry returns the expiry of the entry's message in Unix nanoseconds, or 0.
func (s *Store) Expiry(e *broker.Entry) int64 {
	if m := s.Message(e); m != nil {
		return m.Expiry()
	}
	return 0
}

// TraceState returns the entry's span references and the time of its last failure.
func (s *Store) TraceState(e *broker.Entry) (spans string, lastFailure int64) {
	meta := s.Meta(e)
	return meta.Spans, meta.LastFailure
}

// ReturnedAt returns when e came back to its queue according to its history, or 0.
func (s *Store) ReturnedAt(e *broker.Entry) int64 { return broker.ReturnedAtFromHistory(s, e) }

// Load records "load" and the number of entries. It loads nothing.
func (s *Store) Load(entries []*broker.Entry) {
	s.ops = append(s.ops, "load "+strconv.Itoa(len(entries)))
}

// Settle removes e and records the counter's name.
func (s *Store) Settle(e *broker.Entry, c broker.Counter) { s.remove(c.String(), e) }

// SettleSync removes e and records "sync" and the counter's name.
func (s *Store) SettleSync(e *broker.Entry, c broker.Counter) { s.remove("sync "+c.String(), e) }

// Requeue removes e and records "requeue".
func (s *Store) Requeue(e *broker.Entry) { s.remove("requeue", e) }

// Return records "return" and meta.
func (s *Store) Return(e *broker.Entry, meta broker.Meta) bool { return s.update("return", e, meta) }

// Retry records "retry" and meta.
func (s *Store) Retry(e *broker.Entry, meta broker.Meta) bool { return s.update("retry", e, meta) }

// DeadLetter records "dead-letter" and meta.
func (s *Store) DeadLetter(e *broker.Entry, meta broker.Meta) bool {
	return s.update("dead-letter", e, meta)
}

// Transfer calls persist, and records "transferred" once the message is persisted.
func (s *Store) Transfer(e *broker.Entry, persist func(persisted func()) bool) bool {
	return persist(func() { s.remove("transferred", e) })
}

// Entry returns the entry with key k, or nil.
func (s *Store) Entry(k ledger.Key) *broker.Entry { return s.entries[k] }

// Holds reports whether the store has an entry with key k.
func (s *Store) Holds(k ledger.Key) bool { return s.entries[k] != nil }

// EntriesOf returns the entries of a queue in key order.
func (s *Store) EntriesOf(name string) []*broker.Entry {
	return slices.DeleteFunc(slices.Collect(s.Entries()), func(e *broker.Entry) bool { return e.Queue.Name != name })
}

// Entries iterates over the entries in key order.
func (s *Store) Entries() iter.Seq[*broker.Entry] {
	return slices.Values(slices.SortedFunc(maps.Values(s.entries), func(a, b *broker.Entry) int { return cmp.Compare(a.Key, b.Key) }))
}

// LiveCount returns the number of a queue's entries.
func (s *Store) LiveCount(name string) (n int) {
	for _, e := range s.entries {
		if e.Queue.Name == name {
			n++
		}
	}
	return n
}

// Queues iterates over s.Declared.
func (s *Store) Queues() iter.Seq2[string, []int64] {
	return func(yield func(string, []int64) bool) {
		for name := range s.Declared {
			if !yield(name, nil) {
				return
			}
		}
	}
}

// HasQueue reports whether the queue is in s.Declared.
func (s *Store) HasQueue(name string) bool { return s.Declared[name] }

// DeleteQueue removes the queue from s.Declared.
func (s *Store) DeleteQueue(name string) { delete(s.Declared, name) }

// Trim records "trim".
func (s *Store) Trim(string, bool, func()) { s.ops = append(s.ops, "trim") }

// Bind declares the queue and appends done to s.Binds.
func (s *Store) Bind(name, _ string, done func()) {
	s.Declared[name], s.Binds = true, append(s.Binds, done)
}

// Unbind records "unbind".
func (s *Store) Unbind(string, string) { s.ops = append(s.ops, "unbind") }

// Pause records "pause" and reports that no message has arrived.
func (s *Store) Pause(_ string, done func(quiet bool)) {
	s.ops = append(s.ops, "pause")
	done(true)
}

// Close records "close".
func (s *Store) Close() { s.ops = append(s.ops, "close") }

// Segment returns s.Tags[e], which is 0 if the message has no migration tag.
func (s *Store) Segment(e *broker.Entry) ledger.Key { return s.Tags[e] }

// IsBatched returns false.
func (*Store) IsBatched(*broker.Entry) bool { return false }

// CopyID identifies e as the first copy of a message that Waybill wrote.
func (*Store) CopyID(e *broker.Entry) (id driver.CopyID, own bool) {
	return driver.CopyID{Queue: e.Queue.Name, ID: e.ID, Generation: e.Generation}, true
}

// InTransit returns 0.
func (*Store) InTransit(string) int { return 0 }

// ClearTransit does nothing.
func (*Store) ClearTransit(string) {}

// SetSpillError sets s.SpillErr.
func (s *Store) SetSpillError(_ string, err error) { s.SpillErr = err }

// Activity returns s.Traffic.
func (s *Store) Activity(string) broker.Activity { return s.Traffic }

// MaxPriority returns 0, and whether the queue is in s.Declared.
func (s *Store) MaxPriority(name string) (uint8, bool) { return 0, s.Declared[name] }

// Broker is a remote broker with one store.
type Broker struct {
	broker.Remote // nil; calling a method that Broker does not define panics

	Store *Store
	// Config is the value that Info returns. Change it before the broker is attached.
	Config driver.Info
	// Held is the depth of every queue.
	Held driver.Depth
	// Others is the value that OtherConsumers returns.
	Others int64
	// State is the value that Health returns.
	State driver.Health
	// NameErr is the value that ValidateName returns.
	NameErr error

	pooled *brokerpool.Broker
}

// NewBroker returns a broker with the capabilities of the builtin one.
func NewBroker(id string) *Broker {
	b := &Broker{Store: newStore(), Config: driver.Info{
		ID: id, Capabilities: builtin.Capabilities,
		Defaults: driver.Defaults{MaxRetries: protocol.DefaultMaxRetries, Concurrency: protocol.DefaultConcurrency},
	}}
	b.pooled = &brokerpool.Broker{Remote: b, ID: id}
	b.Store.info = &b.Config
	return b
}

// Attach returns b.Store.
func (b *Broker) Attach(*ledger.Ledger, broker.Shard) broker.RemoteStore { return b.Store }

// Info returns b.Config.
func (b *Broker) Info() driver.Info { return b.Config }

// Depth returns b.Held.
func (b *Broker) Depth(context.Context, string, []int64) (driver.Depth, error) { return b.Held, nil }

// OtherConsumers returns b.Others.
func (b *Broker) OtherConsumers(context.Context, string) (int64, error) { return b.Others, nil }

// Health returns b.State.
func (b *Broker) Health() driver.Health { return b.State }

// Durability returns protocol.DurabilityInterval.
func (*Broker) Durability(string) string { return protocol.DurabilityInterval }

// CheckAccess permits every queue.
func (*Broker) CheckAccess(context.Context, string) error { return nil }

// ValidateName returns NameErr.
func (b *Broker) ValidateName(string) error { return b.NameErr }

// Delays returns nil.
func (s *Store) Delays(string) []int64 { return nil }

// Membership reports that no message belongs to a join.
func (*Store) Membership(*ledger.Entry) message.Membership { return message.Membership{} }

// IsSuperseded reports that no message has a second copy.
func (*Store) IsSuperseded(*broker.Entry) bool { return false }

// Items stands for package item in a shard whose executions keep no records of remote messages.
type Items struct{}

// BeginExport calls write.
func (Items) BeginExport(_ []*broker.Entry, _ *stores.Remote, write func()) { write() }

// Stamp returns i.
func (Items) Stamp(_ *broker.Entry, i broker.Import) broker.Import { return i }

// EndExport does nothing.
func (Items) EndExport(*broker.Entry) {}

// NoteForeign does nothing.
func (Items) NoteForeign(string) {}

// IsIdle reports whether the store has no entry.
func (s *Store) IsIdle() bool { return len(slices.Collect(s.Entries())) == 0 }

// CheckSupport checks p against the capabilities of the store's broker.
func (s *Store) CheckSupport(p broker.Publish) error {
	if s.info == nil {
		return nil
	}
	return broker.CheckSupport(*s.info, p.RequiredFeatures()...)
}

// SettlesWithCommit reports whether s is the builtin store.
func (s *Store) SettlesWithCommit(*broker.Entry) bool { return s.info == nil }

// KeepsHistory reports whether s is the builtin store.
func (s *Store) KeepsHistory() bool { return s.info == nil }
