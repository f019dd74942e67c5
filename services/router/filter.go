package router

import (
	"bytes"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// An observer's filter is evaluated twice. At publish time, a message that matches no current
// consumer is not stored. A queue without consumers stores everything, because the next consumer
// may have a different filter. At delivery time, the current filters make the final decision. In
// both cases a message that does not match is counted as filtered and never delivered.

// setFilter compiles the subscription's filter. If the filter uses syntax from a newer version, the
// consumer matches every message, so that none is dropped, but receives no deliveries.
func (c *consumer) setFilter(s *protocol.Subscription) {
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
		c.queue.shard.env.log.Error("failed to compile observer filter; the observer receives nothing until this router is upgraded", "subscription", s.ID, "queue", s.Queue, "error", err)
		return
	}
	c.filter = f
}

// rebuildFilters collects the distinct filters of the queue's consumers. The list is empty if any
// consumer accepts all messages.
func (q *queue) rebuildFilters() {
	if q.jobs != nil {
		return // jobs are not filtered
	}
	q.requeueDeferred()
	q.filtering.edit().filters = nil
	for _, c := range q.consumers {
		if c.filter.MatchesAll() && !c.invalidFilter {
			q.filtering.edit().filters = nil
			return
		}
		c.filterIndex = slices.IndexFunc(q.filtering.get().filters, func(f *filter.Filter) bool { return f.String() == c.filter.String() })
		if c.filterIndex < 0 {
			c.filterIndex = len(q.filtering.get().filters)
			filtering := q.filtering.edit()
			filtering.filters = append(filtering.filters, c.filter)
		}
	}
}

// onWorkersLoaded records that the shard knows all registered workers. Only then may it drop
// messages that match no filter, because an unknown consumer might match them.
func (sh *shard) onWorkersLoaded() {
	sh.workersLoaded = true
	for _, q := range sh.queues {
		if len(q.filtering.get().filters) > 0 {
			sh.markDispatchable(q)
		}
	}
}

// matchesAnyFilter reports whether any consumer of the queue accepts the payload d.
func (q *queue) matchesAnyFilter(d *filter.Document) bool {
	return len(q.filtering.get().filters) == 0 || slices.ContainsFunc(q.filtering.get().filters, func(f *filter.Filter) bool { return f.Match(d) })
}

// receivesUnmodified reports whether the queue has no filter, initial delay or group field.
func (q *queue) receivesUnmodified() bool {
	return len(q.filtering.get().filters) == 0 && !q.hasInitialDelay() && q.policy.GroupField == ""
}

// hasInitialDelay reports whether a message published now must be delayed.
func (q *queue) hasInitialDelay() bool {
	return q.policy.DelayMs > 0 || q.filtering.get().lastDue > q.shard.wall
}

// resolveCopies selects the queues of t that receive p and returns their copies. It parses the
// payload at most once.
func (sh *shard) resolveCopies(t *topic, p *publication) []broker.Copy {
	if !slices.ContainsFunc(t.queues, func(q *queue) bool { return !q.receivesUnmodified() }) {
		p.targets = t.queues
		return t.copies
	}
	d := sh.document.Input(p.Message.Body)
	sh.copies = sh.copies[:0]
	for i, q := range t.queues {
		if p.Due == 0 && sh.workersLoaded && !q.isRemote() && !q.matchesAnyFilter(d) {
			if p.filtered == nil {
				p.targets = slices.Clone(t.queues[:i])
			}
			p.filtered = append(p.filtered, q)
			continue
		}
		if p.filtered != nil {
			p.targets = append(p.targets, q)
		}
		sh.copies = append(sh.copies, q.newCopy(d))
	}
	if p.filtered == nil {
		p.targets = t.queues
	}
	return sh.copies
}

// newCopy returns q's copy of a publish, with its group and due time.
func (q *queue) newCopy(d *filter.Document) broker.Copy {
	c := broker.Copy{Queue: q.name}
	if field := q.policy.GroupField; field != "" {
		c.Group = message.GroupHash(d.Member(field))
	}
	if q.hasInitialDelay() {
		c.Due = q.nextInitialDue()
	}
	return c
}

// nextInitialDue returns the due time of a message published now. In a FIFO queue due times never
// decrease, even if the delay is shortened.
func (q *queue) nextInitialDue() int64 {
	due := q.shard.wall + q.policy.DelayMs*int64(time.Millisecond)
	if q.policy.fifo {
		due = max(due, q.filtering.get().lastDue)
		q.filtering.edit().lastDue = due
	}
	return due
}

// countFiltered counts p for the queues whose filters rejected it.
func (sh *shard) countFiltered(p *publication) {
	for _, q := range p.filtered {
		sh.count(q, ledger.Published)
		sh.count(q, ledger.Filtered)
	}
}

// settleFiltered settles an entry that matches no consumer's filter.
func (sh *shard) settleFiltered(e *broker.Entry, q *queue) {
	delete(sh.requeueCounts, e.Key)
	sh.settle(e, q, ledger.Filtered)
}
