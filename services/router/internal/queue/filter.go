package queue

import (
	"bytes"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// The filter of an observer (a durable topic subscriber) is evaluated twice. At publish time, a
// message that matches no current consumer is not stored. A queue without consumers stores
// everything, because the next consumer may have a different filter. At delivery time, the current
// filters make the final decision. In both cases a message that does not match is counted as
// filtered and never delivered. The filters of a group's offline members count like those of busy
// consumers. A payload that is not JSON is stored, and is rejected at delivery time.

// setFilter compiles the subscription's filter. If the filter uses syntax from a newer version, the
// consumer matches every message, so that none is dropped, but receives no deliveries.
func (c *Consumer) setFilter(s *wire.Subscription) {
	if c.filter != nil && bytes.Equal(s.Filters, c.Filters) {
		return
	}
	c.filter, c.invalidFilter = &filter.Filter{}, false
	if len(s.Filters) == 0 {
		return
	}
	f, err := filter.Compile(s.Filters)
	if err != nil {
		c.invalidFilter = true
		c.Source.table.Log.Error("failed to compile observer filter; the observer receives nothing until this router is upgraded", "subscription", s.ID, "queue", s.Queue, "error", err)
		return
	}
	c.filter = f
}

// rebuildFilters collects the distinct filters of the queue's consumers, followed by those of its offline members. The
// list is empty if every consumer accepts all messages, or if there is none.
func (q *Queue) rebuildFilters() {
	if q.Jobs != nil {
		return // jobs are not filtered
	}
	q.requeueDeferred(true)
	if q.filtering.Get().filters != nil {
		q.filtering.Edit().filters = nil
	}
	if !slices.ContainsFunc(q.Consumers, func(c *Consumer) bool { return !c.filter.MatchesAll() || c.invalidFilter }) {
		return
	}
	for _, c := range q.Consumers {
		c.filterIndex = slices.IndexFunc(q.filtering.Get().filters, func(f *filter.Filter) bool { return f.String() == c.filter.String() })
		if c.filterIndex < 0 {
			c.filterIndex = len(q.filtering.Get().filters)
			filtering := q.filtering.Edit()
			filtering.filters = append(filtering.filters, c.filter)
		}
	}
	for _, text := range q.Absence().Filters {
		f, err := filter.Compile([]byte(text))
		if err != nil { // the member has no filter, or one from a newer version
			f = &filter.Filter{}
		}
		filtering := q.filtering.Edit()
		filtering.filters = append(filtering.filters, f)
	}
}

// FiltersOut reports whether the payload d is JSON that no member of the queue accepts.
func (q *Queue) FiltersOut(d *filter.Document) bool {
	filters := q.filtering.Get().filters
	return len(filters) > 0 && d.IsJSON() && !slices.ContainsFunc(filters, func(f *filter.Filter) bool { return f.Match(d) })
}

// ReceivesUnmodified reports whether the queue can store a topic's messages as they were published:
// it has no filter to evaluate, no initial delay to add, and no payload field to take the message
// group from.
func (q *Queue) ReceivesUnmodified() bool {
	return len(q.filtering.Get().filters) == 0 && !q.hasInitialDelay() && q.Policy.GroupField == ""
}

// hasInitialDelay reports whether the first delivery of a message published now must be delayed,
// either by the queue's configured delay or to keep it behind earlier delayed messages.
func (q *Queue) hasInitialDelay() bool {
	return q.Policy.DelayMs.Value > 0 || q.filtering.Get().lastDue > q.table.Clock.Wall
}

// NewCopy describes how q stores its copy of a message published to its topic: the FIFO group and
// the due time. d is the message's payload.
func (q *Queue) NewCopy(d *filter.Document) broker.Copy {
	c := broker.Copy{Queue: q.Name}
	if field := q.Policy.GroupField; field != "" {
		c.Group = message.GroupHash(d.Member(field))
	}
	if q.hasInitialDelay() {
		c.Due = q.nextInitialDue(q.table.Clock.Wall)
	}
	return c
}

// nextInitialDue returns the due time of a new message. In a FIFO queue due times never
// decrease, even if the delay is shortened.
func (q *Queue) nextInitialDue(publishedAt int64) int64 {
	due := publishedAt + q.Policy.DelayMs.Value*int64(time.Millisecond)
	if q.Policy.FIFO {
		due = max(due, q.filtering.Get().lastDue)
		q.filtering.Edit().lastDue = due
	}
	return due
}

// InitialDue returns the due time that the queue's delay gives a message published now, or 0 if it has none. A message
// on a remote broker gets its due time when it arrives from there.
func (q *Queue) InitialDue() int64 {
	if !q.hasInitialDelay() || q.IsRemote() {
		return 0
	}
	return q.nextInitialDue(q.table.Clock.Wall)
}
