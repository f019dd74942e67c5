package queue

import (
	"slices"
	"time"
)

// Absence describes the offline subscriber, or the offline members of a consumer group, for which a queue stores the
// messages of its topic. The zero value means that there are none.
type Absence struct {
	Since time.Time
	// Account is charged for those messages in place of their publishers. It is the subscriber's user, or the name of the
	// queue if the subscriber has no user.
	Account string
	// Filters holds the filters of the offline members as JSON. An empty one matches all messages.
	Filters []string
}

// Absence returns the argument of the latest SetAbsence.
func (q *Queue) Absence() Absence { return q.subscriber.Get().absence }

// IsAwaitingSubscriber reports whether the queue has an Absence.
func (q *Queue) IsAwaitingSubscriber() bool { return !q.Absence().Since.IsZero() }

// SetAbsence replaces the Absence of a subscriber's queue.
func (q *Queue) SetAbsence(a Absence) {
	isSame := slices.Equal(a.Filters, q.Absence().Filters)
	q.subscriber.Edit().absence = a
	if !isSame {
		q.rebuildFilters()
		q.table.MarkDispatchable(q)
	}
}
