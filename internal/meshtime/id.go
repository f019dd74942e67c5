package meshtime

import (
	"encoding/binary"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
)

// The first half of an ID holds a stamp: Unix milliseconds, followed by a counter of counterBits.
const (
	counterBits = 12
	counterMask = 1<<counterBits - 1
	// maxStampLead is how far, one second, a stamp may be ahead of the clock so that IDs keep increasing.
	maxStampLead = 1000 << counterBits
)

var lastStamp atomic.Int64

// NewID returns a UUID of version 7 with the mesh time now. The IDs of a process increase, unless that time goes back
// by more than a second. In contrast, uuid.NewV7 uses the system time.
func NewID(now time.Time) uuid.UUID {
	const version = 7
	id, stamp := uuid.New(), nextStamp(now.UnixMilli()<<counterBits)
	binary.BigEndian.PutUint64(id[:], uint64(stamp>>counterBits<<16|version<<counterBits|stamp&counterMask))
	return id
}

func nextStamp(now int64) int64 {
	for {
		last, next := lastStamp.Load(), now
		if last >= now && last-now < maxStampLead {
			next = last + 1
		}
		if lastStamp.CompareAndSwap(last, next) {
			return next
		}
	}
}
