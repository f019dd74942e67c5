// Package idle deletes the remote queues of executions while they hold nothing
// (docs/design/remote-brokers.md#lifetime-of-a-runs-queues). Such a queue is trimmed: the shard still tracks it, and its next
// message creates it again. Its dead letters stay.
package idle

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

const (
	// delay is how long a queue must have been idle, so that its depth includes all of its messages.
	delay = int64(driver.MaxDepthLag)
	// maxQueries limits a shard's concurrent queries of depths, and queryPause their rate.
	maxQueries = 4
	queryPause = int64(5 * time.Millisecond)
)

// Ledger is the part of ledger.Ledger that this package uses.
type Ledger interface {
	Unsettled(queueName string) int64
}

// Items is the part of item.Table that this package uses.
type Items interface {
	Counts(queueName string) item.Counts
}

// Executions is the part of execution.Table that this package uses.
type Executions interface {
	MayTrim(queueName string) bool
}

// Trimmer trims the idle queues of one shard. It must be used on the shard's goroutine.
type Trimmer struct {
	Clock      *clock.Tick
	Ledger     Ledger
	Stores     *brokerpool.Stores
	Queues     *queue.Table
	Items      Items
	Executions Executions
	Lease      shardenv.Lease

	usedAt    map[string]int64 // has a key for each queue with an alarm or a query
	alarms    clock.Alarms[string]
	queries   int
	nextQuery int64
}

// Open must be called once the shard is restored. It keeps the consumers from creating the queues that were trimmed.
func (t *Trimmer) Open() {
	t.ReviewAll()
	for name := range t.usedAt {
		if q := t.Queues.Lookup(name); q != nil && t.isIdle(name) {
			q.SetTrimmed(true)
		}
	}
}

// ReviewAll calls Review for the queues of all attached brokers.
func (t *Trimmer) ReviewAll() {
	for _, r := range t.Stores.Remotes {
		for name := range r.Store.Queues() {
			t.Review(name)
		}
	}
}

// Use makes a trimmed queue usable again, and restarts the idle period.
func (t *Trimmer) Use(name string) {
	if !t.Review(name) {
		return
	}
	t.usedAt[name] = t.Clock.Now
	if q := t.Queues.Lookup(name); q != nil && q.IsTrimmed() {
		q.SetTrimmed(false)
		t.Queues.Remote.UpdateDemand(q)
	}
}

// Review schedules a check of a queue, and reports whether it can be the remote queue of an execution.
func (t *Trimmer) Review(name string) bool {
	if len(t.Stores.Remotes) == 0 || scope.ExecutionOf(name) == "" {
		return false
	}
	if _, isScheduled := t.usedAt[name]; !isScheduled {
		if t.usedAt == nil {
			t.usedAt = make(map[string]int64)
		}
		t.usedAt[name] = t.Clock.Now
		t.alarms.Set(name, t.Clock.Now+delay)
	}
	return true
}

// isIdle reports whether the shard expects no message from a queue's brokers, and no worker names the queue.
func (t *Trimmer) isIdle(name string) bool {
	q, items := t.Queues.GetOrTemporary(name), t.Items.Counts(name)
	messages := items.Pending + items.Lost + t.Ledger.Unsettled(name) + int64(t.Stores.LiveCount(name)) + q.Staged()
	return messages == 0 && !q.HasOwnConsumer() && !q.IsHeld() && !t.Queues.Remote.IsChanging(name) && t.Executions.MayTrim(name)
}

// Tick checks the queues that are due.
func (t *Trimmer) Tick() {
	for n := 0; n < shardhost.StepSize && t.NextDeadline() <= t.Clock.Now; n++ {
		switch name, _ := t.alarms.TakeDue(t.Clock.Now); {
		case t.Items.Counts(name).Pending > 0, !t.Stores.IsOnRemote(name):
			delete(t.usedAt, name)
		case t.usedAt[name]+delay > t.Clock.Now:
			t.alarms.Set(name, t.usedAt[name]+delay)
		case t.isIdle(name):
			t.query(name)
		default:
			t.alarms.Set(name, t.Clock.Now+delay)
		}
	}
}

// NextDeadline returns when Tick must run next.
func (t *Trimmer) NextDeadline() int64 {
	if t.queries == maxQueries {
		return clock.Never
	}
	return max(t.alarms.Next(), t.nextQuery)
}

// query trims an idle queue if its brokers report no message other than dead letters.
func (t *Trimmer) query(name string) {
	t.queries, t.nextQuery = t.queries+1, t.Clock.Now+queryPause
	brokers, usedAt := t.Stores.BrokersOf(name), t.usedAt[name]
	t.Stores.Spawn(func() {
		var dead, others int64
		err := brokerpool.QueryDepths(context.Background(), brokers, func(_ *brokerpool.Queue, d driver.Depth, err error) error {
			dead, others = dead+d.Dead, others+d.Ready+d.Delayed+d.Unacked
			return err
		})
		t.Stores.Post(func() {
			t.queries--
			if others > 0 {
				t.Use(name)
			}
			if err != nil || t.usedAt[name] != usedAt || !t.isIdle(name) || !t.Lease.HoldsLease() {
				t.alarms.Set(name, t.Clock.Now+delay)
				return
			}
			delete(t.usedAt, name)
			t.trim(name, dead > 0 || t.Queues.Remote.ExpectedOnBrokers(name) > 0)
		})
	})
}

// Replace deletes a queue with its messages, and creates it again.
func (t *Trimmer) Replace(name string, keepsDeadLetters bool) {
	if t.Lease.HoldsLease() {
		t.trim(name, keepsDeadLetters)
		t.Use(name)
	}
}

func (t *Trimmer) trim(name string, keepsDeadLetters bool) {
	if q := t.Queues.Lookup(name); q != nil {
		q.SetTrimmed(true)
	}
	for _, r := range t.Stores.Remotes {
		r.Store.Trim(name, keepsDeadLetters, func() { t.Review(name) })
	}
}
