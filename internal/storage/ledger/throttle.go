package ledger

import (
	"sync/atomic"
	"time"
)

// maxThrottlePause limits how long a Throttle pauses incoming messages, so that transfers between
// ledgers progress even if compaction cannot.
const maxThrottlePause = time.Second

// Throttle paces handovers (message transfers between ledgers) into one stream when NATS has little
// storage. Each retry writes a message twice, to the retry service and back, without a quota check.
// A backlog of failing messages could therefore fill the storage faster than compaction frees it. A
// nil or zero Throttle admits everything.
type Throttle struct {
	active atomic.Bool
	credit atomic.Int64 // bytes

	refilled time.Time // used by refill only
}

// admit charges a batch of n bytes and reports whether it may be stored now.
func (t *Throttle) admit(n int) bool {
	return t == nil || !t.active.Load() || t.credit.Add(-int64(n))+int64(n) > 0
}

// refill grants credit bytes, or pauses handovers while compaction is behind.
func (t *Throttle) refill(now time.Time, credit int64, behind bool) {
	if behind && now.Sub(t.refilled) < maxThrottlePause {
		return
	}
	t.refilled = now
	t.credit.Store(credit)
	t.active.Store(true)
}
