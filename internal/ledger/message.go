package ledger

import (
	"bytes"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// size returns the bytes of the headers and body, which is the size that counts toward quotas.
func (m *Message) size() uint32 {
	n := len(m.Body)
	for name, values := range m.Headers {
		n += len(name)
		for _, v := range values {
			n += len(v)
		}
	}
	return uint32(n)
}

// GroupHash returns the hash that an entry stores for its message group, or 0 for the empty group.
// Groups with the same hash are ordered as one group.
func GroupHash(group string) uint64 {
	if group == "" {
		return 0
	}
	return max(xxhash.Sum64String(group), 1)
}

// summary holds the message fields that are copied into an Entry.
type summary struct {
	id       protocol.MessageID
	size     uint32
	group    uint64
	priority uint8
}

func (m *Message) summarize() summary {
	return summary{id: m.ID, size: m.size(), group: GroupHash(m.Group), priority: m.Priority}
}

// appendMessage appends m as field 2, its number in both Record and Item.
func appendMessage(b []byte, m *Message) []byte {
	b, start := beginNested(b, 2)
	b = appendPresent(b, 1, m.ID[:])
	b = appendFixed(b, 2, uint64(m.PublishedAt))
	b = appendUint(b, 3, uint64(m.Priority))
	b = appendString(b, 4, m.Group)
	for name, values := range m.Headers {
		b = appendHeader(b, name, values)
	}
	b = appendString(b, 6, m.Body)
	b = appendString(b, 7, m.History)
	b = appendString(b, 8, m.Publisher)
	b = append(b, m.Extra...)
	return endNested(b, start)
}

func appendHeader(b []byte, name string, values []string) []byte {
	b, start := beginNested(b, 5)
	b = appendPresent(b, 1, name)
	for _, v := range values {
		b = appendPresent(b, 2, v)
	}
	return endNested(b, start)
}

// decodeMessage decodes a message. The result does not alias b.
func decodeMessage(b []byte) (*Message, error) {
	m := &Message{}
	f := walk(b)
	for f.next() {
		switch f.num {
		case 1:
			m.ID = protocol.MessageID(f.fixed(16))
		case 2:
			m.PublishedAt = int64(f.uint())
		case 3:
			m.Priority = uint8(f.uint())
		case 4:
			m.Group = string(f.slice())
		case 5:
			m.decodeHeader(&f)
		case 6:
			m.Body = bytes.Clone(f.slice())
		case 7:
			m.History = bytes.Clone(f.slice())
		case 8:
			m.Publisher = string(f.slice())
		default:
			m.Extra = append(m.Extra, f.raw...)
		}
	}
	return m, f.err
}

func (m *Message) decodeHeader(f *fields) {
	var name string
	var values []string
	h := walk(f.slice())
	for h.next() {
		switch h.num {
		case 1:
			name = string(h.slice())
		case 2:
			values = append(values, string(h.slice()))
		}
	}
	if h.err != nil {
		f.fail(h.err)
		return
	}
	if m.Headers == nil {
		m.Headers = make(map[string][]string, 4)
	}
	m.Headers[name] = values
}

// decodeSummary decodes only the summary of an encoded message.
func decodeSummary(b []byte) (m summary, err error) {
	f := walk(b)
	for f.next() {
		switch f.num {
		case 1:
			m.id = protocol.MessageID(f.fixed(16))
		case 3:
			m.priority = uint8(f.uint())
		case 4:
			m.group = GroupHash(string(f.slice()))
		case 5:
			h := walk(f.slice())
			for h.next() {
				m.size += uint32(len(h.bytes))
			}
			if h.err != nil {
				f.fail(h.err)
			}
		case 6:
			m.size += uint32(len(f.slice()))
		}
	}
	return m, f.err
}

func appendMeta(b []byte, num protowire.Number, m *Meta) []byte {
	b, start := beginNested(b, num)
	b = appendString(b, 1, m.Queue)
	b = appendUint(b, 2, uint64(m.Generation))
	b = appendUint(b, 3, uint64(m.Attempt))
	b = appendUint(b, 4, uint64(m.WorkerLost))
	b = appendUint(b, 5, uint64(m.Incomplete))
	b = appendFixed(b, 6, uint64(m.Due))
	b = appendFixed(b, 7, uint64(m.FirstFailure))
	b = appendFixed(b, 8, uint64(m.LastFailure))
	b = appendString(b, 9, m.Reason)
	b = appendString(b, 10, m.Error)
	b = appendString(b, 11, m.Source)
	b = appendString(b, 12, m.Spans)
	b = appendString(b, 13, m.History)
	b = appendFixed(b, 14, m.Group)
	b = append(b, m.Extra...)
	return endNested(b, start)
}

// interner converts bytes to a string, reusing an existing string where possible.
type interner func([]byte) string

func decodeMeta(b []byte, intern interner) (m Meta, err error) {
	f := walk(b)
	for f.next() {
		switch f.num {
		case 1:
			m.Queue = intern(f.slice())
		case 2:
			m.Generation = f.uint32()
		case 3:
			m.Attempt = f.uint32()
		case 4:
			m.WorkerLost = f.uint32()
		case 5:
			m.Incomplete = f.uint32()
		case 6:
			m.Due = int64(f.uint())
		case 7:
			m.FirstFailure = int64(f.uint())
		case 8:
			m.LastFailure = int64(f.uint())
		case 9:
			m.Reason = protocol.Reason(f.slice())
		case 10:
			m.Error = string(f.slice())
		case 11:
			m.Source = string(f.slice())
		case 12:
			m.Spans = string(f.slice())
		case 13:
			m.History = bytes.Clone(f.slice())
		case 14:
			m.Group = f.uint()
		default:
			m.Extra = append(m.Extra, f.raw...)
		}
	}
	return m, f.err
}

// fitsInEntry reports whether m can be restored from an entry without reading the log.
func (m *Meta) fitsInEntry() bool {
	return m.LastFailure == 0 && m.Reason == "" && m.Error == "" && m.Source == "" && len(m.History) == 0 && m.Group == 0 && len(m.Extra) == 0
}

// noIntern is an interner that always allocates.
func noIntern(b []byte) string { return string(b) }
