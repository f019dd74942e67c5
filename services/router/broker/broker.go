// Package broker defines the interface between the router's dispatcher, which is the same for every
// broker, and the drivers that store messages.
//
// Every queue belongs to a shard: an event loop with a single owner in the mesh, backed by a
// ledger. The shard manages prefetch windows, timeouts, tokens, in-flight reports and retry actions
// without locks. A Broker attaches a Store to each shard for the queues placed on that broker. The
// builtin Store keeps messages in the shard's own ledger. Other stores keep messages on a remote
// broker and use the ledger for counters and metadata.
//
// All stores follow the same state machine. After Shard.Arrived, the shard may deliver a message
// until it is settled, handed over or reported Lost. A handover is recorded durably before the next
// owner is notified, so a message is never delivered by this shard again after HandoverStarted.
package broker

import (
	"context"
	"iter"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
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

// Broker is a message storage backend.
type Broker interface {
	// Name returns the name used in configuration and publish replies.
	Name() string
	Capabilities() Capabilities
	// Durability returns the protocol.Durability value of a publish to queue that the
	// broker has just confirmed. It does not block and is safe for concurrent use.
	Durability(queue string) string
	// Attach creates the broker's Store for a shard whose ledger is l. It is called on the shard's
	// goroutine.
	Attach(l *ledger.Ledger, shard Shard) Store
}

// Publish is a request to store a message in one queue, or in all queues bound to a topic. A topic
// publish is stored in all of those queues or in none.
type Publish struct {
	Message *Message
	Queue   string
	Topic   string // set instead of Queue for a topic publish
	To      []Copy // the topic's destination queues; at least one
	// Due is the earliest delivery time in Unix nanoseconds, or 0 for immediate delivery.
	Due int64
	// Spans is the Meta.Spans value of a traced message that is not yet due.
	Spans string
	// Dedup is the publisher's deduplication ID, if any.
	Dedup string
	// Segment is the migration segment ID that RemoteStore.Segment later returns, or 0.
	Segment ledger.Key
	// Tag is passed back to Shard.Stored or Shard.Rejected.
	Tag any
}

// Demand describes what the consumers of a queue need from its Store.
type Demand struct {
	// Window is the number of messages the shard can accept. A push broker uses it as the prefetch
	// count. Zero stops consumption.
	Window int
	// FIFO requests ordered delivery. A nonzero MaxPriority requests priorities up to that value.
	FIFO        bool
	MaxPriority uint8
}

// Copy describes one destination queue of a topic publish.
type Copy struct {
	Queue string
	// Group, if nonzero, overrides the message group in this queue.
	Group uint64
	// Due overrides Publish.Due if it is later.
	Due int64
}

// Receipt is the result of a successful publish.
type Receipt struct {
	Seq       uint64
	Duplicate bool
	ID        [16]byte // for a duplicate, the ID of the original message
}

// Store holds the messages of a shard's queues on one broker. The shard calls it only from its own
// goroutine. Its methods never block and report results through Shard.
type Store interface {
	// Publish stores a message and calls Shard.Stored once it is durable. If Publish returns an
	// error, nothing was stored.
	Publish(p Publish) error
	// Demand updates the consumer demand for a queue. The builtin store ignores it.
	Demand(queue string, d Demand)
	// Message returns the entry's message, or nil if it is not in memory.
	Message(e *Entry) *Message
	// Load reads the messages of entries and calls Shard.Read for each.
	Load(entries []*Entry)
	// Meta returns the entry's delivery state without reading the message.
	Meta(e *Entry) Meta
	// Settle removes a message and increments counter, which is Acknowledged, Filtered or
	// Discarded. The write may be deferred, because a lost settlement only causes a redelivery.
	Settle(e *Entry, counter Counter)
	// SettleSync is like Settle but calls Shard.Settled once the settlement is recorded. It is used
	// when later messages must wait for this one.
	SettleSync(e *Entry, counter Counter)
	// Return records meta, keeps the entry in its queue and then calls Shard.Returned. It returns
	// false if the entry has already left the queue.
	Return(e *Entry, meta Meta) bool
	// Retry hands the entry over to be delayed until meta.Due, and DeadLetter hands it over to the
	// dead-letter queue. Both call Shard.HandoverStarted once the handover is recorded and
	// Shard.HandoverDone once the next owner has the message. They return false if the entry has
	// already left the queue.
	Retry(e *Entry, meta Meta) bool
	DeadLetter(e *Entry, meta Meta) bool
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

// RetryStateKey returns the key of the ledger metadata entry that holds the retry state of a
// message that stays in its queue on the broker with the given ID.
func RetryStateKey(id, message string) string { return "retry-state/" + id + "\n" + message }

// Deduplicator is a Store that remembers recent Publish.Dedup IDs. The router checks it so that a
// duplicate is not stored on another broker after a queue migrates.
type Deduplicator interface{ IsDuplicate(p Publish) bool }

// DelayReleaser is a Store for a broker whose delayed messages carry their own due time.
type DelayReleaser interface {
	// MarkReleased records that the messages are due now, regardless of the due time they carry. It
	// calls done on the shard's goroutine once the record is committed or has failed.
	MarkReleased(all []StoredMessage, actor string, done func(err error))
}

// KeyAllocator allocates keys for a shard's entries on remote brokers.
type KeyAllocator interface {
	// NextKey returns a key for a newly arrived entry. Keys increase across all brokers.
	NextKey() ledger.Key
}

// StoreCallbacks receives the results of Store operations.
type StoreCallbacks interface {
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
	// HandoverDone reports that the next owner has received the entry.
	HandoverDone(e *Entry)
	// HandoverAborted reports that the handover may never complete. The entry is an external
	// message that the broker has requeued and will redeliver as a new message.
	HandoverAborted(e *Entry)
}

// Shard is the dispatcher as seen by a Store. Except for Post, its methods must be called on the
// shard's goroutine.
type Shard interface {
	KeyAllocator
	StoreCallbacks
	// Post schedules f on the shard's goroutine. It returns false if the shard is closed. It is
	// safe to call from any goroutine.
	Post(f func()) bool
	// Arrived passes the shard an entry to deliver. m may be nil.
	Arrived(e *Entry, m *Message)
	// Lost reports that the broker requeued the entry because its connection or consumer closed.
	// The message arrives again as a new entry. A later outcome for the old entry is not applied
	// and is counted as superseded.
	Lost(e *Entry)
	// HandlerFinished reports whether the entry's handler has finished and its outcome is not yet
	// recorded. After a lost connection, the Store keeps such an entry if it can recognize the
	// redelivery, and applies the outcome to that redelivery.
	HandlerFinished(e *Entry) bool
	// MarkLeaving prevents delivery of an entry whose outcome is already known, until
	// HandoverStarted or Lost is called for it.
	MarkLeaving(e *Entry)
}

// RemoteKey is the bit set in the keys of entries that are stored on a remote broker and not in the
// shard's ledger.
const RemoteKey ledger.Key = 1 << 63

// Remote is a Broker outside the mesh. Its messages are not stored in a ledger.
type Remote interface {
	Broker
	// Open connects to the broker and reconnects whenever the connection is lost. If the broker
	// cannot be reached, it returns an UNAVAILABLE error that includes the address.
	Open(ctx context.Context) error
	// Close requeues unsettled messages and disconnects.
	Close(ctx context.Context) error
	// Unavailable returns the reason the broker cannot be used now, or nil if it can.
	Unavailable() error
	QueueAdmin
}

// NameChecker is a Remote that restricts queue names.
type NameChecker interface {
	// CheckName returns an error if the broker cannot represent the queue's name.
	CheckName(queue string) error
}

// ReachabilityChecker is a Remote that may still respond to queries while it rejects publishes (see
// Remote.Unavailable).
type ReachabilityChecker interface {
	// Unreachable returns the reason the broker cannot be queried now, or nil if it can.
	Unreachable() error
}

// Comparer is a Remote that can detect two configurations of the same broker.
type Comparer interface {
	// SameBroker reports whether other connects to the same broker and queues, possibly through a
	// different address. Both brokers must be open.
	SameBroker(ctx context.Context, other Remote) (bool, error)
}

// WarningReporter is a Remote that periodically checks whether the broker's configuration still
// supports the delivery guarantees.
type WarningReporter interface {
	// Warnings returns the current problems and their remedies.
	Warnings() []string
}

// ConsumerCounter is a Remote on which another consumer can hold the head of a FIFO queue for as
// long as that consumer's connection appears to be alive.
type ConsumerCounter interface {
	// OtherConsumers returns the number of other consumers of a queue that the shard consumes.
	OtherConsumers(ctx context.Context, queue string) (int64, error)
}

// DefaultsProvider is a Remote with its own configured subscriber defaults.
type DefaultsProvider interface{ Defaults() Defaults }

// PriorityStore is a Store whose queues are declared with or without priorities.
type PriorityStore interface {
	// MaxPriority returns the maximum priority the queue was declared with, or 0 if it has no
	// priorities.
	MaxPriority(queue string) uint8
}

// Defaults holds the settings for subscribers that do not specify their own.
type Defaults struct {
	MaxRetries, Concurrency int
	// FIFO makes a queue strictly serial unless a subscriber has set its type.
	FIFO bool
	// PriorityField names the payload field that supplies the priority when the queue has
	// priorities and the publisher sets none. Empty disables it.
	PriorityField string
	// RetryDelay is the delay of every retry when Capabilities.Delay is DelayFixed.
	RetryDelay time.Duration
}

// RemoteStore is the Store of a Remote. If the broker redelivers a message because its
// acknowledgment was lost, the store acknowledges it again without delivering it.
type RemoteStore interface {
	Store
	RemoteQueues
	// Entry returns the live entry with key k, or nil.
	Entry(k ledger.Key) *Entry
	// Entries iterates over the live entries, and LiveCount returns their number for one queue.
	Entries() iter.Seq[*Entry]
	LiveCount(queue string) int
	// Transfer passes an entry to another store by calling persist, which must call persisted on
	// the shard's goroutine once the message is durable there. The store then acknowledges the
	// broker's copy and calls Shard.HandoverStarted and Shard.HandoverDone. No counter changes.
	// Transfer returns false if persist does, in which case the entry stays, or if the entry has
	// already left.
	Transfer(e *Entry, persist func(persisted func()) bool) bool
	// Segment returns the Publish.Segment of the entry's message, or 0.
	Segment(e *Entry) ledger.Key
	// Requeue returns an entry that is not in flight to its queue without consuming an attempt.
	Requeue(e *Entry)
	// Close abandons the unsettled entries when the shard moves to another owner.
	Close()
}

// RemoteQueues manages a shard's queues on a Remote.
type RemoteQueues interface {
	// Queues iterates over the queues that the shard has used and not deleted, each with the retry
	// delays used for it, in milliseconds.
	Queues() iter.Seq2[string, []int64]
	// HasQueue reports whether Queues includes the queue.
	HasQueue(queue string) bool
	// InTransit returns the number of due messages that the broker may be moving back to the queue.
	// QueueAdmin.Depth does not count them.
	InTransit(queue string) int
	// Pause sets the queue's demand to zero and calls done on the shard's goroutine once deliveries
	// have stopped. quiet is true if no message arrived in the meantime and QueueAdmin.Depth
	// includes all requeued messages.
	Pause(queue string, done func(quiet bool))
	// Bind subscribes the queue to the topic and calls done on the shard's goroutine once the
	// binding exists. Unbind removes the binding.
	Bind(queue, topic string, done func())
	Unbind(queue, topic string)
	// DeleteQueue deletes the queue from the broker, including its delayed messages and dead
	// letters.
	DeleteQueue(queue string)
	// Activity returns the state of the queue that affects how reliable its depth is.
	Activity(queue string) Activity
	// ClearTransit stops expecting delayed messages to return to the queue.
	ClearTransit(queue string)
}

// Activity describes the traffic between a shard and one queue on a remote broker.
type Activity struct {
	Arrivals  int64 // deliveries received by this shard owner
	Prefetch  int64 // maximum number of deliveries on the wire
	Receiving bool  // a delivery arrived recently
	// Unconfirmed reports a publish with an unknown result within the deduplication window.
	Unconfirmed bool
	// Transit is how long delayed messages that are due may be absent from Depth, or 0.
	Transit time.Duration
}

// CommitNotifier is the tag of a ledger metadata entry whose writer is notified when the entry is
// committed.
type CommitNotifier interface{ Committed() }

// QueueAdmin inspects a Remote's queues and manages their dead letters. Each method takes the
// queue's ledger name.
type QueueAdmin interface {
	// Depth returns the message counts of a queue. delays lists the retry delays used for the
	// queue, in milliseconds.
	Depth(ctx context.Context, queue string, delays []int64) (Depth, error)
	// BrowseDeadLetters returns the oldest n dead letters in order without removing them. If id is
	// nonzero, it searches all dead letters for that message.
	BrowseDeadLetters(ctx context.Context, queue string, n int, id protocol.MessageID) ([]StoredMessage, error)
	// ApplyDeadLetterOp redrives or discards the current dead letters, or only a.ID if it is set,
	// and returns the number affected.
	ApplyDeadLetterOp(ctx context.Context, queue string, a AdminOp) (int64, error)
}

// NoDLQ is a Remote without dead-letter queues that supplies its own error for DLQ operations.
type NoDLQ interface{ DLQError() error }

// DelayedAdmin is a Remote that can inspect and manage messages other than dead letters.
type DelayedAdmin interface {
	// BrowseDelayed returns at most n of a queue's delayed messages for each of the delays, which
	// are in milliseconds. If id is nonzero, it returns only that message.
	BrowseDelayed(ctx context.Context, queue string, delays []int64, n int, id protocol.MessageID) ([]StoredMessage, error)
	// ApplyDelayedOp releases or discards delayed messages and returns the number affected.
	ApplyDelayedOp(ctx context.Context, queue string, delays []int64, a AdminOp) (int64, error)
	// FindReady searches for a message in a queue that has no consumer.
	FindReady(ctx context.Context, queue string, id protocol.MessageID) ([]StoredMessage, error)
}

// Depth holds the broker's message counts for a queue.
type Depth struct {
	Ready   int64 // queued and not delivered
	Delayed int64 // waiting for the next attempt
	Dead    int64
	// Active is the number of consumers or of unsettled deliveries, depending on the broker. It is
	// sampled together with Ready. A nonzero value means that the queue may hold messages that the
	// other counts omit.
	Active int64
	// Unacked is the number of delivered, unsettled messages, or 0 if the broker does not report it.
	Unacked int64
}

// StoredMessage is a dead letter or another message read from a broker.
type StoredMessage struct {
	Message     *Message
	Meta        Meta
	BrokerQueue string // the name on the broker of the queue that holds the message
	// Size is the body size in bytes when Message does not include the body.
	Size int
}

// SizeBytes returns the size of the message body.
func (l *StoredMessage) SizeBytes() int { return max(l.Size, len(l.Message.Body)) }

// AdminOp describes an operation on dead letters or delayed messages.
type AdminOp struct {
	Redrive bool // redrive or release if true, discard if false
	// ID selects one message. The zero value selects all.
	ID protocol.MessageID
	// Actor identifies who requested the operation.
	Actor string
	// MarkReleased makes the shard's owner treat released messages as due, although they still
	// carry their original due time. It returns once that is durable. It is used only for delayed
	// messages.
	MarkReleased func(ctx context.Context, all []StoredMessage) error
}
