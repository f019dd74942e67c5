package spill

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

// Handovers moves failed messages from remote brokers into the shard's ledger, from where they are
// handed over to the retry or DLQ service. The remote message is settled only after the ledger
// commit. If the router crashes in between, the broker redelivers the message and the next owner
// recognizes it by its deduplication key.
type Handovers struct {
	Ledger  Ledger
	Stores  *stores.Set
	Queues  *queue.Table
	Backlog *queue.Backlog
}

// Handover is the ledger tag of a message that Handovers is moving.
type Handover struct {
	meta     broker.Meta
	OnStored func() // settles the remote message
}

// Start moves a message from its remote broker into the shard's ledger, to be delayed
// or, if meta has a reason, dead-lettered. It returns false if e is in the ledger, the shard no longer holds
// e, or the ledger cannot store the whole message.
func (h *Handovers) Start(e *broker.Entry, meta broker.Meta) bool {
	r := h.Stores.RemoteOf(e)
	if r == nil || r.Store.Message(e) == nil {
		return false
	}
	m, key := r.Store.Message(e), handoverDedupKey(r, e)
	staged, err := h.Queues.StageTransfer(r, e, key, func(settle func()) error { return h.adopt(m, meta, key, settle) })
	if err != nil {
		h.Queues.EntryLogger(e).Warn("failed to transfer remote message to the ledger", "error", err)
	}
	return staged
}

// adopt stages m in the ledger, without its error, history and spans if they exceed the size limit.
func (h *Handovers) adopt(m *broker.Message, meta broker.Meta, dedupKey ledger.DedupKey, onStored func()) error {
	err := h.Ledger.Adopt(m, meta, &dedupKey, &Handover{meta, onStored})
	if protocol.CodeOf(err) == protocol.CodePayloadTooLarge { // retry without the metadata that Waybill added
		meta.Error, meta.History, meta.Spans = "", nil, ""
		err = h.Ledger.Adopt(m, meta, &dedupKey, &Handover{meta, onStored})
	}
	if protocol.CodeOf(err) == protocol.CodeLimitExceeded { // too many deduplication keys; a crash now may duplicate the message
		err = h.Ledger.Adopt(m, meta, nil, &Handover{meta, onStored})
	}
	return err
}

// Finish hands the ledger's copy of a transferred message over to the retry or DLQ service.
func (h *Handovers) Finish(t *Handover, e *broker.Entry) {
	if t.meta.Reason != "" && h.Stores.Builtin.DeadLetter(e, t.meta) || t.meta.Reason == "" && h.Stores.Builtin.Retry(e, t.meta) {
		queue.MarkSettled(e)
		return
	}
	h.Backlog.Pause(e)
}

// handoverDedupKey returns the deduplication key for transferring one attempt of a message. The NUL
// prefix separates it from publishers' ids, which cannot contain NUL.
func handoverDedupKey(r *stores.Remote, e *broker.Entry) ledger.DedupKey {
	text := fmt.Sprintf("\x00%x %d %d", e.ID, e.Generation, e.Attempt)
	if id, _ := r.Store.CopyID(e); id.Copy >= broker.MinImportCopy { // an import can return a transferred attempt to a broker
		text += " " + strconv.FormatUint(uint64(id.Copy), 10)
	}
	if n := e.Failures().Snoozes; n > 0 { // a snooze repeats an attempt
		text += " snooze " + strconv.FormatUint(uint64(n), 10)
	}
	if m := r.Store.Message(e); m != nil && m.Number != 0 {
		text += " number " + strconv.FormatUint(m.Number, 10)
	}
	return ledger.NewDedupKey(e.Queue.Name, text)
}

// largeMessageSize is the size in bytes from which a broker may refuse to store a message again
// once Waybill has added retry metadata to it.
const largeMessageSize = 256 << 10

// hasReceivedHandovers reports whether a message of e's queue was ever transferred to the ledger, as
// happens to any message whose copy a full broker refuses. It avoids hashing the messages of most queues.
func (h *Handovers) hasReceivedHandovers(e *broker.Entry) bool {
	stored := h.Queues.Ledger.Queue(e.Queue.Name)
	return stored != nil && stored.Counters.Get(ledger.HandoversReceived) > 0
}

// SettleIfTransferred settles e and returns true if the broker has redelivered a message that was
// already transferred to the ledger.
func (h *Handovers) SettleIfTransferred(e *broker.Entry) bool {
	r := h.Stores.RemoteOf(e)
	mayBeTransferred := r != nil && (r.Caps.Delay == driver.DelayMesh || e.Size >= largeMessageSize || h.hasReceivedHandovers(e))
	return mayBeTransferred && h.Queues.SettleIfTransferred(r, e, handoverDedupKey(r, e))
}
