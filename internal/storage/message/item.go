package message

import (
	"bytes"

	"github.com/waybill-mq/waybill/internal/storage/pbwire"
)

// The fields of an item. They are held in Meta.Extra, so that other messages do not pay for them.
const (
	fieldRun         = 40
	fieldCancelledBy = 41
)

// SetRun marks a message whose router shard keeps a record of its absence. run is the start time of its execution in
// Unix milliseconds, which separates executions that reuse an id. An existing mark is kept.
func (m *Meta) SetRun(run int64) {
	if run != 0 && m.Run() == 0 {
		m.Extra = pbwire.AppendUint(bytes.Clone(m.Extra), fieldRun, uint64(run))
	}
}

// Run returns the value that was passed to SetRun, or 0.
func (m *Meta) Run() int64 {
	for f := pbwire.NewReader(m.Extra); f.Next(); {
		if f.Num == fieldRun {
			return int64(f.Uint())
		}
	}
	return 0
}

// SetCancelled marks a delayed message that returns to its router shard only to be discarded. actor may be empty.
func (m *Meta) SetCancelled(actor string) {
	m.Extra = pbwire.AppendPresent(bytes.Clone(m.Extra), fieldCancelledBy, []byte(actor))
}

// Cancelled reports whether SetCancelled was called, and returns its argument.
func (m *Meta) Cancelled() (actor string, isCancelled bool) {
	for f := pbwire.NewReader(m.Extra); f.Next(); {
		if f.Num == fieldCancelledBy {
			return string(f.Slice()), true
		}
	}
	return "", false
}
