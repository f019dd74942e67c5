package remote

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

const runQueue = "/queue/e/r"

// deleteRunQueue creates the queue of an execution, calls before and deletes the queue.
func (f *fixture) deleteRunQueue(before func()) *fakeQueue {
	f.t.Helper()
	f.Bind(runQueue, "t", func() {})
	f.advance(0)
	before()
	f.advance(0)
	f.DeleteQueue(runQueue)
	f.advance(0)
	want(f, "queue exists after its deletion", f.conn.queues[runQueue].exists, false)
	want(f, "queue is recorded after its deletion", broker.RecordsQueue(f.ledger.metadata[broker.QueueMetadataKey("fake", runQueue)]), false)
	return f.conn.queues[runQueue]
}

func TestSweep_DeletesQueueThatReappears(t *testing.T) {
	t.Parallel()
	nothing := func(*fixture) {}
	for name, c := range map[string]struct{ before, after func(*fixture) }{
		"starting consumer": {func(f *fixture) { f.Demand(runQueue, broker.Demand{Window: 1}) }, nothing},
		"unconfirmed write": {func(f *fixture) { f.publish("1", runQueue); f.advance(0); f.finish(0, driver.ErrUnconfirmed) }, nothing},
		"earlier reconnect": {func(f *fixture) { f.conn.epoch++ }, nothing},
		"later reconnect":   {nothing, func(f *fixture) { f.conn.epoch++ }},
		"failover":          {nothing, (*fixture).failOver},
		"outage": {nothing, func(f *fixture) {
			f.conn.err = driver.ErrNotWritten
			f.advance(time.Hour)
			f.conn.err = nil
		}},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				q := f.deleteRunQueue(func() { c.before(f) })
				q.exists = true
				c.after(f)
				f.advance(2 * sweepDelay)
				want(f, "queue exists", q.exists, false)
				want(f, "metadata entries", len(f.ledger.metadata), 0)
			})
		})
	}
}

func TestSweep_SendsNoRequestWithoutDoubt(t *testing.T) {
	run(t, func(f *fixture) {
		q := f.deleteRunQueue(func() {})
		f.advance(sweepDelay)
		want(f, "depth queries", q.counted, 0)
		want(f, "metadata entries", len(f.ledger.metadata), 0)
	})
}

func TestSweep_KeepsQueueInUse(t *testing.T) {
	t.Parallel()
	for name, depth := range map[string]driver.Depth{
		"ready": {Ready: 1}, "delayed": {Delayed: 1}, "dead": {Dead: 1}, "consumer": {Active: 1}, "unacknowledged": {Unacked: 1},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				q := f.deleteRunQueue(func() {})
				q.exists, q.depth = true, depth
				f.failOver()
				f.advance(maxSweepsInUse * sweepDelay)
				want(f, "queue exists", q.exists, true)
				want(f, "metadata entries", len(f.ledger.metadata), 0)
			})
		})
	}
}

func TestSweep_KeepsReusedName(t *testing.T) {
	run(t, func(f *fixture) {
		q := f.deleteRunQueue(func() { f.conn.epoch++ })
		f.addQueue(runQueue)
		f.advance(2 * sweepDelay)
		want(f, "queue exists", q.exists, true)
		want(f, "metadata entries", len(f.ledger.metadata), 1)
	})
}

func TestDemand_RecordsQueueOfExecutionBeforeConsuming(t *testing.T) {
	run(t, func(f *fixture) {
		f.ledger.stalled = true
		f.Demand(runQueue, broker.Demand{Window: 7})
		f.advance(time.Second)
		want(f, "consuming before the commit", f.conn.queues[runQueue].sink != nil, false)
		f.ledger.stalled = false
		f.advance(0)
		want(f, "window after the commit", f.conn.queues[runQueue].window, 7)
	})
}
