package message

import (
	"bytes"
	"cmp"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/waybill-mq/waybill/internal/storage/pbwire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Append appends m to b as protobuf field 2. That is the number of the message field in both a log
// record and an item transferred between logs (internal/storage/ledger/format.proto).
func Append(b []byte, m *Message) []byte {
	b, start := pbwire.BeginNested(b, 2)
	b = pbwire.AppendPresent(b, 1, m.ID[:])
	b = pbwire.AppendFixed(b, 2, uint64(m.PublishedAt))
	b = pbwire.AppendUint(b, 3, uint64(m.Priority))
	b = pbwire.AppendString(b, 4, m.Group)
	for name, values := range m.Headers {
		b = appendHeader(b, name, values)
	}
	b = pbwire.AppendString(b, 6, m.Body)
	b = pbwire.AppendString(b, 7, m.History)
	b = pbwire.AppendString(b, 8, m.Publisher)
	b = pbwire.AppendUint(b, 9, uint64(m.Edits))
	b = pbwire.AppendString(b, 10, m.Original)
	b = m.Membership.appendTo(b)
	if m.ParentRoute != "" {
		b = pbwire.AppendPresent(b, 14, m.ParentID[:])
		b = pbwire.AppendString(b, 15, m.ParentRoute)
	}
	b = pbwire.AppendUint(b, 16, uint64(m.Owner))
	b = append(b, m.Extra...)
	return pbwire.EndNested(b, start)
}

// Encode returns m in the form that Decode reads.
func Encode(m *Message) []byte { return Append(nil, m)[1+pbwire.LengthBytes:] }

func appendHeader(b []byte, name string, values []string) []byte {
	b, start := pbwire.BeginNested(b, 5)
	b = pbwire.AppendPresent(b, 1, name)
	for _, v := range values {
		b = pbwire.AppendPresent(b, 2, v)
	}
	return pbwire.EndNested(b, start)
}

// Decode decodes a message. The result does not alias b.
func Decode(b []byte) (*Message, error) {
	m := &Message{}
	f := pbwire.NewReader(b)
	for f.Next() {
		switch f.Num {
		case 1:
			m.ID = protocol.MessageID(f.Fixed(16))
		case 2:
			m.PublishedAt = int64(f.Uint())
		case 3:
			m.Priority = uint8(f.Uint())
		case 4:
			m.Group = string(f.Slice())
		case 5:
			m.decodeHeader(&f)
		case 6:
			m.Body = bytes.Clone(f.Slice())
		case 7:
			m.History = bytes.Clone(f.Slice())
		case 8:
			m.Publisher = string(f.Slice())
		case 9:
			m.Edits = f.Uint32()
		case 10:
			m.Original = bytes.Clone(f.Slice())
		case 11, 12, 13:
			decodeMembership(&m.Membership, &f)
		case 14:
			m.ParentID = protocol.MessageID(f.Fixed(16))
		case 15:
			m.ParentRoute = string(f.Slice())
		case 16:
			m.Owner = f.Uint32()
		default:
			m.Extra = append(m.Extra, f.Raw...)
		}
	}
	return m, f.Err
}

func (m *Message) decodeHeader(f *pbwire.Reader) {
	var name string
	var values []string
	h := pbwire.NewReader(f.Slice())
	for h.Next() {
		switch h.Num {
		case 1:
			name = string(h.Slice())
		case 2:
			values = append(values, string(h.Slice()))
		}
	}
	if h.Err != nil {
		f.Fail(h.Err)
		return
	}
	if m.Headers == nil {
		m.Headers = make(map[string][]string, 4)
	}
	m.Headers[name] = values
}

// DecodeSummary decodes only the summary of an encoded message.
func DecodeSummary(b []byte) (m Summary, err error) {
	f := pbwire.NewReader(b)
	for f.Next() {
		switch f.Num {
		case 1:
			m.ID = protocol.MessageID(f.Fixed(16))
		case 2:
			m.Published = unixSeconds(int64(f.Uint()))
		case 3:
			m.Priority = uint8(f.Uint())
		case 4:
			m.Group = GroupHash(string(f.Slice()))
		case 5:
			m.decodeHeader(&f)
		case 6, 10:
			m.Size += uint32(len(f.Slice()))
		case 7:
			m.History = uint32(len(f.Slice()))
		case 8:
			m.Publisher = cmp.Or(m.Publisher, PublisherHash(f.Slice()))
		case 16:
			m.Publisher = f.Uint32()
		case 11, 12, 13:
			decodeMembership(&m.Membership, &f)
		}
	}
	return m, f.Err
}

func (m *Summary) decodeHeader(f *pbwire.Reader) {
	h, isExpiry, isFunction, isEndJob := pbwire.NewReader(f.Slice()), false, false, false
	for h.Next() {
		m.Size += uint32(len(h.Bytes))
		if isExpiry {
			m.Expiry = parseExpiry(string(h.Bytes))
		}
		if isFunction {
			m.Function = string(h.Bytes)
		}
		if isEndJob {
			m.EndJob = string(h.Bytes)
		}
		isEndJob = h.Num == 1 && string(h.Bytes) == HeaderEndJob
		isFunction = h.Num == 1 && string(h.Bytes) == protocol.HeaderFunction
		isExpiry = h.Num == 1 && string(h.Bytes) == protocol.HeaderExpiresAt
	}
	if h.Err != nil {
		f.Fail(h.Err)
	}
}

// AppendMeta appends m as field num.
func AppendMeta(b []byte, num protowire.Number, m *Meta) []byte {
	b, start := pbwire.BeginNested(b, num)
	b = pbwire.AppendString(b, 1, m.Queue)
	b = pbwire.AppendUint(b, 2, uint64(m.Generation))
	b = pbwire.AppendUint(b, 3, uint64(m.Attempt))
	b = pbwire.AppendUint(b, 4, uint64(m.WorkerLost))
	b = pbwire.AppendUint(b, 5, uint64(m.Incomplete))
	b = pbwire.AppendFixed(b, 6, uint64(m.Due))
	b = pbwire.AppendFixed(b, 7, uint64(m.FirstFailure))
	b = pbwire.AppendFixed(b, 8, uint64(m.LastFailure))
	b = pbwire.AppendString(b, 9, m.Reason)
	b = pbwire.AppendString(b, 10, m.Error)
	b = pbwire.AppendString(b, 11, m.Source)
	b = pbwire.AppendString(b, 12, m.Spans)
	b = pbwire.AppendString(b, 13, m.History)
	b = pbwire.AppendFixed(b, 14, m.Group)
	b = pbwire.AppendFixed(b, 28, uint64(m.IncompatibleSince))
	b = pbwire.AppendUint(b, 29, uint64(m.Snoozes))
	b = pbwire.AppendUint(b, 30, uint64(m.FinalState))
	b = pbwire.AppendUint(b, 31, uint64(m.RecordKind))
	b = pbwire.AppendUint(b, 32, uint64(m.Owner))
	b = append(b, m.Extra...)
	return pbwire.EndNested(b, start)
}

// fieldSegment is the field of Meta.Segment. It is held in Meta.Extra, which a ledger keeps in memory only
// for the few entries that have it.
const fieldSegment = 15

// SetSegment records the position of a message in a FIFO queue that spans several stores. It replaces an earlier value.
func (m *Meta) SetSegment(id uint64) {
	var earlier []byte
	if before := m.Segment(); before != 0 {
		earlier = pbwire.AppendFixed(nil, fieldSegment, before)
	}
	m.Extra = pbwire.AppendFixed(bytes.Replace(m.Extra, earlier, nil, 1), fieldSegment, id) // Replace returns a copy
}

// Segment returns the value that was passed to SetSegment, or 0.
func (m *Meta) Segment() uint64 {
	for f := pbwire.NewReader(m.Extra); f.Next(); {
		if f.Num == fieldSegment {
			return f.Uint()
		}
	}
	return 0
}

// Interner converts bytes to a string, reusing an existing string where possible.
type Interner func([]byte) string

// DecodeMeta decodes a Meta, passing its queue name through intern. The result does not alias b.
func DecodeMeta(b []byte, intern Interner) (m Meta, err error) {
	f := pbwire.NewReader(b)
	for f.Next() {
		switch f.Num {
		case 1:
			m.Queue = intern(f.Slice())
		case 2:
			m.Generation = f.Uint32()
		case 3:
			m.Attempt = f.Uint32()
		case 4:
			m.WorkerLost = f.Uint32()
		case 5:
			m.Incomplete = f.Uint32()
		case 6:
			m.Due = int64(f.Uint())
		case 7:
			m.FirstFailure = int64(f.Uint())
		case 8:
			m.LastFailure = int64(f.Uint())
		case 9:
			m.Reason = protocol.Reason(f.Slice())
		case 10:
			m.Error = string(f.Slice())
		case 11:
			m.Source = string(f.Slice())
		case 12:
			m.Spans = string(f.Slice())
		case 13:
			m.History = bytes.Clone(f.Slice())
		case 14:
			m.Group = f.Uint()
		case 28:
			m.IncompatibleSince = int64(f.Uint())
		case 29:
			m.Snoozes = f.Uint32()
		case 30:
			m.FinalState = uint8(f.Uint())
		case 31:
			m.RecordKind = uint8(f.Uint())
		case 32:
			m.Owner = f.Uint32()
		default:
			m.Extra = append(m.Extra, f.Raw...)
		}
	}
	return m, f.Err
}

// NoIntern is an Interner that always allocates.
func NoIntern(b []byte) string { return string(b) }
