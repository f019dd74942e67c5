package history

import (
	"math"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
)

const (
	// maxBatchesPerStep keeps the deletion of much history from delaying the shard's other work.
	maxBatchesPerStep = 32
	// sweepIntervalMs is the least time between two searches for expired batches.
	sweepIntervalMs = int64(time.Second / time.Millisecond)
)

// NextExpiry returns when Expire must be called next, in Unix milliseconds, or math.MaxInt64.
func (a *Archive) NextExpiry() int64 { return a.nextExpiry }

// Expire deletes some of the batches whose items have all expired.
func (a *Archive) Expire() {
	now := a.Now()
	if now < a.nextExpiry {
		return
	}
	a.nextExpiry = math.MaxInt64
	left := maxBatchesPerStep
	for _, b := range a.batches {
		switch {
		case b.lastExpiry > now:
			a.nextExpiry = min(a.nextExpiry, max(b.lastExpiry, now+sweepIntervalMs))
		case left == 0:
			a.nextExpiry = now
			return
		default:
			left--
			a.remove(b)
			a.put(b, nil)
		}
	}
}

// Pruned is the result of one call of Prune.
type Pruned struct {
	Executions, Results int64
	// HasMore means that Prune must be called again.
	HasMore bool
}

// Prune deletes some of the applications' items that have ended before a time. An execution loses its value at once, but its key
// only when reserve has passed since its end. A batch takes its storage until its last key is gone.
func (a *Archive) Prune(applications wire.Applications, before int64, reserve time.Duration) (p Pruned) {
	left, now := maxBatchesPerStep, a.Now()
	for _, b := range a.batches {
		if b.firstEnd >= before || !applications.Covers(wire.Applications{b.Application}) {
			continue
		}
		if p.HasMore = left == 0; p.HasMore {
			break
		}
		left--
		entries := a.tableOf(b).entries()
		for i := range entries {
			switch e := &entries[i]; {
			case e.Ended >= before, e.Expires <= now, e.position == noValue:
			case b.Queue == "":
				e.position, e.Labels, e.Brief, e.Expires = noValue, "", Brief{}, min(e.Expires, e.Ended+reserve.Milliseconds())
				p.Executions++
			default:
				e.Expires = now
				p.Results++
			}
		}
		a.remove(b)
		a.put(b, slices.DeleteFunc(entries, func(e Entry) bool { return e.Expires <= now }))
	}
	return p
}

// SizesOf returns the storage of a queue's results in bytes, by owner. The caller must not modify it.
func (a *Archive) SizesOf(queue string) map[uint32]int64 { return a.sizes[queue] }

// DeleteOldest deletes the batch of a queue and an owner that expires first. It returns false if there is none.
func (a *Archive) DeleteOldest(queue string, owner uint32) bool {
	if a.sizes[queue][owner] == 0 {
		return false
	}
	var oldest *batch
	for _, b := range a.batches {
		if b.Queue == queue && b.Owner == owner && (oldest == nil || b.lastExpiry < oldest.lastExpiry) {
			oldest = b
		}
	}
	a.remove(oldest)
	a.put(oldest, nil)
	return true
}

// deleteNext starts to delete the parts of some tombstones, and then the tombstones, unless a deletion is in progress.
func (a *Archive) deleteNext() {
	if a.isDeleting || len(a.tombstones) == 0 {
		return
	}
	n := min(len(a.tombstones), maxBatchesPerStep)
	shard, taken := a.Ledger.Name(), a.tombstones[:n:n]
	a.tombstones, a.isDeleting = a.tombstones[n:], true
	a.Loop.Spawn(func() {
		for _, b := range taken {
			if !a.retry(shard, "failed to delete history", func() error { return a.stream.delete(a.ctx, b.parts) }) {
				return
			}
		}
		a.Loop.Post(func() {
			for _, b := range taken {
				_ = a.Ledger.PutOwnedMetadata(b.Owner, b.key, nil, nil) // a deletion cannot exceed the size limit
				a.remove(b)
			}
			a.isDeleting = false
			a.deleteNext()
		})
	})
}
