package queue

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

// trimInterval is the time between two searches for idle queues.
const trimInterval = int64(time.Second)

// TrimIdle makes the queues without messages dormant. Of the subscriptions to all executions, such a queue has a
// consumer for only one, so that idle executions use no memory per worker. Its next message restores the others.
func (rs *Routes) TrimIdle() {
	now := rs.table.Clock.Now
	if now < rs.NextTrim() {
		return
	}
	rs.nextTrim = now + trimInterval
	for q := range rs.awake {
		if q.ReadyCount() > 0 || q.hasMessagesInTransit() || q.inRound || q.LastDispatch.At > now-trimInterval {
			continue
		}
		delete(rs.awake, q)
		hasOne := false
		for _, c := range slices.Clone(q.Consumers) {
			switch {
			case c.shared == nil:
			case !hasOne && !c.Draining && c.Concurrency > 0:
				hasOne = true
			case hasOne:
				q.detach(c)
			}
		}
		q.Consumers, q.isDormant = slices.Clone(q.Consumers), hasOne
	}
}

// NextTrim returns when TrimIdle must run next.
func (rs *Routes) NextTrim() int64 {
	if len(rs.awake) == 0 {
		return clock.Never
	}
	return rs.nextTrim
}

// wake restores the consumers of a dormant queue before the next dispatch.
func (rs *Routes) wake(q *Queue) {
	if q.isDormant {
		q.isDormant, rs.created = false, append(rs.created, q)
	}
}

// replaceConsumer finds another consumer for a dormant queue that has lost its last one.
func (rs *Routes) replaceConsumer(q *Queue) {
	if q.isDormant && q.TotalConcurrency() == 0 {
		rs.created = append(rs.created, q)
	}
}

// ConsumerCount returns the number of subscriptions that serve q.
func (q *Queue) ConsumerCount() int {
	if q.table == nil || !q.isDormant && q.table.Lobbies.members[q] == nil {
		return len(q.Consumers)
	}
	n := q.table.Routes.ConsumerCount(q.Name)
	for _, c := range q.Consumers {
		if c.shared == nil {
			n++
		}
	}
	return n
}
