package late

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

func TestParents_ForgetOldestFirst(t *testing.T) {
	t.Parallel()
	var ps parents
	for key := range ledger.Key(maxParents + 2) {
		ps.add(key, uint64(key)+100)
	}
	for key, want := range map[ledger.Key]uint64{0: 0, 1: 0, 2: 102, maxParents + 1: maxParents + 101, maxParents + 2: 0} {
		if got := ps.joinOf(key); got != want {
			t.Errorf("join of key %d: got %d, want %d", key, got, want)
		}
	}
}
