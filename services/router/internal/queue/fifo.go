package queue

import (
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue/ready"
)

// fifoGroup is a message group of a FIFO queue. Its entries (stored messages) are delivered in
// order, one at a time. The group does not advance while one of its entries is outstanding, which
// means that it has left the ready list but may return.
type fifoGroup struct {
	id          uint64 // see queue.GroupID
	pending     ready.List
	next        *broker.Entry   // the group's entry in Queue.ready
	outstanding []*broker.Entry // in flight, awaiting a retry decision, delayed, or being removed from storage
	backlog     int32           // the part of pending that Queue.Backlog counts
	blocked     int32           // the part that Queue.BlockedCount counts
	recovering  int32           // number of its entries that are held back after a failover
	blocker     *blocker        // nil unless the group is blocked
	// unchangedSince is when Queue.BlockedEntries first examined the group after its latest advance, or 0.
	unchangedSince int64
}

// blocker is the dead letter that blocks a group; see failure.Blocks.
type blocker struct {
	id       protocol.MessageID
	redriven []*broker.Entry // its entries after a redrive; a duplicated dead letter has several
}

// push adds e to the group.
func (g *fifoGroup) push(e *broker.Entry) {
	if g.isBlocked() && e.ID == g.blocker.id {
		g.blocker.redriven = append(g.blocker.redriven, e)
		return
	}
	g.pending.Push(e)
}

func (g *fifoGroup) isBlocked() bool { return g.blocker != nil }

// isDelayed reports whether the group waits for the retry or snooze of its first entry.
func (g *fifoGroup) isDelayed() bool {
	return slices.ContainsFunc(g.outstanding, func(e *broker.Entry) bool { return StateOf(e) == StatePaused })
}

func (g *fifoGroup) unblock() {
	if !g.isBlocked() {
		return
	}
	for _, e := range g.blocker.redriven {
		g.pending.Push(e)
	}
	g.blocker = nil
}

// popNext removes and returns the entry to deliver next, or nil.
func (g *fifoGroup) popNext() *broker.Entry {
	if g.isBlocked() {
		if len(g.blocker.redriven) == 0 {
			return nil
		}
		e := g.blocker.redriven[0]
		g.blocker.redriven = g.blocker.redriven[1:]
		return e
	}
	e := g.pending.Peek()
	if e == nil || StateOf(e) == StateUnreadable {
		return nil
	}
	return g.pending.Pop()
}

// isIdle reports whether the group has no ready, outstanding or recovering entry.
func (g *fifoGroup) isIdle() bool {
	return g.next == nil && len(g.outstanding) == 0 && g.recovering == 0
}

func (g *fifoGroup) isEmpty() bool { return g.isIdle() && g.pending.Len() == 0 && !g.isBlocked() }

// clearOutstanding removes e from the outstanding entries and reports whether it was one.
func (g *fifoGroup) clearOutstanding(e *broker.Entry) bool {
	i := slices.Index(g.outstanding, e)
	if i >= 0 {
		g.outstanding = slices.Delete(g.outstanding, i, i+1)
	}
	return i >= 0
}

// GroupID returns the id of e's message group. A serial queue, which delivers all its messages one
// at a time, has the single group 0.
func (q *Queue) GroupID(e *broker.Entry) uint64 {
	if q.Policy.Serial.Value {
		return 0
	}
	return e.Group
}

// IsFIFO reports whether the queue delivers each group's messages in order, one at a time.
func (q *Queue) IsFIFO() bool { return q.groups != nil }

// groupFor returns e's group, creating it if necessary.
func (q *Queue) groupFor(e *broker.Entry) *fifoGroup { return q.groups.getOrCreate(q.GroupID(e)) }

// fifoGroups holds the groups of a FIFO queue by id.
type fifoGroups map[uint64]*fifoGroup

func (gs fifoGroups) getOrCreate(id uint64) *fifoGroup {
	g := gs[id]
	if g == nil {
		g = &fifoGroup{id: id}
		gs[id] = g
	}
	return g
}

// Add makes e deliverable. In a FIFO queue, e first waits for the earlier entries of its group.
func (q *Queue) Add(e *broker.Entry) {
	q.backlogChanged()
	if !q.IsFIFO() {
		q.ready.Push(e)
		q.table.MarkDispatchable(q)
		return
	}
	g := q.groupFor(e)
	g.clearOutstanding(e)
	if q.park(e) {
		q.advanceGroup(g)
		return
	}
	if next := g.next; next != nil && e.Key < next.Key && !g.isBlocked() {
		q.removeDeliverable(next)
		g.next = nil
		g.pending.Push(next)
	}
	g.push(e)
	q.advanceGroup(g)
}

// Requeue is like Add for an entry whose delivery had no result. Its group gets its turn back.
func (q *Queue) Requeue(e *broker.Entry) {
	q.Add(e)
	q.ready.RestoreTurn(e)
}

// advanceGroup makes the group's first entry deliverable if the group is idle.
// An entry with a corrupt body blocks its group until an operator intervenes.
func (q *Queue) advanceGroup(g *fifoGroup) {
	defer q.recount(g)
	q.table.Drains.touch(q)
	if !g.isIdle() {
		return
	}
	q.table.Remote.OnGroupAdvanced(q, g.id)
	if q.table.Drains.holds(q, g) {
		return
	}
	if e := g.popNext(); e != nil {
		g.next = e
		q.ready.Push(e)
		q.table.MarkDispatchable(q)
		return
	}
	if g.isEmpty() {
		delete(q.groups, g.id)
	}
}

// NextOfGroup returns the entry that a FIFO group delivers next, or nil if the group is busy, blocked or empty.
func (q *Queue) NextOfGroup(group uint64) (next *broker.Entry, isEmpty bool) {
	g := q.groups[group]
	if g == nil || g.isBlocked() {
		return nil, g == nil
	}
	return g.next, g.isEmpty()
}

// Block stops a group from delivering anything except the dead letter with the given id, once an
// operator redrives it.
func (q *Queue) Block(group uint64, id protocol.MessageID) {
	g := q.groups.getOrCreate(group)
	if !g.isBlocked() {
		g.blocker = new(blocker)
	}
	g.blocker.id = id
	q.recount(g)
}

// Unblock resumes a group that was blocked by a dead letter.
func (q *Queue) Unblock(group uint64) {
	q.table.Remote.EndBypass(q)
	g := q.groups[group]
	if g == nil {
		return
	}
	g.unblock()
	q.advanceGroup(g)
}

// MarkOutstanding records that e has left the ready list and may return. Its group waits for it.
func (q *Queue) MarkOutstanding(e *broker.Entry) {
	q.backlogChanged()
	if !q.IsFIFO() {
		return
	}
	g := q.groupFor(e)
	if g.next == e {
		g.next = nil
	}
	if !slices.Contains(g.outstanding, e) {
		g.outstanding = append(g.outstanding, e)
	}
}

// MarkFinished records that e has left the queue permanently, and advances its group.
func (q *Queue) MarkFinished(e *broker.Entry) {
	q.backlogChanged()
	q.Refusals().forget(e)
	if !q.IsFIFO() {
		return
	}
	if g := q.groups[q.GroupID(e)]; g != nil {
		if g.clearOutstanding(e) {
			g.unchangedSince = 0
		}
		q.advanceGroup(g)
	}
}

// Remove removes a deliverable, pending or parked entry. The caller must then call MarkOutstanding
// or MarkFinished.
func (q *Queue) Remove(e *broker.Entry) {
	q.backlogChanged()
	removed := q.removeDeliverable(e)
	if !q.IsFIFO() {
		return
	}
	g := q.groupFor(e)
	switch {
	case removed:
		g.next = nil
	case g.isBlocked() && slices.Contains(g.blocker.redriven, e):
		g.blocker.redriven = slices.DeleteFunc(g.blocker.redriven, func(other *broker.Entry) bool { return other == e })
	case g.pending.Remove(e):
		q.recount(g)
	default:
		parked := q.fifo.Get().parked
		if i := slices.Index(parked, e); i >= 0 { // shift the earlier entries, because the oldest are usually removed first
			copy(parked[1:], parked[:i])
			parked[0], q.fifo.Edit().parked = nil, parked[1:]
		}
	}
}

// keepGroupPosition returns an undeliverable entry to its group, so that later entries cannot
// overtake it.
func (q *Queue) keepGroupPosition(e *broker.Entry) {
	if q.IsFIFO() {
		g := q.groupFor(e)
		g.pending.Push(e)
		q.recount(g)
	}
}

// park holds e back if the queue is migrating and earlier messages on a previous broker must be
// delivered first. It reports whether e was parked.
func (q *Queue) park(e *broker.Entry) bool {
	if !q.mustPark(e) {
		return false
	}
	state := q.fifo.Edit()
	state.parked = append(state.parked, e)
	return true
}

func (q *Queue) mustPark(e *broker.Entry) bool {
	return q.table.Remote.MustPark(q, e) && !q.blocksGroup(e)
}

// Unpark adds the parked entries to the queue again. Those that must still wait for a previous
// broker to drain are parked again.
func (q *Queue) Unpark() {
	parked := q.fifo.Get().parked
	if len(parked) == 0 {
		return
	}
	q.fifo.Edit().parked = nil
	for _, e := range parked {
		q.Add(e)
	}
}

// Repark parks the deliverable and pending entries that must now wait for an earlier segment.
func (q *Queue) Repark() {
	var all []*broker.Entry
	for _, g := range q.groups {
		if e := g.next; e != nil && q.removeDeliverable(e) {
			all, g.next = append(all, e), nil
		}
		for e := g.pending.Pop(); e != nil; e = g.pending.Pop() {
			all = append(all, e)
		}
	}
	slices.SortFunc(all, func(a, b *broker.Entry) int { return cmp.Compare(a.Key, b.Key) })
	for _, e := range all {
		q.Add(e)
	}
}

// blocksGroup reports whether e is the redriven dead letter for which its FIFO group is waiting.
func (q *Queue) blocksGroup(e *broker.Entry) bool {
	g := q.groups[q.GroupID(e)]
	return g != nil && g.isBlocked() && g.blocker.id == e.ID
}

// IsInBlockedGroup reports whether a dead letter blocks e's FIFO group.
func (q *Queue) IsInBlockedGroup(e *broker.Entry) bool {
	g := q.groups[q.GroupID(e)]
	return g != nil && g.isBlocked()
}

// HasOnlyBlockedGroups reports whether q has FIFO groups, and each waits for a dead letter. It ignores the entries of
// later migration segments: those that are parked, and those that started during an earlier bypass.
func (q *Queue) HasOnlyBlockedGroups() bool {
	isRelevant := func(e *broker.Entry) bool {
		return StateOf(e) != StateInFlight && StateOf(e) != StatePaused || !q.mustPark(e)
	}
	hasBlocked := false
	for _, g := range q.groups {
		if g.next != nil || !g.isBlocked() && g.pending.Len() > 0 || slices.ContainsFunc(g.outstanding, isRelevant) {
			return false
		}
		hasBlocked = hasBlocked || g.isBlocked()
	}
	return hasBlocked && q.hold == HoldNone && !q.IsRecovering()
}

// CountIfAllBlocked returns the number of the queue's entries if each waits behind a dead letter for which
// isBlocker is true, and 0 otherwise.
func (q *Queue) CountIfAllBlocked(isBlocker func(protocol.MessageID) bool) (n int64) {
	for _, g := range q.groups {
		if !g.isBlocked() || !g.isIdle() || !isBlocker(g.blocker.id) {
			return 0
		}
		n += int64(g.pending.Len())
	}
	return n
}

// ParkedCount returns the number of entries that wait for a previous broker to drain.
func (q *Queue) ParkedCount() int { return len(q.fifo.Get().parked) }

// enableGroups converts the queue to FIFO and sorts its entries into their groups. It also runs
// after a failover, when the new shard owner first learns that the queue is FIFO.
func (q *Queue) enableGroups() {
	entries := q.ready.Drain()
	q.groups = make(fifoGroups)
	q.table.Blocks.ApplyToQueue(q)
	q.recovering.Edit().Scan(func(e *broker.Entry) bool {
		q.groupFor(e).recovering++
		return true
	})
	for _, e := range q.table.Shard.OutstandingEntries(q) {
		q.MarkOutstanding(e)
	}
	for _, e := range entries {
		q.Add(e)
	}
}

// disableGroups converts a FIFO queue to a concurrent one.
func (q *Queue) disableGroups() {
	groups := q.groups
	q.groups, q.fifo.Edit().backlog, q.fifo.Edit().blocked = nil, 0, 0
	for _, g := range groups {
		g.unblock()
		for e := g.pending.Pop(); e != nil; e = g.pending.Pop() {
			q.ready.Push(e)
		}
	}
	q.table.MarkDispatchable(q)
}

// Successors returns the waiting entries that follow e in its group, oldest first.
func (q *Queue) Successors(e *broker.Entry) []*broker.Entry {
	var all []*broker.Entry
	collect := func(x *broker.Entry) bool {
		if q.GroupID(x) == q.GroupID(e) && x.Key > e.Key && StateOf(x) != StateUnreadable {
			all = append(all, x)
		}
		return true
	}
	q.recovering.Edit().Scan(collect)
	g := q.groupFor(e)
	g.pending.Scan(collect)
	for _, x := range g.outstanding {
		if StateOf(x) == StateAwaitingKey {
			collect(x)
		}
	}
	slices.SortFunc(all, func(a, b *broker.Entry) int { return cmp.Compare(a.Key, b.Key) })
	return all
}

// GroupCounts returns protocol.TypeFIFO and three numbers of groups: all of them, those held up by
// a delayed entry, and those blocked by a dead letter.
func (q *Queue) GroupCounts() (kind protocol.QueueType, all, held, blocked int) {
	for _, g := range q.groups {
		if !g.isEmpty() {
			all++
		}
		if g.isDelayed() {
			held++
		}
		if g.isBlocked() {
			blocked++
		}
	}
	return protocol.TypeFIFO, all, held, blocked
}

// MayBeFIFO reports whether the queue is FIFO or its type is not known yet.
func (q *Queue) MayBeFIFO() bool {
	unknown := len(q.Consumers) == 0 && (q.Jobs == nil || q.Jobs.Definition == nil)
	return q.Policy.FIFO || unknown
}
