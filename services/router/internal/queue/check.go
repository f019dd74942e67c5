package queue

import "github.com/waybill-mq/waybill/services/router/invariant"

// entryCounts counts the entries of one queue.
type entryCounts struct {
	byState      [len(predecessors)]int32
	pausedUnique int32
}

// Check recomputes the counts of the backlog and of each queue from the states of the entries.
func (bl *Backlog) Check(r *invariant.Report) {
	var paused, prefetchedBytes int
	byQueue := make(map[string]entryCounts)
	for e := range bl.Stores.Scan() {
		r.Visit()
		c, state := byQueue[e.Queue.Name], StateOf(e)
		c.byState[state]++
		if state == StatePaused {
			paused++
			if e.Unique {
				c.pausedUnique++
			}
		}
		if state == StateLoading || state == StatePrefetched {
			prefetchedBytes += int(e.Size)
		}
		byQueue[e.Queue.Name] = c
	}
	r.Equal("backlog", "the number of paused entries", bl.paused.Len(), paused)
	r.Equal("backlog", "the size of prefetched bodies", bl.prefetchedBytes, prefetchedBytes)

	round := make(map[*Queue]bool)
	for q := bl.Queues.roundFirst; q != nil; q = q.nextInRound {
		round[q] = true
	}
	for name, q := range bl.Queues.All() {
		r.Visit()
		r.Equal(name, "inRound", q.inRound, round[q])
		q.checkCounts(r, byQueue[name])
		q.checkGroups(r)
	}
}

func (q *Queue) checkCounts(r *invariant.Report, c entryCounts) {
	recovering := q.recovering.Get()
	r.Equal(q.Name, "prefetched", q.prefetched, c.byState[StatePrefetched])
	r.Equal(q.Name, "unreadable", q.unreadable, c.byState[StateUnreadable])
	r.Equal(q.Name, "awaitingKey", q.awaitingKey, c.byState[StateAwaitingKey])
	r.Equal(q.Name, "Delayed", q.Delayed, c.pausedUnique)
	r.Equal(q.Name, "the number of recovering entries", recovering.Len(), int(c.byState[StateRecovering]))
	r.Forbid(q.Name, "an entry waits for a load that is not in progress", q.loading < c.byState[StateLoading])
	r.Forbid(q.Name, "more entries are listed as ready than have that state",
		q.ready.Len() > int(c.byState[StateReady]+c.byState[StateLoading]+c.byState[StatePrefetched]))
	r.Forbid(q.Name, "a count of messages in transit is negative", min(q.staged, q.inHandover, q.Scheduling) < 0 || q.stagedBytes < 0)
	r.Forbid(q.Name, "bytes are staged without a message", q.staged == 0 && q.stagedBytes != 0)
}

func (q *Queue) checkGroups(r *invariant.Report) {
	var backlog, blocked, recovering int32
	for _, g := range q.groups {
		r.Visit()
		groupBacklog, groupBlocked := g.counts()
		backlog, blocked, recovering = backlog+groupBacklog, blocked+groupBlocked, recovering+g.recovering
		r.Forbid(q.Name, "an idle FIFO group has not made its next entry ready", g.isIdle() && groupBacklog > 0 && !q.table.Drains.holds(q, g))
	}
	r.Equal(q.Name, "the backlog of FIFO groups", q.fifo.Get().backlog, backlog)
	r.Equal(q.Name, "the backlog of blocked FIFO groups", q.fifo.Get().blocked, blocked)
	if held := q.recovering.Get(); q.IsFIFO() {
		r.Equal(q.Name, "the number of recovering entries in FIFO groups", int(recovering), held.Len())
	}
}
