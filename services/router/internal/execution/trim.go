package execution

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// A failed execution can wait for days, so it keeps on its brokers only what holds a message. Its other queues are
// trimmed: the shard still tracks them, and creates them again when the execution resumes.

// trimDelay is how long an execution must have been left alone, so that the depths include all of its messages.
const trimDelay = driver.MaxDepthLag

// postponeTrim records that r's brokers may have just received a message.
func (t *Table) postponeTrim(r *run) { r.trimAt = t.Clock.Now + int64(trimDelay) }

// restoreTrimmed keeps the consumers of the shard's new owner from creating the trimmed queues of r.
func (t *Table) restoreTrimmed(r *run) {
	t.postponeTrim(r)
	for _, name := range r.queues {
		if q := t.trimmable(r, name); q != nil && r.State == protocol.ExecutionFailed && r.Summary == nil {
			q.SetTrimmed(true)
		}
	}
}

// Untrim makes a queue of an execution usable again, because a broker is redriving its dead letters.
func (t *Table) Untrim(queueName string) {
	if r := t.of(queueName); r != nil {
		t.postponeTrim(r)
		t.untrim(t.Queues.Lookup(queueName))
		t.touch(r)
	}
}

func (t *Table) untrim(q *queue.Queue) {
	if q != nil && q.IsTrimmed() {
		q.SetTrimmed(false)
		t.Queues.Remote.UpdateDemand(q)
	}
}

// trimmable returns a remote queue of r if the shard expects no message from it, and nil otherwise.
func (t *Table) trimmable(r *run, name string) *queue.Queue {
	q, items := t.Queues.Lookup(name), t.Items.Counts(name)
	if q == nil || r.HasForeign || q.HasOwnConsumer() || q.IsHeld() || !t.Stores.IsOnRemote(name) ||
		items.Pending+items.Lost+t.held(name) > 0 || t.Queues.Remote.IsChanging(name) {
		return nil
	}
	return q
}

// trimFailed trims the queues of r, which has failed and is idle. It returns the time after which it must be called again.
func (t *Table) trimFailed(r *run, c *snapshot) time.Duration {
	next := failedInterval
	for _, route := range c.routes {
		switch {
		case len(route.brokers) == 0:
		case t.Clock.Now < r.trimAt:
			next = time.Duration(r.trimAt - t.Clock.Now)
		case route.Pending() > 0:
			t.untrim(t.Queues.Lookup(route.name))
		default:
			mayHaveDead := route.deadOnBrokers > 0 || route.deadItems > route.Dead || t.Queues.Remote.ExpectedOnBrokers(route.name) > 0
			t.trim(r, route.name, mayHaveDead)
		}
	}
	return next
}

// trim deletes a queue whose brokers report no message other than dead letters.
func (t *Table) trim(r *run, name string, keepsDeadLetters bool) {
	q := t.trimmable(r, name)
	if q == nil || t.Clock.Now < r.trimAt || !t.Lease.HoldsLease() {
		return
	}
	q.SetTrimmed(true)
	for _, on := range t.Stores.Remotes {
		on.Store.Trim(name, keepsDeadLetters, func() {
			r.interval = hintInterval
			t.checkLater(r, hintInterval)
		})
	}
}
