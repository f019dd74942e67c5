package signal

import (
	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// Ended returns the signals among the records of an execution in the history. The result supports only Find.
// takesSignals is wire.ExecutionRecord.TakesSignals.
func Ended(takesSignals bool, records []history.Record) *Table {
	t := &Table{Executions: ended{takesSignals: takesSignals}, signals: make(map[key]*state)}
	for i := range records {
		if meta := &records[i].Meta; ledger.RecordKind(meta.RecordKind) == ledger.RecordSignal {
			t.Entering(records[i].Message, meta)
		}
	}
	return t
}

type ended struct {
	Executions

	takesSignals bool
}

func (e ended) TakesSignals(string) bool { return e.takesSignals }
