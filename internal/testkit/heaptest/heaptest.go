// Package heaptest measures the memory of a backlog. A test that uses it must not be parallel.
package heaptest

import (
	"runtime"
	"testing"
)

// Messages is the size of a measured backlog. Go's maps have just doubled at this size, so it is their worst case.
const Messages = 16_000

// These are the bytes per message that a ledger may use in any state but a handover. The rest of a message's charge
// is left for the indexes of the service that owns the ledger. The ledger's TestMemory_StaysWithinLedgerShare enforces them.
const (
	PlainShare = 184 // also of a message that has only a group
	TTLShare   = 192
	KeyShare   = 256 // of a message with a short unique key
	RunShare   = 248 // of a member of an inner join
)

// Meter measures the growth of the live heap.
type Meter struct{ before int64 }

// Start returns a meter that ignores the objects that exist now.
func Start() Meter { return Meter{liveBytes()} }

// Check fails the test if the heap has grown by more than limit bytes per message, and logs the growth. It keeps
// holder, which must refer to the measured objects, alive.
func (m Meter) Check(t *testing.T, state string, limit int64, holder any) {
	t.Helper()
	size := (liveBytes() - m.before) / Messages
	runtime.KeepAlive(holder)
	t.Logf("%s: %d B per message", state, size)
	if size > limit {
		t.Errorf("%s: got %d B per message, want at most %d", state, size, limit)
	}
}

func liveBytes() int64 {
	runtime.GC()
	runtime.GC() // empties the pools
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}
