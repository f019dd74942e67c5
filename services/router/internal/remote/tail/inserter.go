package tail

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/migrate"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Inserter delivers the messages that cannot be written to the end of their remote FIFO queue. Such a message stays in
// the ledger, and enters its group once all messages that joined the group earlier have finished
// (docs/design/remote-brokers.md#placement-by-time).
type Inserter struct {
	Clock    *clock.Tick
	Stores   *stores.Set
	Accounts migrate.Accounts
	Shard    Shard
}

// heldEntries holds the entries of one queue that wait for the earlier messages of their groups.
type heldEntries struct {
	groups     map[uint64][]*broker.Entry // in the order of joining; may include entries that were discarded meanwhile
	isGrouped  bool                       // the value of hasGroups with which groups was built
	changed    map[uint64]bool            // the groups whose first entry may have changed
	isQuerying bool
	// arrivedUntil is the latest time at which a message that the broker has since delivered joined the queue.
	arrivedUntil int64
}

// hasGroups reports whether the order of q applies per message group. A queue of unknown type may be serial.
func hasGroups(q *queue.Queue) bool { return q.IsFIFO() && !q.Policy.Serial.Value }

func groupOf(q *queue.Queue, e *broker.Entry) uint64 {
	if hasGroups(q) {
		return e.Group
	}
	return 0
}

func byKey(a, b *broker.Entry) int { return cmp.Compare(a.Key, b.Key) }

// withEntry adds e to entries, which are in key order, unless it is among them.
func withEntry(entries []*broker.Entry, e *broker.Entry) []*broker.Entry {
	i, found := slices.BinarySearchFunc(entries, e, byKey)
	if found {
		return entries
	}
	return slices.Insert(entries, i, e)
}

func isWaiting(ss *stores.Set, e *broker.Entry) bool {
	return queue.StateOf(e) == queue.StateJoining && ss.Entry(e.Key) == e
}

// regroup sorts the entries into new groups if the type of q has changed.
func (in *Inserter) regroup(q *queue.Queue, h *heldEntries) {
	if h.groups != nil && h.isGrouped == hasGroups(q) {
		return
	}
	all := h.all()
	h.groups, h.changed, h.isGrouped = make(map[uint64][]*broker.Entry), make(map[uint64]bool), hasGroups(q)
	for _, e := range all {
		in.add(q, h, e)
	}
}

// add holds e. Keys give the order of joining, except for a dead letter that was redriven to a queue without a tail. It
// gets its key only when the router receives it, which can be long after the redrive.
func (in *Inserter) add(q *queue.Queue, h *heldEntries, e *broker.Entry) {
	in.regroup(q, h)
	id := groupOf(q, e)
	entries := withEntry(h.groups[id], e)
	h.groups[id], h.changed[id] = entries, true
	if e.Generation == 0 || !hasNoTail(q) {
		return
	}
	at := in.joinedAt(e)
	for i := slices.Index(entries, e); i > 0 && (!isWaiting(in.Stores, entries[i-1]) || in.joinedAt(entries[i-1]) > at); i-- {
		entries[i-1], entries[i] = e, entries[i-1]
	}
}

// all returns the entries in key order.
func (h *heldEntries) all() (all []*broker.Entry) {
	for entries := range maps.Values(h.groups) {
		all = append(all, entries...)
	}
	slices.SortFunc(all, byKey)
	return all
}

// joinedAt returns when e joined its group, in Unix nanoseconds. It returns 0 if that is unknown, or if e has failed and
// is therefore first in its group.
func (in *Inserter) joinedAt(e *broker.Entry) int64 {
	store := in.Stores.Of(e)
	meta, m := store.Meta(e), store.Message(e)
	switch {
	case !queue.IsScheduled(e):
		return 0
	case !stores.IsRemote(e) && isMarked(&meta):
		return max(e.Due, int64(meta.Segment()))
	case m == nil && e.ID.Version() != timeOrderedID:
		return 0
	}
	return in.Stores.ReadySince(e, m)
}

// timeOrderedID is the version of a UUID that holds its publish time.
const timeOrderedID = 7

// insertBefore inserts the entries of a group that joined it before limit. A group delivers its entries in key order,
// so an entry with a lower key than its predecessor waits until that one has finished.
func (in *Inserter) insertBefore(q *queue.Queue, h *heldEntries, id uint64, limit int64) {
	var previous *broker.Entry
	entries := h.groups[id]
	for ; len(entries) > 0; entries = entries[1:] {
		if e := entries[0]; isWaiting(in.Stores, e) {
			at := in.joinedAt(e)
			if at >= limit || previous != nil && e.Key < previous.Key && queue.StateOf(previous) == queue.StateReady {
				break
			}
			in.Shard.Insert(q, e, at)
			previous = e
		}
	}
	if h.groups[id] = entries; len(entries) == 0 {
		delete(h.groups, id)
	}
}

// insertChanged inserts the entries whose group is about to deliver a later message. It must run before each dispatch.
func (in *Inserter) insertChanged(q *queue.Queue, h *heldEntries) {
	in.regroup(q, h)
	for id := range h.changed {
		if next, _ := q.NextOfGroup(id); next != nil {
			in.insertBefore(q, h, id, in.joinedAt(next))
		}
		delete(h.changed, id)
	}
}

// poll inserts the entries of the groups that are empty in the shard, unless their earlier messages may be inside r.
// isCurrent reports whether that is still allowed when r has replied.
func (in *Inserter) poll(q *queue.Queue, h *heldEntries, r *stores.Remote, isCurrent func() bool) {
	if h.isQuerying || q.Demand().Window == 0 && !q.IsTrimmed() {
		return
	}
	var empty []uint64
	for id := range h.groups {
		if _, isEmpty := q.NextOfGroup(id); isEmpty {
			empty = append(empty, id)
		}
	}
	if len(empty) == 0 {
		return
	}
	h.isQuerying = true
	began, delays, wasGrouped := in.Clock.Wall, r.Store.Delays(q.Name), h.isGrouped
	in.Stores.Spawn(func() {
		depth, isComplete, isExact, err := in.query(r, q.Name, delays)
		in.Stores.Post(func() {
			if h.isQuerying = false; err != nil || !isCurrent() || hasGroups(q) != wasGrouped {
				return
			}
			limit := in.receivedUntil(q, r)
			if in.isDrained(q, r, depth, isComplete && isExact) {
				limit = max(limit, began+1)
			} else if in.isDrained(q, r, depth, isComplete) { // messages after the latest arrival may be on the wire
				limit = max(limit, min(h.arrivedUntil, began+1))
			}
			for _, id := range empty {
				if _, isEmpty := q.NextOfGroup(id); isEmpty {
					in.insertBefore(q, h, id, limit)
				}
			}
		})
	})
}

var errOtherConsumer = protocol.Errorf(protocol.CodeUnavailable, "another consumer may hold messages of the queue")

// query returns the depth of a queue. isComplete reports that the broker has no ready message, and that the counters
// appear to expect none. isExact is the result of CheckShortfall.
func (in *Inserter) query(r *stores.Remote, name string, delays []int64) (depth driver.Depth, isComplete, isExact bool, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), shardenv.QueryTimeout)
	defer cancel()
	if n, err := r.OtherConsumers(ctx, name); err != nil || n > 0 {
		return depth, false, false, cmp.Or[error](err, errOtherConsumer)
	}
	if depth, err = r.Depth(ctx, name, delays); err != nil || depth.Ready > 0 {
		return depth, false, false, err
	}
	isPending, isExact := in.Accounts.CheckShortfall(name)
	return depth, !isPending, isExact, nil
}

// isDrained reports whether the shard has received all deliverable messages of q. The broker also counts
// unreadable messages, so only the counters can decide if the consumer reports one.
func (in *Inserter) isDrained(q *queue.Queue, r *stores.Remote, depth driver.Depth, isComplete bool) bool {
	live := int64(r.Store.LiveCount(q.Name))
	return isComplete && depth.Unacked <= live ||
		r.Store.Activity(q.Name).ConsumeErr != nil && in.Accounts.ExpectedOnBrokers(q.Name)-depth.Dead <= live
}

// receivedUntil returns a time before which no message of q is still inside r, or 0. The broker delivers in order, so a
// ready entry proves that for its own time. A redriven one may have bypassed that order.
func (in *Inserter) receivedUntil(q *queue.Queue, r *stores.Remote) (until int64) {
	for _, e := range r.Store.EntriesOf(q.Name) {
		if queue.StateOf(e) == queue.StateReady && e.Generation == 0 {
			until = max(until, in.joinedAt(e))
		}
	}
	return until
}
