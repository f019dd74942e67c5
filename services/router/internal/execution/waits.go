package execution

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
)

// A wait for a signal does not keep an execution with a failed item running, because that item may have been meant to
// request the signal. The failed execution keeps the wait and does not expire, and the end of the wait resumes it.

// waitsForSignals returns the number of r's messages that a signal or a timeout can still release.
func (t *Table) waitsForSignals(r *run) int64 {
	if !t.isTracked(r) || r.Abandoned || r.isOutOfQuota() {
		return 0
	}
	return t.Signals.Waits(r.id)
}

// waitObserver resumes a failed execution in the commit that ends one of its waits. It implements ledger.Observer.
type waitObserver struct{ table *Table }

func (waitObserver) Entering(*message.Message, *message.Meta) {}

func (o waitObserver) Leaving(e *ledger.Entry, _ ledger.Departure) {
	if e.RecordKind() != ledger.RecordWait {
		return
	}
	if r := o.table.of(e.Queue.Name); r != nil && !r.Abandoned {
		o.table.Start(e.Queue.Name)
	}
}
