package ledger

import "sync/atomic"

// SweepTrigger starts a Compactor's next sweep as soon as commits may have made its stream oversized. JetStream blocks
// writes while it deletes files, so truncating a whole burst at the next interval would stall the messages that follow it.
type SweepTrigger struct {
	headroom atomic.Int64 // bytes
	due      chan struct{}
}

// NewSweepTrigger returns a trigger for the ledgers and the Compactor of one stream.
func NewSweepTrigger() *SweepTrigger { return &SweepTrigger{due: make(chan struct{}, 1)} }

// committed accounts for a frame of the given size that changed the live size by liveChange bytes. t may be nil.
func (t *SweepTrigger) committed(size, liveChange int64) {
	if t == nil || t.headroom.Add(2*liveChange-size) >= 0 {
		return
	}
	select {
	case t.due <- struct{}{}:
	default:
	}
}

// reset cancels a pending sweep and sets the bytes that may become obsolete before the next one.
func (t *SweepTrigger) reset(headroom int64) {
	t.headroom.Store(headroom)
	select {
	case <-t.due:
	default:
	}
}
