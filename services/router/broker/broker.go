// Package broker defines the interface between a shard, which is the same for every broker, and the
// stores that hold its messages.
//
// Every queue belongs to a shard: an event loop that runs on one router at a time and persists its
// state in a ledger (an append-only log). The shard manages prefetch windows, timeouts, delivery
// tokens, workers' in-flight reports and retry decisions without locks. It has one Store for each
// broker. The builtin Store keeps messages in the shard's own ledger. The stores of package remote
// keep them on a remote broker, through the contract in package driver, and use the ledger for
// counters and metadata.
//
// All stores follow the same state machine. After Shard.Arrived or Shard.Received, the shard may deliver a message
// until it is settled, handed over or reported Lost. A handover transfers a failed message to the
// place that holds delayed retries or dead letters. It is recorded durably before the receiver is
// notified, so a message is never delivered by this shard again after HandoverStarted.
package broker

import (
	"encoding/json"
	"iter"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// These aliases are the ledger's in-memory types. A remote Store creates its own values, with keys
// that the shard allocates in queue order.
type (
	// Entry is the in-memory record of a queued message.
	Entry = ledger.Entry
	// Queue holds the in-memory state of a queue.
	Queue = ledger.Queue
	// Message holds the immutable part of a message.
	Message = message.Message
	// Meta holds a message's mutable delivery state, such as its attempt and due time.
	Meta = message.Meta
	// Counter identifies a per-queue counter.
	Counter = ledger.Counter
)

// Publish is a request to store a message in one queue, or in all queues bound to a topic. A topic
// publish is stored in all of those queues or in none.
type Publish struct {
	Message *Message
	Queue   string
	Topic   string // set instead of Queue for a topic publish
	To      []Copy // the topic's destination queues; at least one
	// Due is the earliest delivery time in Unix nanoseconds, or 0 for immediate delivery.
	Due int64
	// Spans is the encoded tracing state (Meta.Spans) of a traced message that is not yet due.
	Spans string
	// Dedup is the publisher's deduplication ID, if any.
	Dedup string
	// Slot identifies the message by its publish slot. It is zero if there is none, or if Dedup is set.
	Slot ledger.DedupKey
	// UniqueKey is nil unless the message has one. Only the builtin store supports it, and only for a queue.
	UniqueKey *message.UniqueKey
	// IsSuccessor marks a message that waits for the holder of its UniqueKey instead of replacing it.
	IsSuccessor bool
	// Segment identifies the period between two broker migrations of the queue in which the message
	// was published, or is 0. RemoteStore.Segment later returns it.
	Segment ledger.Key
	// Refusal, if set, is returned instead of storing the message. The repetition of a stored publish still succeeds.
	Refusal error
	// Tag is passed back to Shard.Stored or Shard.Rejected.
	Tag any
	// IsKept is driver.Outgoing.IsKept. Copy is 0, or else as Import.Copy. Both apply only to a RemoteStore.
	IsKept bool
	Copy   uint32
	// Done, if set, receives the result from a RemoteStore instead of the shard, and no counter changes. The error TIMEOUT
	// means that the broker may have the message. Done is not called if the store is closed first.
	Done func(err error)
}

// TailSegment is the Publish.Segment and Meta.Segment of a message in the ledger that has no position in its remote
// FIFO queue yet. When the message joins its group, that time in Unix nanoseconds replaces the value. The tags of
// migration segments include RemoteKey, so they never equal either.
const TailSegment ledger.Key = 1

// IsDeduplicated reports whether p has a deduplication ID or a publish slot.
func (p *Publish) IsDeduplicated() bool { return p.Dedup != "" || p.Slot.IsSlot() }

// DedupKey returns the key under which a ledger recognizes a repetition of p, or nil if p is not deduplicated.
func (p *Publish) DedupKey() *ledger.DedupKey {
	switch {
	case p.Slot.IsSlot():
		return new(p.Slot)
	case p.Dedup == "":
		return nil
	case p.Topic != "":
		return new(ledger.NewDedupKey(scope.TopicPrefix+p.Topic, p.Dedup))
	default:
		return new(ledger.NewDedupKey(p.Queue, p.Dedup))
	}
}

// Demand describes what the consumers of a queue need from its Store.
type Demand struct {
	// Window is the number of messages the shard can accept. A push broker uses it as the prefetch
	// count, which the store raises while an unordered queue is fast. Zero stops consumption.
	Window int
	// FIFO requests ordered delivery. A nonzero MaxPriority requests priorities up to that value.
	FIFO        bool
	MaxPriority uint8
}

// Import is a request to store a message from the ledger, with its delivery state.
type Import struct {
	Message *Message
	Meta    Meta // Queue selects the destination
	// Copy distinguishes the message from the copies that the broker has held before. It is at least
	// MinImportCopy. The store treats a repetition with the same value as a duplicate.
	Copy    uint32
	Segment ledger.Key // as Publish.Segment
	// Done is called on the shard's goroutine, with nil once the broker has confirmed the message. It is not
	// called if the store is closed first.
	Done func(err error)
}

// DueKept is the due time of a message that stays unsettled on its broker because no store can hold its dead letter.
// It is the year 2200 in Unix nanoseconds, so the message waits until an operator releases or cancels it.
const DueKept int64 = 7_258_118_400 * int64(time.Second)

// MinImportCopy is the lowest Import.Copy. It exceeds the copy numbers that retries produce.
const MinImportCopy = 1 << 20

// Copy describes one destination queue of a topic publish.
type Copy struct {
	Queue string
	// Group, if nonzero, overrides the message group in this queue.
	Group uint64
	// Due overrides Publish.Due if it is later.
	Due int64
	// Owner, if nonzero, is the message.Meta.Owner of a copy in the ledger.
	Owner uint32
}

// Receipt is the result of a successful publish.
type Receipt struct {
	Seq       uint64
	Duplicate bool
	ID        [16]byte // for a duplicate, the ID of the original message
}

// Store holds the messages of a shard's queues on one broker. The shard calls it only from its own
// goroutine. Its methods never block and report results through Shard.
type Store interface { //nolint:interfacebloat // every store implements the whole contract
	// Publish stores a message and calls Shard.Stored once it is durable. If Publish returns an
	// error, nothing was stored.
	Publish(p Publish) error
	// CheckSupport returns UNSUPPORTED if p needs a feature that the broker lacks. It ignores p.Message.
	CheckSupport(p Publish) error
	// IsDuplicate reports whether p repeats a recent Publish.Dedup or Publish.Slot. The router checks it so that a
	// duplicate is not stored on another broker after a queue migrates.
	IsDuplicate(p Publish) bool
	// Demand updates the consumer demand for a queue. The builtin store ignores it.
	Demand(queue string, d Demand)
	// Message returns the entry's message, or nil if it is not in memory.
	Message(e *Entry) *Message
	// Expiry returns when the entry's message expires unless it starts, in Unix nanoseconds, or 0 if it has no expiry.
	Expiry(e *Entry) int64
	// TraceState returns the entry's span references and the time of its last failure.
	TraceState(e *Entry) (spans string, lastFailure int64)
	// ReturnedAt returns when the entry came back from a delay or a dead-letter queue, in Unix nanoseconds. It may return 0
	// if that was no later than the entry's due time.
	ReturnedAt(e *Entry) int64
	// Load reads the messages of entries and calls Shard.Read for each.
	Load(entries []*Entry)
	// Meta returns the entry's delivery state without reading the message.
	Meta(e *Entry) Meta
	// Membership returns the entry's relation to the joins of its execution.
	Membership(e *Entry) message.Membership
	// IsSuperseded reports whether another copy of the entry's message has taken effect. The entry must then be settled
	// without any effect of its own.
	IsSuperseded(e *Entry) bool
	// CopyID identifies the broker's copy of the entry's message across redeliveries. own is false if a
	// program other than Waybill wrote the message.
	CopyID(e *Entry) (id driver.CopyID, own bool)
	// IsBatched reports whether the broker counts the entry's message as one with the message that follows it.
	IsBatched(e *Entry) bool
	// SettlesWithCommit reports whether Settle takes effect with the ledger commit that holds the changes staged so far.
	// Otherwise a caller whose changes must come first waits for that commit.
	SettlesWithCommit(e *Entry) bool
	// KeepsHistory reports whether a message can still be looked up by its ID after it was settled or dead-lettered.
	// Otherwise the caller must record how the message ended.
	KeepsHistory() bool
	// Settle removes a message and increments counter, which is Acknowledged, Filtered or
	// Discarded. The write may be deferred, because a lost settlement only causes a redelivery.
	Settle(e *Entry, counter Counter)
	// SettleSync is like Settle but calls Shard.Settled once the settlement is recorded. It is used
	// when later messages must wait for this one.
	SettleSync(e *Entry, counter Counter)
	// Return records meta, keeps the entry in its queue and then calls Shard.Returned. It returns
	// false if the entry has already left the queue.
	Return(e *Entry, meta Meta) bool
	// Retry hands the entry over (transfers it out of its queue) to be delayed until meta.Due, and
	// DeadLetter hands it over to the dead-letter queue. Both call Shard.HandoverStarted once the
	// handover is recorded and Shard.HandoverDone once the receiver has the message. They return
	// false if the entry has already left the queue.
	Retry(e *Entry, meta Meta) bool
	DeadLetter(e *Entry, meta Meta) bool
}

// Checker is a Store that can validate a publish without storing it.
type Checker interface {
	// Check returns the error that Publish would return now, or else the bytes that the message would take in
	// the ledger's next commit. It returns p.Refusal unless p repeats a publish that can no longer fail.
	Check(p Publish) (size int, err error)
}

// FirstChecker is a Store that creates a queue on its first use, which includes Checker.Check.
type FirstChecker interface {
	// CheckFirst returns the error that Publish would return now for a new queue, without creating the queue.
	CheckFirst(p Publish) error
}

// QueueMetadataKey returns the key of the ledger metadata entry that records a queue on the broker
// with the given ID. A Store writes the entry when it first uses the queue.
func QueueMetadataKey(id, queue string) string { return "queue/" + id + "\n" + queue }

// ParseQueueMetadataKey returns the queue name in key and reports whether key came from
// QueueMetadataKey.
func ParseQueueMetadataKey(key string) (string, bool) {
	prefix, queue, ok := strings.Cut(key, "\n")
	return queue, ok && strings.HasPrefix(prefix, "queue/")
}

// RecordsQueue reports whether the value of a QueueMetadataKey, which may be nil, records a queue whose deletion the broker
// has not confirmed. The entry of an execution's queue outlives that confirmation for a while.
func RecordsQueue(value []byte) bool {
	var record struct {
		Confirmed bool `json:"confirmed"`
	}
	return value != nil && (json.Unmarshal(value, &record) != nil || !record.Confirmed)
}

// RetryStateKey returns the key of the ledger metadata entry that holds the retry state of a
// message that stays in its queue on the broker with the given ID.
func RetryStateKey(id, messageKey string) string { return "retry-state/" + id + "\n" + messageKey }

// Shard receives a Store's entries and the results of its operations.
// Except for Post, its methods must be called on the
// shard's goroutine.
type Shard interface { //nolint:interfacebloat // one callback for each result that a store reports
	// NextKey returns a key for a newly arrived entry. Keys increase across all brokers.
	NextKey() ledger.Key
	// Stored reports a successful Publish.
	Stored(tag any, r Receipt)
	// Rejected reports a Publish that failed or whose result is unknown.
	Rejected(tag any, err error)
	// Read reports the result of Load. m is nil if the entry no longer exists, and err is set if
	// the message cannot be read.
	Read(e *Entry, m *Message, err error)
	// Returned reports that the entry can be delivered again from e.Due.
	Returned(e *Entry)
	// Settled reports that SettleSync has completed.
	Settled(e *Entry)
	// HandoverStarted reports that the entry's handover has been recorded.
	HandoverStarted(e *Entry)
	// HandoverDone reports that the entry's message has reached its destination, such as the
	// dead-letter queue.
	HandoverDone(e *Entry)
	// HandoverAborted reports that the handover may never complete. It applies to a message written
	// by a program other than Waybill: the broker has requeued it, and its redelivery will be
	// treated as a new message.
	HandoverAborted(e *Entry)
	// FirstWrite reports that a message is about to create an execution's queue on a remote broker. The shard calls
	// Store.Demand before it returns, because the queue is declared with the options of that call.
	FirstWrite(queue string)
	// Items returns the shard's account of the executions' messages on remote brokers.
	Items() Items

	// Post schedules f on the shard's goroutine. It returns false if the shard is closed. It is
	// safe to call from any goroutine.
	Post(f func()) bool
	// Arrived passes the shard a new entry of the ledger. m may be nil.
	Arrived(e *Entry, m *Message)
	// Received is like Arrived for the delivery of a remote broker.
	Received(e *Entry, m *Message)
	// Lost reports that the broker requeued the entry because its connection or consumer closed.
	// The message arrives again as a new entry. A handler result that arrives later for the old
	// entry is ignored and counted as superseded.
	Lost(e *Entry)
	// IsInFlight reports whether the entry was sent to a worker and its outcome is not yet recorded. After a lost
	// connection, the Store keeps such an entry if it can recognize the redelivery, and applies the outcome to that redelivery.
	IsInFlight(e *Entry) bool
	// CopyRefused reports that the broker has no space for the copy that Retry or DeadLetter writes
	// with meta. The shard calls RemoteStore.Transfer to store the message in the mesh instead. If it
	// cannot, it returns false, and the Store keeps trying to write the copy.
	CopyRefused(e *Entry, meta Meta) bool
	// MarkLeaving prevents delivery of an entry whose outcome is already known, until
	// HandoverStarted or Lost is called for it.
	MarkLeaving(e *Entry)
}

// Items knows which messages of an execution are pending on remote brokers (docs/design/remote-brokers.md#runs-commit-first). A
// store acknowledges a message of an execution only after the commit of the changes that these methods stage.
type Items interface {
	// Prepare reports whether Admit can decide on a delivery now. If not, it must be called again shortly.
	Prepare(queue string, m *Message, meta *Meta) bool
	// Admit reports whether a prepared delivery is still needed. If so, it restores the fields of m that no broker stores.
	Admit(queue string, m *Message, meta *Meta) bool
	// IsSuperseded reports whether another copy of the admitted message m has taken effect.
	IsSuperseded(e *Entry, m *Message) bool
	// Leave records that an admitted message has left its queue. outcome is the argument of Store.Settle, or else Retried
	// or DeadLettered once the broker has confirmed the copy with meta.
	Leave(e *Entry, m *Message, outcome Counter, meta *Meta)
}

// RemoteKey is the bit set in the keys of entries that are stored on a remote broker and not in the
// shard's ledger.
const RemoteKey ledger.Key = 1 << 63

// Remote is a broker outside the mesh: a driver together with the stores that run on it.
type Remote interface {
	driver.Driver
	// Attach creates the broker's store for a shard whose ledger is l. It is called on the shard's
	// goroutine.
	Attach(l *ledger.Ledger, shard Shard) RemoteStore
}

// RemoteStore is the Store of a Remote. If the broker redelivers a message because its
// acknowledgment was lost, the store acknowledges it again without delivering it.
type RemoteStore interface { //nolint:interfacebloat // the shard needs all of these operations from every remote store
	Store
	// Entry returns the live entry with key k, or nil.
	Entry(k ledger.Key) *Entry
	// Holds reports whether the entry with key k is live, and its broker has not requeued it.
	Holds(k ledger.Key) bool
	// EntriesOf returns the live entries of one queue in key order, without visiting any other.
	EntriesOf(queue string) []*Entry
	// Entries iterates over the live entries, and LiveCount returns their number for one queue.
	Entries() iter.Seq[*Entry]
	LiveCount(queue string) int
	// IsIdle reports whether the store has no live entry, and no acknowledgment that waits for a commit.
	IsIdle() bool
	// Transfer passes an entry to another store by calling persist, which must call persisted on
	// the shard's goroutine once the message is durable there. The store then acknowledges the
	// broker's copy and calls Shard.HandoverStarted and Shard.HandoverDone. No counter changes.
	// Transfer returns false if persist does, in which case the entry stays, or if the entry has
	// already left.
	Transfer(e *Entry, persist func(persisted func()) bool) bool
	// Import writes a message after all earlier publishes to its queue. No counter changes. If Import
	// returns an error, nothing was stored and Done is not called.
	Import(i Import) error
	// Segment returns the Publish.Segment value with which the entry's message was published, or 0.
	Segment(e *Entry) ledger.Key
	// Requeue returns an entry that is not in flight to its queue without consuming an attempt.
	Requeue(e *Entry)
	// MarkStarted records that a handler has received the entry's message, so that its redelivery does not expire.
	MarkStarted(e *Entry)
	// Queues iterates over the queues that the shard has used and not deleted, each with the retry
	// delays used for it, in milliseconds.
	Queues() iter.Seq2[string, []int64]
	// HasQueue reports whether Queues includes the queue.
	HasQueue(queue string) bool
	// Delays returns the retry delays that Queues reports for the queue.
	Delays(queue string) []int64
	// InTransit returns the number of delayed messages that are due and that the broker may still
	// be moving back to the queue. The driver's Depth does not count them.
	InTransit(queue string) int
	// Pause sets the queue's demand to zero and calls done on the shard's goroutine once deliveries
	// have stopped. quiet is true if no message arrived in the meantime and Admin.Depth
	// includes all requeued messages.
	Pause(queue string, done func(quiet bool))
	// Bind subscribes the queue to the topic and calls done on the shard's goroutine once the
	// binding exists. Unbind removes the binding.
	Bind(queue, topic string, done func())
	Unbind(queue, topic string)
	// DeleteQueue deletes the queue from the broker, including its delayed messages and dead
	// letters.
	DeleteQueue(queue string)
	// Trim stops consuming a queue that has no deliverable or delayed message, and deletes it from the broker. HasQueue
	// stays true, and the next write or demand creates the queue again. failed is called on the shard's goroutine if the
	// queue may still exist.
	Trim(queue string, keepsDeadLetters bool, failed func())
	// Declare calls done on the shard's goroutine once the queue exists, after any earlier Trim has finished. It does
	// not create a queue for which HasQueue is false.
	Declare(queue string, done func(err error))
	// Activity returns the queue's recent traffic, from which the caller judges whether the
	// broker's message counts are reliable.
	Activity(queue string) Activity
	// ClearTransit stops expecting delayed messages to return to the queue.
	ClearTransit(queue string)
	// SetSpillError adds a warning to the broker's health that blocked messages cannot leave the queue's prefetch
	// window because of err. A nil err removes the warning, and so does Close.
	SetSpillError(queue string, err error)
	// MaxPriority returns the maximum priority the queue was declared with, or 0 if it has no
	// priorities. declared is false if the queue's options have not been chosen yet.
	MaxPriority(queue string) (limit uint8, declared bool)
	// Close abandons the unsettled entries when the shard moves to another owner.
	Close()
}

// Activity describes the traffic between a shard and one queue on a remote broker.
type Activity struct {
	Arrivals  int64 // deliveries received by this shard owner
	Prefetch  int64 // maximum number of deliveries on the wire
	Receiving bool  // a delivery arrived recently
	// LastWrite is when this shard owner last stored a message or a retry copy in the queue.
	LastWrite time.Time
	// Unconfirmed reports a publish with an unknown result within the deduplication window.
	Unconfirmed bool
	// Transit is how long delayed messages that are due may be absent from Depth, or 0.
	Transit time.Duration
	// ConsumeErr is the result of driver.Consumer.Err.
	ConsumeErr error
	// PendingCopies is the number of retries and dead letters that the broker has not confirmed. CopyErr
	// is the error of the latest write of one, or nil.
	PendingCopies int
	CopyErr       error
}

// CommitNotifier is the tag of a ledger metadata entry whose writer is notified when the entry is
// committed.
type CommitNotifier interface{ Committed() }

// OnCommit adapts a function to a CommitNotifier.
type OnCommit func()

// Committed calls f.
func (f OnCommit) Committed() { f() }

// EntryReader is the part of Store that returns an entry's message and delivery state.
type EntryReader interface {
	Message(e *Entry) *Message
	Meta(e *Entry) Meta
}

// ReturnedAtFromHistory implements Store.ReturnedAt for a store that keeps its messages in memory.
func ReturnedAtFromHistory(s EntryReader, e *Entry) int64 {
	if e.Due != 0 || e.Generation == 0 && e.Attempt <= 1 { // neither redriven nor released before its due time
		return 0
	}
	if m := s.Message(e); m != nil {
		return message.LastEventTime(m, new(s.Meta(e)))
	}
	return 0
}
