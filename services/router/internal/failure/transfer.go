package failure

import (
	"fmt"
	"strconv"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Transfer moves a message from a remote broker into the shard's ledger, from where it is
// handed over to the retry or DLQ service. The remote message is settled only after the ledger
// commit. If the router crashes in between, the broker redelivers the message and the next owner
// recognizes it by its deduplication key.
type Transfer struct {
	meta     broker.Meta
	OnStored func() // settles the remote message
}

// transferToLedger moves a message from the remote broker r into the shard's ledger, to be delayed
// or, if meta has a reason, dead-lettered. It returns false if r is nil, the shard no longer holds
// e, or e cannot be stored.
func (mv *Mover) transferToLedger(r *stores.Remote, e *broker.Entry, meta broker.Meta) bool {
	return mv.transfer(r, e, meta, meta.Reason != "") // a truncated dead letter is better than none
}

// TransferIntact moves a remote message into the shard's ledger, to be delayed or, if meta has a
// reason, dead-lettered. It returns false if the ledger cannot store the whole message.
func (mv *Mover) TransferIntact(e *broker.Entry, meta broker.Meta) bool {
	return mv.TargetsKnown() && mv.transfer(mv.Stores.RemoteOf(e), e, meta, false)
}

func (mv *Mover) transfer(r *stores.Remote, e *broker.Entry, meta broker.Meta, mayTruncate bool) bool {
	if r == nil || r.Store.Message(e) == nil {
		return false
	}
	m, key := r.Store.Message(e), transferDedupKey(r, e)
	staged, err := mv.Queues.StageTransfer(r, e, key, func(settle func()) error { return mv.adopt(m, meta, key, mayTruncate, settle) })
	if err != nil {
		mv.Queues.EntryLogger(e).Warn("failed to transfer remote message to the ledger", "error", err)
	}
	return staged
}

// adopt stages m in the ledger, and omits the parts that exceed its limits.
func (mv *Mover) adopt(m *broker.Message, meta broker.Meta, dedupKey ledger.DedupKey, mayTruncate bool, onStored func()) error {
	err := mv.Ledger.Adopt(m, meta, &dedupKey, &Transfer{meta, onStored})
	if protocol.CodeOf(err) == protocol.CodePayloadTooLarge { // retry without the metadata that Waybill added
		meta.Error, meta.History, meta.Spans = "", nil, ""
		err = mv.Ledger.Adopt(m, meta, &dedupKey, &Transfer{meta, onStored})
	}
	if protocol.CodeOf(err) == protocol.CodePayloadTooLarge && mayTruncate {
		m, meta.Error = truncateMessage(m)
		err = mv.Ledger.Adopt(m, meta, &dedupKey, &Transfer{meta, onStored})
	}
	if protocol.CodeOf(err) == protocol.CodeLimitExceeded { // too many deduplication keys; a crash now may duplicate the message
		err = mv.Ledger.Adopt(m, meta, nil, &Transfer{meta, onStored})
	}
	return err
}

// FinishTransfer hands the ledger's copy of a transferred message over to the retry or DLQ service.
func (mv *Mover) FinishTransfer(t *Transfer, e *broker.Entry) {
	if t.meta.Reason != "" && mv.Stores.Builtin.DeadLetter(e, t.meta) || t.meta.Reason == "" && mv.Stores.Builtin.Retry(e, t.meta) {
		queue.SetState(e, queue.StateSettled)
		return
	}
	mv.Backlog.Pause(e)
}

// truncatedBodySize is the number of bytes kept of a dead letter that is too large for the ledger.
const truncatedBodySize = 512 << 10

// headerTruncatedFrom holds the original size in bytes of a truncated body.
const headerTruncatedFrom = "x-shortened-from"

// truncateMessage returns a copy of m with a truncated body, and an error text that explains the
// truncation.
func truncateMessage(m *broker.Message) (*broker.Message, string) {
	truncated := *m
	truncated.Body = m.Body[:min(len(m.Body), truncatedBodySize)]
	truncated.Headers = map[string][]string{headerTruncatedFrom: {strconv.Itoa(len(m.Body))}}
	return &truncated, fmt.Sprintf("the message of %d bytes is too large for the dead-letter queue and was truncated to its first %d bytes", len(m.Body), len(truncated.Body))
}

// transferDedupKey returns the deduplication key for transferring one attempt of a message. The NUL
// prefix separates it from publishers' ids, which cannot contain NUL.
func transferDedupKey(r *stores.Remote, e *broker.Entry) ledger.DedupKey {
	text := fmt.Sprintf("\x00%x %d %d", e.ID, e.Generation, e.Attempt)
	if id, _ := r.Store.CopyID(e); id.Copy >= broker.MinImportCopy { // a move can return a transferred attempt to a broker
		text += " " + strconv.FormatUint(uint64(id.Copy), 10)
	}
	return ledger.NewDedupKey(e.Queue.Name, text)
}

// largeMessageSize is the size in bytes from which a broker may refuse to store a message again
// once Waybill has added retry metadata to it.
const largeMessageSize = 256 << 10

// hasReceivedHandovers reports whether a message of e's queue was ever transferred to the ledger, as
// happens to any message whose copy a full broker refuses. It avoids hashing the messages of most queues.
func (mv *Mover) hasReceivedHandovers(e *broker.Entry) bool {
	stored := mv.Queues.Ledger.Queue(e.Queue.Name)
	return stored != nil && stored.Counters[ledger.HandoversReceived] > 0
}

// SettleIfTransferred settles e and returns true if the broker has redelivered a message that was
// already transferred to the ledger.
func (mv *Mover) SettleIfTransferred(e *broker.Entry) bool {
	r := mv.Stores.RemoteOf(e)
	mayBeTransferred := r != nil && (r.Caps.Delay == driver.DelayMesh || e.Size >= largeMessageSize || mv.hasReceivedHandovers(e))
	return mayBeTransferred && mv.Queues.SettleIfTransferred(r, e, transferDedupKey(r, e))
}
