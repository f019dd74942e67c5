package client

import (
	"errors"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Snooze returns an error that postpones a message. When a Handler or a job's function returns it, the message is
// delivered again after d, as the same attempt. The mesh uses at least 100 ms and at most one year. A message can be
// snoozed any number of times, and keeps its position in a FIFO group. Follow-ups are dropped.
func Snooze(d time.Duration) error { return snoozeError{d} }

type snoozeError struct{ delay time.Duration }

func (e snoozeError) Error() string { return "snoozed for " + e.delay.String() }

// snoozed returns the settlement for an error that wraps a snoozeError.
func snoozed(err error) settlement {
	e, _ := errors.AsType[snoozeError](err)
	return settlement{outcome: protocol.Snoozed, text: errorText(err.Error()), after: e.delay}
}
