package message

import "github.com/waybill-mq/waybill/internal/storage/pbwire"

// OutermostJoin is the number of the join whose message is the final stage of an execution.
const OutermostJoin = 1

// Membership relates a message to the joins of its execution, which are numbered. The number 0 means none. Only a
// router sets these fields.
type Membership struct {
	Join     uint64 // the nearest join that waits for the message
	Consumes uint64 // the join whose results the message reads
	IsOutput bool   // the message's result is that of the execution
}

// NeedsResult reports whether a join or the execution needs the message's result.
func (m Membership) NeedsResult() bool { return m.Join != 0 || m.IsOutput }

func (m Membership) appendTo(b []byte) []byte {
	b = pbwire.AppendUint(b, 11, m.Join)
	b = pbwire.AppendUint(b, 12, m.Consumes)
	if m.IsOutput {
		b = pbwire.AppendUint(b, 13, 1)
	}
	return b
}

func decodeMembership(m *Membership, f *pbwire.Reader) {
	switch f.Num {
	case 11:
		m.Join = f.Uint()
	case 12:
		m.Consumes = f.Uint()
	case 13:
		m.IsOutput = f.Uint() != 0
	}
}
