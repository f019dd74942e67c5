package ledger

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/storage/pbwire"
)

// TestSettlementInfo_RoundTrip checks that the workers and processing times in a settle record,
// which removes finished messages, survive encoding, and that unknown values stay unknown.
func TestSettlementInfo_RoundTrip(t *testing.T) {
	a, b := &Worker{ID: "a", Name: "first"}, &Worker{ID: "b"}
	for name, workers := range map[string][]settledBy{
		"no workers":          {{}, {}},
		"one worker":          {{a, 3 * time.Millisecond}, {a, 0}, {a, time.Hour}},
		"under a millisecond": {{a, 999 * time.Microsecond}, {b, 0}},
		"mixed":               {{}, {a, time.Second}, {b, time.Second}, {a, 0}, {}, {a, -time.Second}},
		"only the last known": {{}, {}, {b, 0}},
	} {
		keys := make([]Key, len(workers))
		for i := range keys {
			keys[i] = Key(i + 1)
		}
		raw := appendRecord(nil, &record{kind: KindSettle, keys: keys, finalState: Acknowledged, settlement: newSettlementInfo(workers)})
		r, err := decodeRecord(raw[1+pbwire.LengthBytes:], message.NoIntern)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		for i, want := range workers {
			worker, took := r.settlement.lookup(i)
			if want.worker == nil {
				want.worker = &Worker{}
			}
			if worker != *want.worker || took != max(want.took, 0).Truncate(time.Millisecond) {
				t.Errorf("%s: key %d: got worker %+v and duration %v, want %+v and %v", name, i, worker, took, *want.worker, want.took)
			}
		}
		if worker, took := r.settlement.lookup(len(workers)); worker != (Worker{}) || took != 0 {
			t.Errorf("%s: index out of range: got worker %+v and duration %v, want zero values", name, worker, took)
		}
	}
}
