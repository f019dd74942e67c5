// Package message defines a stored message, its delivery state and its history, and encodes them as
// described in internal/storage/ledger/format.proto.
package message

import (
	"unicode/utf8"

	"github.com/cespare/xxhash/v2"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Message holds the immutable part of a message. It must not be modified after it is passed to a
// ledger, the log that stores a shard's messages.
type Message struct {
	ID          protocol.MessageID
	PublishedAt int64 // Unix nanoseconds
	Priority    uint8
	Group       string
	Headers     map[string][]string
	Body        []byte
	Publisher   string // the authenticated user, or else a self-reported name; may be empty
	History     []byte // encoded events from before this ledger accepted the message; see HistoryOf
	Edits       uint32 // number of times that an operator replaced Body
	Owner       uint32 // the PublisherHash of the user who is charged, if that is not Publisher
	Original    []byte // Body before the first edit, in an encoding defined by the dlq service
	Extra       []byte // encoded unknown fields, preserved for newer versions

	Membership Membership
	// Number identifies a message of an execution while it is on a remote broker, and is otherwise 0. It is not encoded:
	// see docs/design/remote-brokers.md#runs-commit-first.
	Number uint64
	// ParentID and ParentRoute identify the message of the same execution whose handler has sent this one, if any.
	ParentID    protocol.MessageID
	ParentRoute string
}

// Meta holds a message's mutable delivery state, such as its attempt, due time and last failure.
type Meta struct {
	Queue        string // full queue name; see package scope
	Generation   uint32 // number of times that the message was redriven
	Attempt      uint32 // 1-based number of the next delivery
	WorkerLost   uint32 // number of deliveries during which the worker disconnected
	Incomplete   uint32 // number of deliveries that ended without a final outcome
	Snoozes      uint32 // number of deliveries that were snoozed or began a grace period; it may wrap around
	Due          int64  // earliest delivery in Unix nanoseconds; 0 means immediately
	FirstFailure int64  // Unix nanoseconds; 0 if the message never failed
	LastFailure  int64
	Reason       protocol.Reason
	Error        string // see SplitError
	Source       string // subscription of the last failure
	// Spans holds the trace spans that later spans link to, in an encoding defined by the services.
	// It is empty if the message is not traced. The ledger keeps this field in memory.
	Spans   string
	History []byte // encoded events since this ledger accepted the message; see AddEvent
	// Group, if not 0, replaces GroupHash(Message.Group) as the message's FIFO ordering key in this
	// queue. It is set when the message is stored and cannot change.
	Group uint64
	// IncompatibleSince is when a worker first refused the message with protocol.Incompatible, in Unix nanoseconds.
	// Any other recorded outcome resets it to 0.
	IncompatibleSince int64
	// FinalState is 0 for a message. For the result of a finished message, it is the ledger.Counter that gives the
	// cause, and Due is when the result expires.
	FinalState uint8
	// RecordKind is 0 for a message, and otherwise holds the field of a ledger.Record.
	RecordKind uint8
	// Owner, if not 0, is charged in place of Message.Account. For a message it is set when that is stored, and cannot change.
	Owner uint32
	Extra []byte
}

// Size returns the bytes of the headers, the body and the original body, which is the size that
// counts toward quotas.
func (m *Message) Size() uint32 {
	n := len(m.Body) + len(m.Original)
	for name, values := range m.Headers {
		n += len(name)
		for _, v := range values {
			n += len(v)
		}
	}
	return uint32(n)
}

// Function returns the ID of the function that a job calls, or "" if m is not a job.
func (m *Message) Function() string {
	if values := m.Headers[protocol.HeaderFunction]; len(values) > 0 {
		return values[0]
	}
	return ""
}

// GroupHash returns the hash of a message group (FIFO ordering key), or 0 for the empty group.
// Groups with the same hash are ordered as one group.
func GroupHash(group string) uint64 {
	if group == "" {
		return 0
	}
	return max(xxhash.Sum64String(group), 1)
}

// Summary holds the message fields that a ledger keeps in memory for every queued message.
type Summary struct {
	ID        protocol.MessageID
	Size      uint32
	Group     uint64
	Priority  uint8
	Publisher uint32 // see Message.Account
	History   uint32 // bytes of Message.History
	Published uint32 // Message.PublishedAt in Unix seconds
	Expiry    int64  // see Message.Expiry
	Function  string // see Message.Function
	EndJob    string // the value of HeaderEndJob

	Membership Membership
}

// Account returns the PublisherHash of the user who is charged for m.
func (m *Message) Account() uint32 {
	if m.Owner != 0 {
		return m.Owner
	}
	return PublisherHash(m.Publisher)
}

// Summarize returns the summary of m.
func (m *Message) Summarize() Summary {
	return Summary{
		Published: unixSeconds(m.PublishedAt),
		ID:        m.ID, Size: m.Size(), Group: GroupHash(m.Group), Priority: m.Priority, Publisher: m.Account(),
		History: uint32(len(m.History)), Expiry: m.Expiry(), Function: m.Function(), EndJob: m.Header(HeaderEndJob), Membership: m.Membership,
	}
}

// PublisherHash returns the 32-bit FNV-1a hash by which quotas identify a publisher. It returns 0 only
// for the empty name.
func PublisherHash[Name string | []byte](name Name) uint32 {
	const offset, prime = 2166136261, 16777619
	if len(name) == 0 {
		return 0
	}
	hash := uint32(offset)
	for i := range len(name) {
		hash = (hash ^ uint32(name[i])) * prime
	}
	return max(hash, 1)
}

// fieldOverhead is an upper bound on the encoded size of the tags, lengths and numeric fields of a
// Meta or an Event.
const fieldOverhead = 96

// MaxEncodedSize returns an upper bound on the encoded size of m.
func (m *Meta) MaxEncodedSize() int {
	return fieldOverhead + len(m.Queue) + len(m.Reason) + len(m.Error) + len(m.Source) + len(m.Spans) + len(m.History) + len(m.Extra)
}

// Truncate shortens s to at most n bytes without splitting a rune.
func Truncate(s string, n int) string {
	if len(s) <= n {
		return s
	}
	for n > 0 && !utf8.RuneStart(s[n]) {
		n--
	}
	return s[:n]
}

func unixSeconds(nanos int64) uint32 { return uint32(nanos / 1e9) }
