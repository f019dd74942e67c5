package ledger

import (
	"math"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Key identifies an entry within its ledger. It is the ordinal (running number) of the log record
// that first stored the entry, so keys are in arrival order. Compaction preserves keys.
type Key uint64

// Entry is the in-memory state of a live message in one queue. Only the ledger modifies it, except
// for OwnerTag and OwnerState. The message and its complete delivery state (message.Meta) are stored
// in frames, the log messages that each hold one commit.
//
// The size of Entry determines the memory use of a backlog. State that a message does not need while
// it waits for its first delivery belongs in entryExtension.
type Entry struct {
	Key        Key
	ID         protocol.MessageID
	Queue      *Queue
	Due        int64
	Generation uint32
	Attempt    uint32
	Group      uint64 // hash of the message group: Meta.Group if set, otherwise from Message.Group
	Size       uint32 // bytes of headers and body
	Priority   uint8  // copy of Message.Priority
	Decided    bool   // The entry is being transferred to another ledger and must not be delivered.
	Unique     bool   // The entry holds the key Meta.UniqueKey.
	OwnerTag   uint8  // for use by the ledger's Owner; unlike SetOwnerState, it needs no allocation

	flags      flags
	nth        uint16 // This is the entry's index among the queues of the record that stores its message.
	detailSize uint16 // see state.setDetailSize
	function   uint16 // see functionTable
	publisher  uint32 // see message.PublisherHash
	index      uint32 // record index within at
	at         *frame // frame with the record that stores the entry's message

	extension *entryExtension // nil if all its fields are zero; access it through the methods of Entry
}

// entryExtension holds the fields that are zero in most entries of a backlog.
type entryExtension struct {
	ownerState any
	body       *body
	handover   *handover
	failures   Failures
	metaAt     *frame
	metaIndex  uint32 // record index within metaAt
}

// Failures holds the fields of message.Meta that describe unsuccessful deliveries and stay in memory.
type Failures struct {
	FirstFailure int64
	WorkerLost   uint16 // this and Incomplete are limited to wire.MaxRedeliveries
	Incomplete   uint16
	Snoozes      uint32
}

// noExtension provides the values of an entry without an extension. It is never modified.
var noExtension entryExtension

// readExtension returns e's extension, which the caller must not modify.
func (e *Entry) readExtension() *entryExtension {
	if e.extension == nil {
		return &noExtension
	}
	return e.extension
}

// editExtension applies change to e's extension, which it allocates and releases as needed.
func (e *Entry) editExtension(change func(*entryExtension)) {
	if e.extension == nil {
		e.extension = new(entryExtension)
	}
	change(e.extension)
	if *e.extension == (entryExtension{}) {
		e.extension = nil
	}
}

// OwnerState returns the value that was passed to SetOwnerState, or nil.
func (e *Entry) OwnerState() any { return e.readExtension().ownerState }

// SetOwnerState attaches a value of the ledger's Owner to e. A value other than nil can add 64 bytes
// to the entry.
func (e *Entry) SetOwnerState(v any) {
	if v != nil || e.OwnerState() != nil {
		e.editExtension(func(x *entryExtension) { x.ownerState = v })
	}
}

// Failures returns the summary of e's unsuccessful deliveries, which is zero if there were none.
func (e *Entry) Failures() Failures { return e.readExtension().failures }

// SetFailures copies the fields of Failures from m. It is exported for entries that belong to no
// ledger, such as those of remote brokers.
func (e *Entry) SetFailures(m *message.Meta) {
	if f := (Failures{m.FirstFailure, uint16(min(m.WorkerLost, math.MaxUint16)), uint16(min(m.Incomplete, math.MaxUint16)), m.Snoozes}); f != e.Failures() {
		e.editExtension(func(x *entryExtension) { x.failures = f })
	}
}

// body returns e's cached message, or nil.
func (e *Entry) body() *body { return e.readExtension().body }

func (e *Entry) setBody(b *body) { e.editExtension(func(x *entryExtension) { x.body = b }) }

// handover returns e's transfer to another ledger, or nil if e is not decided.
func (e *Entry) handover() *handover { return e.readExtension().handover }

// metaAt returns the frame with the newest change to e's Meta, or nil if the Meta has not changed
// since e.at.
func (e *Entry) metaAt() *frame { return e.readExtension().metaAt }

// unpinMeta releases the frame e.metaAt, if there is one.
func (e *Entry) unpinMeta() {
	if at := e.metaAt(); at != nil {
		at.unpin()
		e.editExtension(func(x *entryExtension) { x.metaAt, x.metaIndex = nil, 0 })
	}
}

type flags uint16

const (
	flagRemoving      flags = 1 << iota // the entry's removal or transfer is waiting for a commit
	flagRemoved                         // finished or transferred, and no longer in the ledger
	flagMetaInMemory                    // the complete Meta is available without a read
	flagGroupOverride                   // Group comes from Meta.Group
	flagOwnerOverride                   // publisher comes from Meta.Owner
	flagResult                          // see results.go
	flagSharedBody                      // Entries in other queues may share the message.
	flagRecord                          // see Record
	flagAsPublished                     // see Entry.IsAsPublished
	flagSettling                        // the message was passed to Ledger.Settle
	flagPlain                           // see isPlain
	flagEndJob                          // see Ledger.EndJob
	flagOutput                          // This and the following flags hold a message.Membership.
	flagOutermost
	flagJoinNumbers
)

func (f flags) has(one flags) bool { return f&one != 0 }

// IsAsPublished reports whether e was published to this ledger, not transferred or adopted, and has kept its first Meta.
// Compaction discards this information, so the result can be false for such an entry unless it is recent.
func (e *Entry) IsAsPublished() bool { return e.flags.has(flagAsPublished) }

// IsMessage reports whether e is neither a result nor a Record.
func (e *Entry) IsMessage() bool { return !e.flags.has(flagResult | flagRecord) }

// handover holds the destination and progress of an entry's transfer to another ledger. An entry in
// handover is called decided.
type handover struct {
	dest   string
	number uint64
	meta   *message.Meta // complete Meta; nil if it must be read from the log
	state  handoverState
}
