package concurrency

import (
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

// heldLimit is a holder's state for one key. It exists while it has a Member, and for idleRetention after its last use.
type heldLimit struct {
	holder  *Holder
	key     string
	limit   int
	members int
	lines   map[uint64]*line // by group; only those that hold or need a permit
	changed []*line          // the lines that the next report examines

	unreviewed []*Member // see Member.Review
	probing    []*Member // those that wait for a reply before they may demand more groups
	withTurns  map[*Member]struct{}

	// id changes after a gap in the grants, so that the issuer opens a new session.
	id, session Stamp
	sent, acked uint64 // the numbers of the latest report, and of the latest one that the issuer has applied
	received    uint64 // the number of the session's latest grant

	hasCounted, hasLease      bool
	needsSnapshot, mustReport bool
	isActive                  bool

	reportedAt, sweptAt, usedAt int64
	// servedAt is the latest time at which the issuer was able to grant, or the shard needed nothing from it.
	servedAt int64
}

func (l *heldLimit) now() int64 { return l.holder.Clock.Now }

func (l *heldLimit) activate() {
	if !l.isActive {
		l.isActive, l.holder.active = true, append(l.holder.active, l)
	}
}

// lineOf returns the line of a group, creating it if necessary. The next report includes the caller's changes.
func (l *heldLimit) lineOf(group uint64) *line {
	if l.lines == nil {
		l.lines, l.servedAt = make(map[uint64]*line), l.now()
	}
	if l.lines[group] == nil {
		l.lines[group] = &line{limit: l, group: group}
	}
	l.lines[group].markChanged()
	return l.lines[group]
}

func (l *heldLimit) markAllChanged() {
	for _, group := range slices.Sorted(maps.Keys(l.lines)) {
		l.lines[group].markChanged()
	}
}

func (l *heldLimit) receive(g *Grant) {
	switch {
	case g.Number == 0 && g.Session.isAfter(l.session):
		l.session, l.received, l.needsSnapshot = g.Session, 0, true
	case g.Session != l.session:
	case g.Number == 0: // the issuer has no snapshot yet. If that was lost, this report reveals the gap
		l.mustReport = true
	case g.Holder != l.id, g.Number <= l.received:
	case g.Number > l.received+1:
		l.id, l.session, l.needsSnapshot, l.mustReport = l.holder.nextStamp(), Stamp{}, false, true
	default:
		l.received, l.acked = g.Number, g.Received
		if !g.IsBlocked {
			l.servedAt = l.now()
		}
		for _, p := range g.Groups {
			l.lineOf(p.Group).add(p.Count)
		}
	}
}

// resumeProbes schedules the queues whose demands the issuer has answered.
func (l *heldLimit) resumeProbes() {
	l.probing = slices.DeleteFunc(l.probing, func(m *Member) bool {
		if m.isProbing = m.probedIn > l.acked; !m.isProbing && !m.hasLeft {
			m.queue.Schedule()
		}
		return !m.isProbing
	})
}

// offerTurns gives the spare permits to the waiting queues, and reports whether there were any.
func (l *heldLimit) offerTurns() (hasOffered bool) {
	for _, ln := range l.changed {
		hasOffered = ln.offerTurns(nil) || hasOffered
	}
	return hasOffered
}

// reviewTurns ends the turns that their queues cannot use. Once per heartbeatInterval it examines all turns, because a
// queue that loses its messages or workers is not dispatched.
func (l *heldLimit) reviewTurns() {
	if l.now() >= l.sweptAt+heartbeatInterval {
		l.sweptAt = l.now()
		for m := range l.withTurns {
			m.Review()
		}
	}
	l.unreviewed = slices.DeleteFunc(l.unreviewed, func(m *Member) bool {
		if m.isUnreviewed = len(m.turns) > 0 && m.queue.IsScheduled(); !m.isUnreviewed {
			m.endUnusedTurns()
		}
		return !m.isUnreviewed
	})
}

// report sends the changes, or a heartbeat. It returns when it must run again, or clock.Never if l can be deleted.
func (l *heldLimit) report() (next int64) {
	now := l.now()
	if len(l.lines) > 0 || l.needsSnapshot || l.mustReport {
		l.usedAt = now
		l.hasCounted, l.hasLease = l.hasCounted || l.holder.HasCounted(l.key), l.holder.Lease.HoldsLease()
		if !l.hasCounted || !l.hasLease { // without the lease, a snapshot could hide the permits of the next owner
			return now + retryInterval
		}
		l.send(l.takeChanges())
	}
	switch {
	case len(l.lines) > 0:
		return l.reportedAt + heartbeatInterval
	case l.members > 0 || len(l.unreviewed) > 0:
		return now + idleRetention
	case now < l.usedAt+idleRetention:
		return l.usedAt + idleRetention
	default:
		return clock.Never
	}
}

// takeChanges returns what the issuer does not know yet, and deletes the idle lines.
func (l *heldLimit) takeChanges() (all []Usage) {
	if l.needsSnapshot {
		l.markAllChanged()
	}
	for _, ln := range l.changed {
		if l.needsSnapshot {
			ln.reportedHeld, ln.reportedNeed = 0, 0
		}
		if u, isNew := ln.takeUsage(); isNew {
			all = append(all, u)
		}
		if ln.reportedNeed == 0 {
			delete(l.lines, ln.group)
		}
	}
	if l.changed = nil; len(l.lines) == 0 {
		l.lines = nil // a map keeps its largest size
	}
	return all
}

func (l *heldLimit) send(changes []Usage) {
	isDue := l.needsSnapshot || l.mustReport || len(l.lines) > 0 && l.now() >= l.reportedAt+heartbeatInterval
	if l.session == (Stamp{}) { // the snapshot will have the changes
		isDue, changes = isDue || l.sent == 0, nil
	}
	for ; isDue || len(changes) > 0; isDue = false {
		l.sent++
		r := Report{Key: l.key, Shard: l.holder.Shard, Holder: l.id, Session: l.session, Number: l.sent, IsFirst: l.needsSnapshot}
		if l.members > 0 {
			r.Limit = l.limit
		}
		r.Groups, changes = cutPage(changes)
		r.IsPartial = len(changes) > 0
		l.holder.Send(r)
		l.needsSnapshot, l.mustReport, l.reportedAt = false, false, l.now()
	}
}
