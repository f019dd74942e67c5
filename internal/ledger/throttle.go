package ledger

import (
	"sync/atomic"
	"time"
)

// maxThrottlePause bounds a pause, so that handovers progress even if compaction cannot.
const maxThrottlePause = time.Second

// Throttle paces the handovers into one stream on a small store. Each retry copies
// a message twice without passing a quota, so a failing backlog could otherwise fill
// the store faster than compaction frees it. A nil or zero Throttle admits everything.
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
