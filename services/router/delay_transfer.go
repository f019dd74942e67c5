package router

import (
	"fmt"
	"strconv"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// delayTransfer moves a message from a remote broker into the shard's ledger, from where it is
// handed over to the retry or DLQ service. The remote message is settled only after the ledger
// commit. If the router crashes in between, the broker redelivers the message and the next owner
// recognizes it by its deduplication key.
type delayTransfer struct {
	meta     broker.Meta
	onStored func()
}

// delayEntry delays e until meta.Due, on its broker or in the mesh as the broker is configured. If
// e is too large for the preferred location, the other one is used, and if it fits neither, it is
// delayed in place. It returns false if e is no longer held or cannot be stored.
func (sh *shard) delayEntry(e *broker.Entry, meta broker.Meta) bool {
	store := sh.storeOf(e)
	if r := sh.meshDelayRemote(e); r != nil {
		return sh.transferToLedger(r, e, meta) || store.Retry(e, meta) || store.Return(e, meta)
	}
	return store.Retry(e, meta) || sh.transferToLedger(sh.remoteForEntry(e), e, meta) || store.Return(e, meta)
}

// transferToLedger moves a remote entry into the mesh, to be delayed or, if meta has a reason,
// dead-lettered. It returns false if r is nil, or if e is no longer held or cannot be stored.
func (sh *shard) transferToLedger(r *shardRemote, e *broker.Entry, meta broker.Meta) bool {
	if r == nil {
		return false
	}
	m := r.store.Message(e)
	return m != nil && r.store.Transfer(e, func(onStored func()) bool { return sh.stageTransfer(e, m, meta, onStored) })
}

// meshDelayRemote returns e's broker if it is configured to delay messages in the mesh, and nil
// otherwise.
func (sh *shard) meshDelayRemote(e *broker.Entry) *shardRemote {
	r := sh.remoteForEntry(e)
	if r == nil || r.caps.Delay != driver.DelayMesh {
		return nil
	}
	return r
}

func (sh *shard) stageTransfer(e *broker.Entry, m *broker.Message, meta broker.Meta, onStored func()) bool {
	dedupKey := transferDedupKey(e)
	repeated := sh.ledger.IsDuplicate(dedupKey)
	err := sh.ledger.Adopt(m, meta, &dedupKey, &delayTransfer{meta, onStored})
	if protocol.CodeOf(err) == protocol.CodePayloadTooLarge { // retry without the metadata that the mesh added
		meta.Error, meta.History, meta.Spans = "", nil, ""
		err = sh.ledger.Adopt(m, meta, &dedupKey, &delayTransfer{meta, onStored})
	}
	if protocol.CodeOf(err) == protocol.CodePayloadTooLarge && meta.Reason != "" { // a truncated dead letter is better than none
		m, meta.Error = truncateMessage(m)
		err = sh.ledger.Adopt(m, meta, &dedupKey, &delayTransfer{meta, onStored})
	}
	if protocol.CodeOf(err) == protocol.CodeLimitExceeded { // too many deduplication keys; a crash now may duplicate the message
		err = sh.ledger.Adopt(m, meta, nil, &delayTransfer{meta, onStored})
	}
	if err != nil {
		sh.entryLogger(e).Warn("failed to transfer remote message to the ledger", "error", err)
		return false
	}
	if !repeated {
		sh.countWith(e, ledger.HandoversSent) // balances the ledger's count of a received handover
	}
	return true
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
func transferDedupKey(e *broker.Entry) ledger.DedupKey {
	return ledger.NewDedupKey(e.Queue.Name, fmt.Sprintf("\x00%x %d %d", e.ID, e.Generation, e.Attempt))
}

// onCommitted settles the remote message and hands the ledger's copy over to the retry or DLQ
// service.
func (t *delayTransfer) onCommitted(sh *shard, c *ledger.Commit) {
	t.onStored()
	if c.Duplicate {
		return
	}
	e := c.Entries[0]
	q := sh.queueOf(e)
	sh.blocks.setLocation(e, true, false)
	switch {
	case sh.tombstones.RecordArrival(q.name):
		sh.discard(e)
	case q.isDefunct():
		sh.handleOrphan(e, q)
	case t.meta.Reason != "" && sh.store.DeadLetter(e, t.meta), t.meta.Reason == "" && sh.store.Retry(e, t.meta):
		e.OwnerState = stateSettled
	default:
		sh.pause(e)
	}
}

// largeMessageSize is the size from which a broker may reject a copy of a message with the mesh's
// added metadata.
const largeMessageSize = 256 << 10

// settleIfTransferred settles e and returns true if the broker has redelivered a message that was
// already transferred to the ledger.
func (sh *shard) settleIfTransferred(e *broker.Entry) bool {
	r := sh.meshDelayRemote(e)
	if r == nil && e.Size >= largeMessageSize {
		r = sh.remoteForEntry(e)
	}
	if r == nil || !sh.ledger.IsDuplicate(transferDedupKey(e)) {
		return false
	}
	return r.store.Transfer(e, func(onStored func()) bool {
		return sh.ledger.Adopt(r.store.Message(e), r.store.Meta(e), new(transferDedupKey(e)), &delayTransfer{onStored: onStored}) == nil
	})
}
