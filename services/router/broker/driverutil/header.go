package driverutil

import (
	"crypto/sha256"
	"hash/crc32"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Headers that Waybill adds to messages on a broker, in addition to protocol.HeaderAttempt. A
// message that lacks HeaderPublished, or whose HeaderChecksum does not match its body, is treated
// as an external message (written by a program other than Waybill), and these headers are ignored.
const (
	HeaderPublished    = "Waybill-Published-At"
	HeaderChecksum     = "Waybill-Checksum"
	HeaderWorkerLost   = "Waybill-Worker-Lost"
	HeaderIncomplete   = "Waybill-Incomplete"
	HeaderSnoozes      = "Waybill-Snoozes"
	HeaderIncompatible = "Waybill-Incompatible-Since"
	HeaderDue          = "Waybill-Due"
	HeaderFirstFailure = "Waybill-First-Failure"
	HeaderLastFailure  = "Waybill-Last-Failure"
	HeaderReason       = "Waybill-Reason"
	HeaderError        = protocol.HeaderError
	HeaderSource       = "Waybill-Source"
	HeaderSpans        = "Waybill-Spans"
	HeaderHistory      = "Waybill-History"
	HeaderQueue        = "Waybill-Queue" // the source queue of a dead letter
	HeaderCopy         = "Waybill-Copy"
	HeaderSegment      = "Waybill-Segment"
	HeaderNumber       = "Waybill-Number"
	HeaderEmittedBy    = "Waybill-Emitted-By" // the ID of the parent message, a space and its route
)

// jobHeaders lists the Waybill headers that a client sets when it enqueues a job.
var jobHeaders = map[string]bool{protocol.HeaderFunction: true, protocol.HeaderNamespace: true, protocol.HeaderReceipt: true}

// meshHeaders lists the headers that only Waybill sets.
var meshHeaders = map[string]bool{
	protocol.HeaderAttempt: true, protocol.HeaderGeneration: true, protocol.HeaderGroup: true, HeaderChecksum: true,
	HeaderPublished: true, HeaderWorkerLost: true, HeaderIncomplete: true, HeaderDue: true, HeaderFirstFailure: true, HeaderLastFailure: true, HeaderReason: true,
	HeaderError: true, HeaderSource: true, HeaderSpans: true, HeaderHistory: true, HeaderQueue: true, HeaderCopy: true, HeaderSegment: true, HeaderSnoozes: true,
	HeaderIncompatible: true, HeaderNumber: true, HeaderEmittedBy: true,
}

// IsMeshHeader reports whether only Waybill sets the named header.
func IsMeshHeader(name string) bool { return meshHeaders[name] }

// IsPublisherHeader reports whether a header belongs to the publisher. own is false for an external
// message, which may have only the headers that a publisher is allowed to set.
func IsPublisherHeader(name, value string, own bool) bool {
	switch {
	case meshHeaders[name], name == protocol.HeaderMessageID:
		return false
	case own && (jobHeaders[name] || name == protocol.HeaderExpiresAt || name == protocol.HeaderLabels || name == message.HeaderEndJob):
		return true
	case own && (name == clientwire.HeaderSkipped || name == clientwire.HeaderSignal):
		return protocol.CheckHeaderValue(name, value) == nil
	}
	lower := strings.ToLower(name)
	return !strings.HasPrefix(lower, "waybill-") && lower != "nats-msg-id" && IsValidHeader(name, value)
}

// IsValidHeader reports whether the header can be sent over NATS.
func IsValidHeader(name, value string) bool {
	// Brokers add reserved headers to every message, so check for those first to avoid building an
	// error.
	return !protocol.ReservedHeader(name) && protocol.CheckHeaders(map[string][]string{name: {value}}) == nil
}

// Checksum returns the CRC-32 of body in hexadecimal. It ties Waybill's headers to one body.
// Without it, if a program copied the headers of a consumed message to new messages, all of them
// would look like duplicates and only the first would be handled.
func Checksum(body []byte) string { return strconv.FormatUint(uint64(crc32.ChecksumIEEE(body)), 16) }

// ChecksumMatches reports whether checksum is empty or is the Checksum of body. A driver omits the
// checksum when it decodes a listing that has no bodies.
func ChecksumMatches(checksum string, body []byte) bool {
	return checksum == "" || checksum == Checksum(body)
}

// NewID returns a new ID for an external message that cannot be distinguished from identical ones.
func NewID() protocol.MessageID { return meshtime.NewID(meshtime.Now()) }

// ExternalID derives the ID of an external message from content that is the same on every delivery.
func ExternalID(content []byte) protocol.MessageID {
	sum := sha256.Sum256(content)
	id := uuid.UUID(sum[:16])
	id[6], id[8] = id[6]&0x0f|0x80, id[8]&0x3f|0x80 // UUID version 8
	return id
}

// ParseTime parses an RFC 3339 time into Unix nanoseconds. It returns 0 for invalid input.
func ParseTime(text string) int64 {
	if text == "" { // avoid allocating a parse error
		return 0
	}
	at, err := time.Parse(time.RFC3339Nano, text)
	if err != nil {
		return 0
	}
	return at.UnixNano()
}

// ParseSegment parses an Outgoing.Segment value. It returns 0 for invalid input.
func ParseSegment(text string) uint64 {
	if text == "" {
		return 0
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0
	}
	return n
}

// ParseCount parses a non-negative counter. It returns 0 for invalid input.
func ParseCount(text string) uint32 {
	if n := ParseSegment(text); n <= math.MaxInt32 {
		return uint32(n)
	}
	return 0
}

// ItemHeaders returns the values of HeaderNumber and HeaderEmittedBy for m. An empty value means no header.
func ItemHeaders(m *message.Message) (number, emittedBy string) {
	if m.Number != 0 {
		number = strconv.FormatUint(m.Number, 10)
	}
	if m.ParentRoute != "" {
		emittedBy = m.ParentID.String() + " " + m.ParentRoute
	}
	return number, emittedBy
}

// ParseItemHeaders reverses ItemHeaders. It ignores an invalid value.
func ParseItemHeaders(m *message.Message, number, emittedBy string) {
	m.Number = ParseSegment(number)
	if text, route, found := strings.Cut(emittedBy, " "); found {
		if id, err := uuid.Parse(text); err == nil {
			m.ParentID, m.ParentRoute = id, route
		}
	}
}
