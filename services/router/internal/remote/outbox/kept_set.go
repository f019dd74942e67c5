package outbox

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

const (
	// roomInterval is the longest time between two comparisons of the kept messages with their room, and
	// minRoomInterval the shortest.
	roomInterval    = int64(time.Second)
	minRoomInterval = int64(10 * time.Millisecond)
	// maxReleases limits the messages that one tick releases for lack of room.
	maxReleases = 8 * shardhost.StepSize
)

// KeptSet holds the messages of a shard's pending items from their commit until their end, in the order of each queue and
// FIFO group. It must be used on the shard's goroutine.
//
// A confirmed message is a ledger.RecordKept, which counts toward no quota. When those exceed Spare, the KeptSet releases the
// oldest ones of the largest queues. The broker then has the only copy.
type KeptSet struct {
	Clock  *clock.Tick
	Ledger *ledger.Ledger
	// Spare returns the shard's part of what the quotas leave unused.
	Spare func() wire.Usage

	queues    map[string]*keptQueue
	usage     wire.Usage // of the confirmed messages
	checkedAt int64
	isFull    bool // at checkedAt
}

// keptQueue holds the messages of one queue, in the order of their commits.
type keptQueue struct {
	byNumber       map[uint64]*kept
	oldest, newest *kept
	newestOfGroup  map[uint32]*kept
	confirmed      int64
	usage          wire.Usage // of the confirmed messages
}

// kept is the message of a pending item. The Due of its record is its number, and the Generation is a hash of its group.
type kept struct {
	record         *ledger.Entry
	older, newer   *kept
	previous, next *kept     // in its group
	write          *outgoing // nil unless it is in a line

	arrivedAs    ledger.Key // the entry of its latest delivery
	expectedAt   int64      // since when its broker should be able to deliver it, as a clock.Clock value
	copy         uint32     // the broker.Publish.Copy of its latest rewrite, or 0
	rewrites     uint16
	isConfirmed  bool
	mayBeDelayed bool // for a retry on its broker
}

func (k *kept) usage() wire.Usage { return ledger.RecordKept.EstimateUsage(int64(k.record.Size)) }

// predecessor returns the message that k follows if q is FIFO, or nil.
func (k *kept) predecessor(q *queue.Queue) *kept {
	if q.Policy.Serial.Value {
		return k.older
	}
	return k.previous
}

// successor is the opposite of predecessor.
func (k *kept) successor(q *queue.Queue) *kept {
	if q.Policy.Serial.Value {
		return k.newer
	}
	return k.next
}

// add appends the message of a record, which must be the newest of its queue.
func (ks *KeptSet) add(record *ledger.Entry) *kept {
	kq := ks.queues[record.Queue.Name]
	if kq == nil {
		if ks.queues == nil {
			ks.queues = make(map[string]*keptQueue)
		}
		kq = &keptQueue{byNumber: make(map[uint64]*kept), newestOfGroup: make(map[uint32]*kept)}
		ks.queues[record.Queue.Name] = kq
	}
	k := &kept{record: record, older: kq.newest, previous: kq.newestOfGroup[record.Generation]}
	if k.older != nil {
		k.older.newer = k
	}
	if k.previous != nil {
		k.previous.next = k
	}
	kq.byNumber[uint64(record.Due)], kq.newestOfGroup[record.Generation], kq.oldest, kq.newest = k, k, cmp.Or(kq.oldest, k), k
	return k
}

// restore adds a ledger.RecordKept of the shard's previous owner.
func (ks *KeptSet) restore(record *ledger.Entry) {
	k := ks.add(record)
	k.expectedAt, k.mayBeDelayed = ks.Clock.Now, true
	ks.charge(k, 1)
}

// confirm records that a broker has stored k.
func (ks *KeptSet) confirm(k *kept) {
	if k.write, k.expectedAt = nil, max(k.expectedAt, ks.Clock.Now); !k.isConfirmed {
		ks.Ledger.KeepRecord(k.record)
		ks.charge(k, 1)
	}
}

// charge adds (sign 1) or removes (sign -1) k among the confirmed messages.
func (ks *KeptSet) charge(k *kept, sign int64) {
	kq, usage := ks.queues[k.record.Queue.Name], k.usage()
	change := wire.Usage{Memory: sign * usage.Memory, Storage: sign * usage.Storage}
	k.isConfirmed, kq.confirmed = sign > 0, kq.confirmed+sign
	kq.usage, ks.usage = kq.usage.Add(change), ks.usage.Add(change)
}

// forget removes k, which may be nil. It deletes the record, unless a line does that.
func (ks *KeptSet) forget(k *kept) {
	if k == nil {
		return
	}
	if k.isConfirmed {
		ks.charge(k, -1)
	}
	kq := ks.queues[k.record.Queue.Name]
	kq.unlink(k)
	if kq.oldest == nil {
		delete(ks.queues, k.record.Queue.Name)
	}
	if k.write != nil {
		k.write.kept = nil
	} else {
		ks.Ledger.DeleteRecord(k.record)
	}
}

func (kq *keptQueue) unlink(k *kept) {
	delete(kq.byNumber, uint64(k.record.Due))
	if k.older != nil {
		k.older.newer = k.newer
	} else {
		kq.oldest = k.newer
	}
	if k.newer != nil {
		k.newer.older = k.older
	} else {
		kq.newest = k.older
	}
	if k.previous != nil {
		k.previous.next = k.next
	}
	switch group := k.record.Generation; {
	case k.next != nil:
		k.next.previous = k.previous
	case k.previous != nil:
		kq.newestOfGroup[group] = k.previous
	default:
		delete(kq.newestOfGroup, group)
	}
}

// find returns the message with the given number, or nil.
func (ks *KeptSet) find(queueName string, number uint64) *kept {
	if kq := ks.queues[queueName]; kq != nil {
		return kq.byNumber[number]
	}
	return nil
}

// Len returns the number of a queue's messages, including the unconfirmed ones.
func (ks *KeptSet) Len(queueName string) int64 {
	if kq := ks.queues[queueName]; kq != nil {
		return int64(len(kq.byNumber))
	}
	return 0
}

// visit calls f for a queue's messages that are in no line, oldest first, until it returns false. f may forget its argument.
func (ks *KeptSet) visit(queueName string, f func(k *kept) bool) {
	if kq := ks.queues[queueName]; kq != nil {
		for k := kq.oldest; k != nil && (k.write != nil || f(k)); {
			k = k.newer
		}
	}
}

// Has reports whether the message of a pending item can be written again.
func (ks *KeptSet) Has(queueName string, number uint64) bool {
	return ks.find(queueName, number) != nil
}

// Confirmed returns the number of a queue's kept messages that a broker has confirmed.
func (ks *KeptSet) Confirmed(queueName string) int64 {
	if kq := ks.queues[queueName]; kq != nil {
		return kq.confirmed
	}
	return 0
}

// Release deletes the mesh's copy of a message, unless it is being written.
func (ks *KeptSet) Release(queueName string, number uint64) {
	if k := ks.find(queueName, number); k != nil && k.write == nil {
		ks.forget(k)
	}
}

// ReleaseAll is like Release for all messages of a queue.
func (ks *KeptSet) ReleaseAll(queueName string) {
	ks.releaseIf(queueName, func(*kept) bool { return true })
}

// ReleaseDelayed is like Release for the messages that may wait for a retry on their broker.
func (ks *KeptSet) ReleaseDelayed(queueName string) {
	ks.releaseIf(queueName, func(k *kept) bool { return k.mayBeDelayed })
}

func (ks *KeptSet) releaseIf(queueName string, match func(k *kept) bool) {
	ks.visit(queueName, func(k *kept) bool {
		if match(k) {
			ks.forget(k)
		}
		return true
	})
}

// fill returns the larger of the parts of the spare memory and storage that u takes.
func fill(u, spare wire.Usage) float64 {
	return max(float64(u.Memory)/float64(max(1, spare.Memory)), float64(u.Storage)/float64(max(1, spare.Storage)))
}

// hasAmpleRoom reports whether a new message is unlikely to be released within seconds.
func (ks *KeptSet) hasAmpleRoom(k *kept) bool {
	return fill(ks.usage.Add(k.usage()), ks.Spare()) <= 0.5
}

// Tick releases messages while they exceed their room. It frees an eighth more, so that it runs rarely.
func (ks *KeptSet) Tick() {
	if ks.usage.Memory == 0 || ks.Clock.Now < ks.checkedAt+minRoomInterval {
		return
	}
	spare := ks.Spare()
	if ks.checkedAt, ks.isFull = ks.Clock.Now, false; fill(ks.usage, spare) <= 1 {
		return
	}
	const target = 7.0 / 8
	largestFirst := func(a, b *keptQueue) int { return cmp.Compare(fill(b.usage, spare), fill(a.usage, spare)) }
	released := 0
	for _, kq := range slices.SortedFunc(maps.Values(ks.queues), largestFirst) {
		// A message in a line keeps the later ones, because a FIFO group can only wait for it if they can be written again.
		for ; kq.oldest != nil && kq.oldest.write == nil && fill(ks.usage, spare) > target && released < maxReleases; released++ {
			ks.forget(kq.oldest)
		}
	}
	ks.isFull = released == maxReleases
}

// NextDeadline returns when Tick must run next. The room also shrinks when other shards grow.
func (ks *KeptSet) NextDeadline() int64 {
	switch {
	case ks.usage.Memory == 0:
		return clock.Never
	case ks.isFull:
		return ks.checkedAt + minRoomInterval
	default:
		return ks.checkedAt + roomInterval
	}
}
