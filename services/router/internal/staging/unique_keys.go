package staging

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// UniqueKeys holds the unique keys of one shard. If several entries have the same key, the newest one replaces
// the others, and is not delivered while one of them may be running. A successor replaces nothing. It was published while
// the holder of its key was running, and is delivered once the earlier entries are removed.
//
// A key is stored in its message's ledger entry and nowhere else. That entry stays in the router's ledger
// even while it is delayed, so the key is held until the entry is removed or expires. The index is rebuilt
// from the entries after a failover. See docs/design/publishing.md#unique-keys.
type UniqueKeys struct {
	Ledger  Ledger
	Blocks  queue.Blocks
	Expirer *delivery.Expirer
	Queues  *queue.Table
	Backlog *queue.Backlog
	Mover   queue.Mover
	// Discard settles e as discarded and reports whether it did.
	Discard func(e *broker.Entry) bool

	byKey     map[queueKey]*claim
	byEntry   map[*broker.Entry]*claim
	contested map[*claim]struct{} // the claims whose older entries may not be settled yet
	refused   []*broker.Entry     // redriven entries whose keys were held when they arrived
}

// queueKey identifies a unique key within a shard.
type queueKey struct {
	queue string
	key   message.UniqueKey
}

// claim lists the messages that have one key.
type claim struct {
	key      queueKey
	entries  []*broker.Entry    // oldest first
	staged   protocol.MessageID // the newest message, if it is not committed yet
	started  ledger.Key         // the newest entry that a worker is known to have received
	replacer ledger.Key         // the newest entry that is not a successor
}

// isSuccessor reports whether e, one of c's entries, waits for the earlier ones instead of replacing them.
func (c *claim) isSuccessor(e *broker.Entry) bool { return e.Key > c.replacer }

// Open prepares the index for use.
func (ix *UniqueKeys) Open() {
	ix.byKey, ix.byEntry, ix.contested = make(map[queueKey]*claim), make(map[*broker.Entry]*claim), make(map[*claim]struct{})
	ix.Backlog.OnUniqueAcknowledged = ix.markStarted
}

func (ix *UniqueKeys) markStarted(e *broker.Entry) {
	if c := ix.byEntry[e]; c != nil {
		c.started = max(c.started, e.Key)
	}
}

// Awaiting returns the entries of q that wait for the messages that they replace.
func (ix *UniqueKeys) Awaiting(q *queue.Queue) (all []*broker.Entry) {
	for c := range ix.contested {
		for _, e := range c.entries {
			if c.key.queue == q.Name && !c.isSuccessor(e) && queue.StateOf(e) == queue.StateAwaitingKey {
				all = append(all, e)
			}
		}
	}
	return all
}

// Holder returns the ID of the pending message that holds a key, and reports whether there is one. That
// message may not be committed yet.
//
// An expired message holds no key, even if it is not removed yet. After a failover it may still turn out to be
// running, in which case the next message with its key waits for it as a replacement does.
func (ix *UniqueKeys) Holder(queueName string, key message.UniqueKey) (id protocol.MessageID, held bool) {
	c := ix.byKey[queueKey{queueName, key}]
	if c == nil {
		return id, false
	}
	if c.staged != id {
		return c.staged, true
	}
	if e := ix.storedHolder(c); e != nil {
		return e.ID, true
	}
	return id, false
}

// storedHolder returns the newest pending entry of c, or nil.
func (ix *UniqueKeys) storedHolder(c *claim) *broker.Entry {
	ix.resolve(c) // an entry that is about to be discarded must not be reported
	for _, e := range slices.Backward(c.entries) {
		if queue.StateOf(e) != queue.StateSettled && !ix.Expirer.HasExpired(e) {
			return e
		}
	}
	return nil
}

// HolderState returns the state of the message that Holder returns. That is StateInFlight only if a worker has received
// the message and has not refused it, and StateReady if it is not committed or does not exist.
func (ix *UniqueKeys) HolderState(queueName string, key message.UniqueKey) queue.State {
	if c := ix.byKey[queueKey{queueName, key}]; c != nil && c.staged == (protocol.MessageID{}) {
		if e := ix.storedHolder(c); e != nil && !delivery.IsReleasing(e) && !delivery.IsHandedBack(e) {
			return queue.StateOf(e)
		}
	}
	return queue.StateReady
}

// HoldSuccessor holds back e, which the Selector has just chosen, if an earlier message with its key is still stored. It
// reports whether it did. Holding it back any sooner could stop an earlier message of its FIFO group.
func (ix *UniqueKeys) HoldSuccessor(e *broker.Entry) bool {
	if !e.Unique {
		return false
	}
	c := ix.byEntry[e]
	if c == nil || !c.isSuccessor(e) || c.entries[0] == e {
		return false
	}
	ix.Backlog.AwaitKeyInsteadOfDelivery(e)
	return true
}

// Blocker returns the dead letter for which the holder of a key waits in its FIFO group, and reports whether there is
// one. That dead letter is redriven without its key, because each message would otherwise wait for the other.
func (ix *UniqueKeys) Blocker(queueName string, key message.UniqueKey) (id protocol.MessageID, found bool) {
	c := ix.byKey[queueKey{queueName, key}]
	if c == nil || len(c.entries) == 0 {
		return id, false
	}
	return ix.Blocks.BlockerOf(c.entries[len(c.entries)-1])
}

// Reserve makes a message that is being committed the holder of a key.
func (ix *UniqueKeys) Reserve(queueName string, key message.UniqueKey, id protocol.MessageID) {
	ix.claimOf(queueKey{queueName, key}).staged = id
}

func (ix *UniqueKeys) claimOf(key queueKey) *claim {
	c := ix.byKey[key]
	if c == nil {
		c = &claim{key: key}
		ix.byKey[key] = c
	}
	return c
}

// Add adds an entry that has a unique key. Entries must be added in the order in which they were stored.
func (ix *UniqueKeys) Add(e *broker.Entry) {
	meta := ix.Ledger.Meta(e)
	c := ix.claimOf(queueKey{e.Queue.Name, meta.UniqueKey()})
	if e.Generation > 0 { // a redriven message may be older than the holder, so it never replaces one
		if _, held := ix.Holder(c.key.queue, c.key.key); held {
			if blocker, found := ix.Blocker(c.key.queue, c.key.key); !found || blocker != e.ID {
				ix.refused = append(ix.refused, e)
			}
			return
		}
	}
	if c.staged == e.ID {
		c.staged = protocol.MessageID{}
	}
	c.entries, ix.byEntry[e] = append(c.entries, e), c
	if meta.IsSuccessor() && len(c.entries) > 1 {
		return
	}
	if c.replacer = e.Key; len(c.entries) > 1 {
		ix.contested[c] = struct{}{}
	}
}

// Committed updates the index for a committed record whose entry has a unique key.
func (ix *UniqueKeys) Committed(c *ledger.Commit) {
	switch c.Kind {
	case ledger.KindAccept:
		ix.Add(c.Entries[0])
	case ledger.KindSettle, ledger.KindDecide: // such an entry is handed over only to be dead-lettered
		ix.remove(c.Entries[0])
	default:
	}
}

func (ix *UniqueKeys) remove(e *broker.Entry) {
	c := ix.byEntry[e]
	if c == nil {
		ix.refused = slices.DeleteFunc(ix.refused, func(other *broker.Entry) bool { return other == e })
		return
	}
	delete(ix.byEntry, e)
	c.entries = slices.DeleteFunc(c.entries, func(other *broker.Entry) bool { return other == e })
	if len(c.entries) == 0 && c.staged == (protocol.MessageID{}) {
		delete(ix.byKey, c.key)
	}
	if len(c.entries) > 0 && c.isSuccessor(c.entries[0]) && queue.StateOf(c.entries[0]) == queue.StateAwaitingKey {
		ix.release(c.entries[0])
	}
}

// release makes an entry that awaits its key deliverable.
func (ix *UniqueKeys) release(e *broker.Entry) {
	ix.Backlog.Unlink(e)
	ix.Queues.Of(e).Add(e)
}

// Tick discards replaced entries, and holds back or releases their successors. It must run directly before
// each dispatch, because an entry can become deliverable in many ways.
func (ix *UniqueKeys) Tick() {
	for _, e := range ix.refused {
		if isDeliverable(queue.StateOf(e)) {
			ix.Backlog.AwaitKey(e)
		}
		if queue.StateOf(e) == queue.StateAwaitingKey && ix.Mover.RefuseRedrive(e) {
			ix.Backlog.Unlink(e)
			queue.MarkSettled(e)
		}
	}
	for c := range ix.contested {
		if !ix.resolve(c) {
			delete(ix.contested, c)
		}
	}
}

// resolve discards the replaced entries of c that are not running, and reports whether any other remains.
func (ix *UniqueKeys) resolve(c *claim) (waiting bool) {
	entries := c.entries
	if i := slices.IndexFunc(entries, c.isSuccessor); i >= 0 {
		entries = entries[:i]
	}
	if len(entries) == 0 {
		return false
	}
	newest := entries[len(entries)-1]
	state := queue.StateOf(newest)
	// A crash can lose the removal of an older entry. If a newer one has started, the older one is not
	// running, and must be discarded before the newer is gone. Otherwise its stale payload would run last.
	// An entry that was only released, cancelled or expired has not started.
	for _, e := range c.entries {
		if queue.StateOf(e) == queue.StateInFlight && !delivery.IsReleasing(e) {
			c.started = max(c.started, e.Key)
		}
	}
	for i, e := range entries[:len(entries)-1] {
		switch older := queue.StateOf(e); {
		case older == queue.StateInFlight, older == queue.StateRecovering && e.Key >= c.started:
			waiting = true
		case !ix.Discard(e):
		case ix.Expirer.HasExpired(e):
			ix.Expirer.RecordExpiry(e)
		default:
			ix.Ledger.SetReplacedBy(e, c.entries[i+1].ID)
			ix.Queues.CountWith(e, ledger.Replaced)
		}
	}
	switch {
	case waiting && isDeliverable(state):
		ix.Backlog.AwaitKey(newest)
	case !waiting && state == queue.StateAwaitingKey:
		ix.release(newest)
	}
	return waiting
}

func isDeliverable(s queue.State) bool {
	return s == queue.StateReady || s == queue.StateLoading || s == queue.StatePrefetched
}
