package staging

import (
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// maxHolderWait is how long after a failover a publish may wait for the state of the message that holds its unique key.
const maxHolderWait = 2 * time.Second

var errUniqueTopic = protocol.Errorf(protocol.CodeInvalidArgs, "topics do not support unique keys; the message was not stored: omit the key, or publish to a queue or enqueue a job")

var errUniqueDelayedFIFO = protocol.Errorf(protocol.CodeUnsupported, "a FIFO queue does not support unique keys on delayed messages; the message was not stored: omit the key, or remove the delay of the publish and the queue's delay_ms")

// checkKeyOrder returns UNSUPPORTED if p has a unique key and would be delayed in a FIFO queue. Such a message waits in
// the shard and keeps its position, so it would overtake messages that are due before it.
func (st *Stager) checkKeyOrder(p *Publication, q *queue.Queue) error {
	if p.Unique != nil && q.IsFIFO() && !st.Queues.Drains.EndsOrder(q) && (p.Due > 0 || q.Policy.DelayMs.Value > 0) {
		return errUniqueDelayedFIFO
	}
	return nil
}

// keptPublish is a publish that is not stored because a pending message holds its unique key or, if it has
// none, because an earlier message has had its once key.
type keptPublish struct {
	stager *Stager
	*Publication
}

// checkKey looks up the holder of p's unique key. If that message is kept instead of p, it arranges for the
// receipt and returns true.
func (st *Stager) checkKey(p *Publication) (kept bool, err error) {
	if st.Admission.isRepeat(p) {
		p.Unique = nil // the store replies with the receipt of the original
		return false, nil
	}
	q := st.Queues.GetOrCreate(p.Route.Queue)
	if err := st.checkKeyOrder(p, q); err != nil {
		return false, err
	}
	if state := st.holderState(p); state == queue.StateInFlight || state == queue.StateRecovering && st.mayBeRunning(q) {
		p.isSuccessor = true // the handler may already have read the data that p is about
		return false, nil
	}
	if p.Unique.Holder, p.Unique.IsHeld = st.Keys.Holder(p.Route.Queue, p.Unique.Key); !p.Unique.IsHeld || p.Unique.Replace {
		return false, nil
	}
	// The receipt waits for a commit. That proves that the holder is stored, and that this router still owns
	// the shard. A former owner would otherwise drop publishes because of a message that has long finished.
	p.Message.Body, p.Message.Headers = nil, nil
	return true, st.Ledger.PutMetadata("barrier", nil, keptPublish{st, p})
}

// holderState returns the state of the message that holds p's unique key, or StateReady if p cannot be its successor.
// The tick of a schedule cannot, because its key exists to skip the ticks during a run.
func (st *Stager) holderState(p *Publication) queue.State {
	if p.Unique.Replace || p.Message.Headers[wire.HeaderScheduleTick] != nil || st.Ledger.Require(format.UniqueSuccessors) != nil {
		return queue.StateReady
	}
	return st.Keys.HolderState(p.Route.Queue, p.Unique.Key)
}

// mayBeRunning reports whether a worker may be running a message of q that a previous owner of the shard has left.
func (st *Stager) mayBeRunning(q *queue.Queue) bool {
	return !st.Queues.RegistryLoaded || len(st.Jobs.WorkersOf(q)) > 0
}

// awaitsHolder reports whether p must wait until the workers have reported whether the holder of its unique key is running.
// After maxHolderWait, p is stored, because a redundant run is safer than a dropped change.
func (st *Stager) awaitsHolder(p *Publication) bool {
	return p.Unique != nil && st.Queues.Age() < maxHolderWait && st.holderState(p) == queue.StateRecovering && st.mayBeRunning(st.Queues.GetOrCreate(p.Route.Queue))
}

// Committed sends the receipt.
func (k keptPublish) Committed() {
	st := k.stager
	if k.Unique != nil {
		st.ackKept(k.Publication, k.Unique.Holder)
		return
	}
	st.Once.LoadHolder(k.Route.Queue, k.OnceKey, func(holder protocol.MessageID, err error) {
		if err != nil {
			st.Replier.Refuse(&k.Request, err)
			return
		}
		// Without key_held, an SDK would take the duplicate for its own resend, and report the message as stored.
		k.Unique = &publish.Unique{IsHeld: true, Holder: holder}
		st.ackKept(k.Publication, holder)
	})
}

// appendUniqueResult adds the result of a unique key to an encoded protocol.PublishAck.
func appendUniqueResult(ack []byte, u *publish.Unique) []byte {
	switch {
	case !u.IsHeld:
		return ack
	case u.Replace:
		return append(ack[:len(ack)-1], `,"replaced":"`+u.Holder.String()+`"}`...)
	default:
		return append(ack[:len(ack)-1], `,"key_held":true}`...)
	}
}
