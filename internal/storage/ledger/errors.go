package ledger

import (
	"errors"
	"fmt"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// ErrStale is the error with which a ledger closes after another owner has opened it.
var ErrStale = errors.New("ledger: fenced by a newer owner")

// ErrResumed is the error with which a ledger closes at the end of Options.PausedUntil. It must be opened again.
var ErrResumed = errors.New("ledger: the pause has ended")

// ErrNewerFormat is wrapped by the error for a log that has a frame of a higher format level or a record
// of an unknown kind. Such a log is intact, so Options.AcceptLoss does not apply.
var ErrNewerFormat = protocol.Errorf(protocol.CodeUnsupported,
	"the message log was written by a newer version of Waybill and is intact: run the newer version")

// errStopped is the cancellation cause of a closed ledger's context.
var errStopped = errors.New("ledger: stopped")

// CorruptionError reports missing or unreadable records in a ledger's log. When Open returns it,
// the stream has not been modified. Options.AcceptLoss opens the ledger without the affected
// records.
type CorruptionError struct {
	Ledger string
	Seq    uint64 // Seq is the stream sequence, or 0 if no single log message is affected.
	First  uint64 // First and Last are the running numbers of the affected records, or 0 if unknown.
	Last   uint64
	Detail string
}

func (e *CorruptionError) Error() string {
	s := "ledger " + e.Ledger + " is corrupt"
	if e.Seq > 0 {
		s += fmt.Sprintf(" at stream sequence %d", e.Seq)
	}
	if e.First > 0 {
		s += fmt.Sprintf(", records %d to %d", e.First, e.Last)
	}
	return s + ": " + e.Detail + "; restore the stream from a backup, or accept the loss to open the ledger without the affected records"
}
