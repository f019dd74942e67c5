package ledger_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// The numbers are stored. The saved data of the releases cannot detect every change, because it has no remote broker.
func TestRecordKinds_KeepTheirNumbers(t *testing.T) {
	for want, got := range map[int]ledger.RecordKind{
		1: ledger.RecordHeld, 2: ledger.RecordResult, 3: ledger.RecordSkipCount, 4: ledger.RecordAbsence, 5: ledger.RecordFailure,
		6: ledger.RecordSkip, 7: ledger.RecordOnce, 8: ledger.RecordInput, 9: ledger.RecordOutput, 10: ledger.RecordPending,
		11: ledger.RecordOutbox, 12: ledger.RecordNumbers, 13: ledger.RecordReserved, 14: ledger.RecordSignal, 15: ledger.RecordWait,
		16: ledger.RecordValue, 17: ledger.RecordEndJob, 18: ledger.RecordKept,
	} {
		if int(got) != want {
			t.Errorf("got the number %d for a kind of record, want %d: add new kinds at the end", got, want)
		}
	}
}
