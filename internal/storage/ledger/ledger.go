package ledger

import (
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Queue holds a ledger's state for one queue.
type Queue struct {
	Name       string
	Live       int64 // number of entries, including those being transferred
	Bytes      int64
	Counters   QueueCounters
	OwnerState any // for use by the ledger's Owner

	functions *functionTable // nil until the first job

	keys     keySet
	byID     *idIndex // nil until it is needed
	settling int32    // entries with flagSettling
	position int32    // in state.byExecution

	// owner is charged for the queue's memory. It is the owner of its execution, or else of its first message.
	owner      uint32
	plain      int32  // entries with flagPlain
	countersAt *frame // oldest frame needed to restore Counters
	deltaBatch uint64 // This is the serial number of the last commit batch that increments the queue's counters.
	deltaIndex int    // This is the index of the queue's increments in that batch.
}

// Options configures Open.
type Options struct {
	// Conn must have its reconnect buffer disabled. Otherwise the NATS client would resend old
	// commits after reconnecting.
	Conn *nats.Conn
	// Stream is the stream that holds the log. Name is the ledger's name, a single subject token
	// such as router-03.
	Stream, Name string
	// Owner is the name of the instance. It is recorded for diagnostics only.
	Owner string
	// BodyCache limits the message bodies kept in memory and is shared by the ledgers of a process.
	// If it is nil, the ledger uses a private cache of 64 MiB.
	BodyCache *BodyCache
	// Reporter, if set, is notified when the ledger's backlog changes significantly.
	Reporter *LoadReporter
	// Throttle, if set, paces messages transferred from other ledgers so that they do not fill the
	// storage faster than compaction frees it. See lease.Manager.Throttle.
	Throttle *Throttle
	// SweepTrigger, if set, is the Compactor.Trigger of the ledger's stream.
	SweepTrigger *SweepTrigger
	// Preload, if set, saves replaying the older part of the log. See lease.Manager.TakePreload.
	Preload *Preload
	// AcceptLoss opens a corrupt ledger by skipping the unreadable records. If it is false, Open
	// returns a *CorruptionError.
	AcceptLoss bool
	// Gate provides the mesh's format level, which is stored in every commit and determines the record
	// kinds that may be written. If it is nil, the level is format.Oldest.
	Gate *format.Gate
	// PausedUntil, if not nil, opens the ledger only for inspection. It then never calls Owner.Tick, commits nothing and
	// takes no part in handovers, so operations that wait for a commit must not be started. When the channel is closed, the
	// ledger closes with ErrResumed, which discards whatever its owner has staged.
	PausedUntil <-chan struct{}
	// Logger receives the log records, to which the ledger adds its name. If it is nil, they are
	// discarded.
	Logger *slog.Logger
	// Now returns the current time. The default is time.Now.
	Now func() time.Time
}

// Owner is the service logic attached to an open ledger. All methods are called from the ledger's
// goroutine, and only they may call the methods of Ledger.
type Owner[E any] interface {
	Hooks
	// Handle receives the events passed to Running.Send, in order.
	Handle(events []E)
}

// Hooks holds the methods of an Owner that do not depend on its event type.
type Hooks interface {
	// Opened is called once, after replay and before any other method. l.Entries returns the
	// recovered entries.
	Opened(l *Ledger)
	// Committed is called for each record that the ledger had staged (queued for a commit), after
	// the record is committed and applied. c is only valid during the call. Records rewritten by
	// compaction are not reported.
	Committed(c *Commit)
	// Loaded delivers the message and complete Meta requested with Ledger.Load. m is nil if the
	// entry was removed in the meantime. err is a *CorruptionError if the entry cannot be read.
	Loaded(e *Entry, m *message.Message, meta message.Meta, err error)
	// Incoming is called before a handover from another ledger is accepted. It may modify meta. If
	// it returns an error, the message stays with the sender, which retries later.
	Incoming(m *message.Message, meta *message.Meta) error
	// Tick is called in every turn of the event loop. It returns the time by which it must be
	// called again, or zero to wait for the next event.
	Tick(now time.Time) time.Time
	// Closed is the last call. err is nil after Running.Stop and ErrStale after another owner has
	// opened the ledger. tags holds the tag arguments of the operations, such as Ledger.Accept,
	// whose records were certainly not written. The outcome of a commit in progress is unknown and
	// is not reported.
	Closed(err error, tags []any)
}

// Classifier is an optional interface of an Owner that indexes entries by parts of their Meta that do
// not stay in memory. It saves reading the log a second time after replay.
type Classifier interface {
	// Classify returns the initial OwnerState of a new entry. It is also called during replay, before
	// Opened, so it must depend only on meta and on the function that a job calls.
	Classify(meta *message.Meta, function string) any
}

// Commit describes one committed record.
type Commit struct {
	Kind      Kind
	Entries   []*Entry         // for KindAccept, one per destination queue, in order; otherwise the affected entry
	Message   *message.Message // set for KindAccept
	Seq       uint64           // stream sequence of the frame
	Duplicate bool             // KindAccept: a duplicate publish was not stored; ID and Seq refer to the original
	Peer      string           // the other ledger of a handover: its sender for KindAccept, and its destination for KindDone
	ID        protocol.MessageID
	Tag       any
}

// Kind is the type of a record. The values are stored on disk and must never be reused.
type Kind uint8

// Record kinds that are reported to the owner.
const (
	KindAccept   Kind = 2
	KindUpdate   Kind = 4 // changes an entry's Meta
	KindDecide   Kind = 5 // changes an entry's Meta and starts its handover
	KindSettle   Kind = 6 // removes an entry
	KindDone     Kind = 7 // removes an entry whose handover has finished
	KindMetadata Kind = 8
)

// Record kinds that are internal to the ledger.
const (
	kindEpoch       Kind = 1  // starts a new owner's epoch
	kindRewrite     Kind = 3  // an entry's complete state, rewritten by compaction
	kindCounts      Kind = 9  // increments a queue's counters
	kindBarrier     Kind = 10 // no-op that takes the log position of a timed-out commit, so that it cannot be written later
	kindDeleteQueue Kind = 11 // This kind deletes an empty queue and adds its counters to the totals of deleted queues.

	// The following kinds are table records. Each is a snapshot of one part of the state and
	// replaces the earlier records for that part.
	kindSecret   Kind = 16
	kindSender   Kind = 17
	kindReceiver Kind = 18
	kindCounters Kind = 19
	kindDedup    Kind = 20
)

// kindInfo describes a record kind.
type kindInfo struct {
	known bool
	// feature must be enabled before Ledger.stageRecord accepts the kind. Every kind that was added after
	// format.Oldest needs one, because earlier builds cannot open a log that contains it.
	feature format.Feature
}

// kinds lists the record kinds that this build reads.
var kinds = [256]kindInfo{
	kindEpoch: {known: true}, KindAccept: {known: true}, kindRewrite: {known: true}, KindUpdate: {known: true},
	KindDecide: {known: true}, KindSettle: {known: true}, KindDone: {known: true}, KindMetadata: {known: true},
	kindCounts: {known: true}, kindBarrier: {known: true}, kindDeleteQueue: {known: true}, kindSecret: {known: true},
	kindSender: {known: true}, kindReceiver: {known: true}, kindCounters: {known: true}, kindDedup: {known: true},
}
