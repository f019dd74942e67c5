package staging

import (
	"errors"
	"hash/maphash"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// maxProducers limits the size of each of a producerTable's two maps. It stays below the size at
// which a map of 16,384 slots doubles.
const maxProducers = 3 << 12

var (
	errSequenceGap = protocol.Errorf(protocol.CodeUnavailable, "an earlier message to this destination failed or went to the shard's previous owner; this message was not stored: publish again in order, starting with the first failed message")
	errOutOfOrder  = protocol.Errorf(protocol.CodeUnavailable, "a later message from this producer arrived first; this message was not stored: publish it again with a higher sequence number")
	errExpired     = protocol.Errorf(protocol.CodeUnavailable, "the publish expired in transit and was not stored: publish again; if this persists, synchronize the routers' clocks")
	errClockSkew   = protocol.Errorf(protocol.CodeUnavailable, "the publish expires more than %v from now and was not stored: derive the expiry from %s and synchronize the routers' clocks",
		clientwire.PublishTTL+clientwire.MaxClockSkew, clientwire.SubjectShardInfo)

	producerSeed = maphash.MakeSeed()
)

// producerTable keeps each producer's publishes to a shard in order. A publish carries a stamp with
// its producer, its expiry, its sequence number and that of its predecessor. The table is not
// persisted. An unknown predecessor counts as a gap, so a failover or an eviction can reject the
// rest of a batch but cannot reorder it.
type producerTable struct {
	// current periodically replaces previous, which evicts the producers that were idle since the
	// last replacement.
	current, previous map[uint64]producerState
	rotatedMs         int64
}

// producerState holds the last admitted sequence number of one producer at one destination.
type producerState struct {
	sequence uint64
	failure  error // returned to publishes that name a predecessor
}

func producerKey(stamp clientwire.PublishStamp, to *publish.Route) uint64 {
	return maphash.Comparable(producerSeed, [...]string{stamp.Producer, to.Queue, to.Topic})
}

// admit records a publish, or returns an error if it is expired or out of order. now is in Unix
// nanoseconds. A publish with a zero stamp is always admitted.
func (t *producerTable) admit(stamp clientwire.PublishStamp, to *publish.Route, now int64) error {
	nowMs := now / int64(time.Millisecond)
	switch {
	case stamp.ExpiresMs == 0:
		return nil
	case stamp.ExpiresMs < nowMs:
		return errExpired
	case stamp.ExpiresMs > nowMs+(clientwire.PublishTTL+clientwire.MaxClockSkew).Milliseconds():
		return errClockSkew
	case stamp.Sequence == 0:
		return nil
	}
	key := producerKey(stamp, to)
	state := t.lookup(key)
	switch {
	case stamp.Sequence <= state.sequence:
		return errOutOfOrder
	case stamp.Previous == 0:
	case state.failure != nil:
		return state.failure
	case stamp.Previous != state.sequence:
		return errSequenceGap
	}
	if t.current == nil || len(t.current) >= maxProducers || nowMs-t.rotatedMs > protocol.DedupWindow.Milliseconds() {
		t.previous, t.current, t.rotatedMs = t.current, make(map[uint64]producerState), nowMs
	}
	t.current[key] = producerState{sequence: stamp.Sequence}
	return nil
}

// fail records the failure of an admitted publish. If a retry could succeed, the
// publish's successors are rejected so that they do not overtake the retry. So are those of a chained publish.
func (t *producerTable) fail(stamp clientwire.PublishStamp, to *publish.Route, err error) {
	code := protocol.CodeOf(err)
	noSlot := errors.Is(err, ledger.ErrNoPublishSlot) // the producer retries without a slot
	retryable := noSlot || errors.Is(err, ledger.ErrDedupFull) || code == protocol.CodeUnavailable || code == protocol.CodeTimeout || code == protocol.CodeQuotaExceeded
	if stamp.Sequence == 0 || !retryable && !stamp.IsChained {
		return
	}
	if !retryable || code == protocol.CodeLimitExceeded || code == protocol.CodeTimeout {
		err = errSequenceGap // the successors are certainly not stored
	}
	key := producerKey(stamp, to)
	t.current[key] = producerState{sequence: t.lookup(key).sequence, failure: err}
}

func (t *producerTable) lookup(key uint64) producerState {
	if state, ok := t.current[key]; ok {
		return state
	}
	return t.previous[key]
}
