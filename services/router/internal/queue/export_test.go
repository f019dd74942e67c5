package queue

// GroupsInMemory returns the number of FIFO groups for which the queue holds state.
func (q *Queue) GroupsInMemory() int { return len(q.groups) + len(q.Limiter.groups.byID) }

// UnsortedCount returns the number of deliverable entries that are not set aside.
func (q *Queue) UnsortedCount() int { return q.ready.Len() }

// RateTimerCount returns the number of timers of the rate limits, including the stale ones.
func (tb *Table) RateTimerCount() int { return len(tb.rateTimers) }
