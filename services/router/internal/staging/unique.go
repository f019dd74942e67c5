package staging

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

var errUniqueTopic = protocol.Errorf(protocol.CodeInvalidArgs, "topics do not support unique keys; the message was not stored: omit the key, or publish to a queue or enqueue a job")

var errUniqueDelayedFIFO = protocol.Errorf(protocol.CodeUnsupported, "a FIFO queue does not support unique keys on delayed messages; the message was not stored: omit the key, or remove the delay of the publish and the queue's delay_ms")

// checkKeyOrder returns UNSUPPORTED if p has a unique key and would be delayed in a FIFO queue. Such a message waits in
// the shard and keeps its position, so it would overtake messages that are due before it.
func checkKeyOrder(p *Publication, q *queue.Queue) error {
	if p.Unique != nil && q.IsFIFO() && (p.Due > 0 || q.Policy.DelayMs.Value > 0) {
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
	if err := checkKeyOrder(p, st.Queues.GetOrCreate(p.Route.Queue)); err != nil {
		return false, err
	}
	if p.Unique.Holder, p.Unique.IsHeld = st.Keys.Holder(p.Route.Queue, p.Unique.Key); !p.Unique.IsHeld || p.Unique.Replace {
		return false, nil
	}
	// The receipt waits for a commit. That proves that the holder is stored, and that this router still owns
	// the shard. A former owner would otherwise drop publishes because of a message that has long finished.
	p.Message.Body, p.Message.Headers = nil, nil
	return true, st.Ledger.PutMetadata("barrier", nil, keptPublish{st, p})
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
