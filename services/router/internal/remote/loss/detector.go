// Package loss finds the pending items that their remote brokers no longer have (docs/design/remote-brokers.md#lost-messages). It
// writes those again whose messages the mesh has kept, and fails the others.
//
// This is the only conclusion that a shard draws about such items from depths and timers. It is safe even if it is wrong:
// only one copy of a message takes effect, and a failed item that arrives later is resumed.
package loss

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/execution"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/remote/idle"
	"github.com/waybill-mq/waybill/services/router/internal/remote/outbox"
	"github.com/waybill-mq/waybill/services/router/internal/remote/reconcile"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

const (
	// A quiet queue is sampled after minInterval. The interval doubles while its brokers have messages.
	minInterval = time.Second
	maxInterval = 16 * time.Second
	// keptInterval applies while all missing items wait for their next rewrite.
	keptInterval = 4 * time.Second
	// maxQueries limits a shard's concurrent samples, and queryPause their rate.
	maxQueries = 4
	queryPause = 20 * time.Millisecond
)

// Detector watches the queues of one shard that have pending items. It must be used on the shard's goroutine.
type Detector struct {
	Clock      *clock.Tick
	Stores     *brokerpool.Stores
	Queues     *queue.Table
	Items      *item.Table
	Accounts   *reconcile.Accounts
	Executions *execution.Table
	Outbox     *outbox.Outbox
	Trimmer    *idle.Trimmer

	watches   map[string]*watch
	alarms    clock.Alarms[*watch]
	queries   int
	nextQuery int64
}

// watch is the state of one queue.
type watch struct {
	name       string
	interval   time.Duration
	activity   activity // at the latest check
	emptySince int64    // since when all samples have found no message, or clock.Never
	isQuerying bool
	sampleAt   int64 // when the queue is sampled even if it is not quiet
	// mark is the first sample that has found no ready message, although the kept messages that are still missing were
	// expected by then. It is nil until a sample finds none.
	mark    *outbox.Absence
	silence *silence // nil unless the latest samples have failed
}

// activity changes whenever a message of a queue moves between the shard and a broker.
type activity struct {
	pending, arrivals int64
	lastWrite         time.Time
	isBusy            bool // the shard has a message, or an operator is changing the queue
}

// Watch implements item.Watcher.
func (d *Detector) Watch(name string) {
	if d.watches[name] != nil {
		return
	}
	if d.watches == nil {
		d.watches = make(map[string]*watch)
	}
	d.watches[name] = &watch{name: name, sampleAt: d.Clock.Now + int64(driver.MaxDepthLag)}
	d.restart(d.watches[name])
}

// IsEmpty reports whether no queue has pending items.
func (d *Detector) IsEmpty() bool { return len(d.watches) == 0 }

// Suspects implements item.Watcher.
func (d *Detector) Suspects(name string) bool {
	const patience = 5 * time.Second
	w := d.watches[name]
	return w != nil && w.activity.pending > 0 && w.emptySince <= d.Clock.Now-int64(patience)
}

// CheckNow samples a queue without delay, because an operator has removed messages from its broker.
func (d *Detector) CheckNow(name string) {
	if w := d.watches[name]; w != nil && !w.isQuerying {
		w.activity, w.emptySince = d.activityOf(name), clock.Never
		d.alarms.Set(w, d.Clock.Now)
	}
}

func (d *Detector) restart(w *watch) {
	w.interval, w.emptySince = minInterval, clock.Never
	d.alarms.Set(w, d.Clock.Now+int64(minInterval))
}

func (d *Detector) activityOf(name string) activity {
	q := d.Queues.Lookup(name)
	a := activity{pending: d.Items.Counts(name).Pending}
	a.isBusy = d.Stores.LiveCount(name) > 0 || q != nil && q.Staged() > 0 || d.Accounts.IsChanging(name) || d.Accounts.PendingBrokerOf(name) != ""
	for _, r := range d.Stores.Remotes {
		on := r.Store.Activity(name)
		if a.arrivals += on.Arrivals; on.LastWrite.After(a.lastWrite) {
			a.lastWrite = on.LastWrite
		}
	}
	return a
}

// isQuiet reports whether nothing has happened in w's queue since the last call. If not, it restarts or ends the watch.
func (d *Detector) isQuiet(w *watch) bool {
	before := w.activity
	switch w.activity = d.activityOf(w.name); {
	case w.activity.pending == 0:
		delete(d.watches, w.name)
		d.alarms.Remove(w)
	case w.activity != before || before.isBusy:
		d.restart(w)
	default:
		return true
	}
	return false
}

// Tick samples the queues that are due. One that is never quiet can still have lost kept messages.
func (d *Detector) Tick() {
	for n := 0; n < shardhost.StepSize && d.NextDeadline() <= d.Clock.Now; n++ {
		w, _ := d.alarms.TakeDue(d.Clock.Now)
		if !w.isQuerying && (d.isQuiet(w) || w.sampleAt <= d.Clock.Now && d.Outbox.Kept.Len(w.name) > 0) {
			d.startSample(w)
		}
	}
}

// NextDeadline returns when Tick must run next.
func (d *Detector) NextDeadline() int64 {
	if d.queries == maxQueries {
		return clock.Never
	}
	return max(d.alarms.Next(), d.nextQuery)
}

func (d *Detector) startSample(w *watch) {
	d.queries, d.nextQuery, w.isQuerying = d.queries+1, d.Clock.Now+int64(queryPause), true
	brokers := d.Stores.BrokersOf(w.name)
	w.sampleAt = d.Clock.Now + int64(driver.MaxDepthLag)
	s := &sample{began: d.Clock.Now, isOverdue: w.emptySince <= d.Clock.Now-int64(d.patience(w.name)), mayRewrite: d.isRewriteDue(w)}
	d.Stores.Spawn(func() {
		err := s.read(context.Background(), brokers)
		d.Stores.Post(func() {
			d.queries, w.isQuerying = d.queries-1, false
			d.replaceIfSilent(w, err)
			d.rewriteMissing(w, s, err)
			if d.isQuiet(w) {
				d.observe(w, s, err)
			}
		})
	})
}

// sample is what the brokers of a queue report.
type sample struct {
	began       int64
	isOverdue   bool // the queue has been empty for longer than its brokers can omit a message
	mayRewrite  bool // see Detector.isRewriteDue
	depth       driver.Depth
	inTransit   int64                    // the retries that are due and that the brokers may omit; the depth excludes them
	deadLetters map[uint64]*message.Meta // by item number; read only if items may fail or be written again
}

func (s *sample) isEmpty() bool {
	return s.depth.Ready+s.depth.Unacked+s.depth.Delayed+s.inTransit == 0
}

// read queries the brokers. It blocks.
func (s *sample) read(ctx context.Context, brokers []brokerpool.Queue) error {
	var withDeadLetters []*brokerpool.Queue
	for i := range brokers {
		s.inTransit, brokers[i].InTransit = s.inTransit+brokers[i].InTransit, 0
	}
	err := brokerpool.QueryDepths(ctx, brokers, func(rq *brokerpool.Queue, on driver.Depth, err error) error {
		s.depth.Ready, s.depth.Unacked, s.depth.Delayed = s.depth.Ready+on.Ready, s.depth.Unacked+on.Unacked, s.depth.Delayed+on.Delayed
		if on.Dead > 0 {
			withDeadLetters = append(withDeadLetters, rq)
		}
		return err
	})
	if isNeeded := s.isOverdue && s.isEmpty() || s.mayRewrite && s.depth.Ready == 0; err != nil || !isNeeded {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, shardenv.QueryTimeout)
	defer cancel()
	s.deadLetters = make(map[uint64]*message.Meta)
	for _, rq := range withDeadLetters {
		// After an error, the items of the unread dead letters count as lost, and a redrive still resumes them.
		_, _ = rq.VisitDeadLetters(ctx, rq.QueueName, driver.Visit{Decide: func(m *driver.StoredMessage) driver.Action {
			s.deadLetters[m.Message.Number] = &message.Meta{Generation: m.Meta.Generation, Reason: m.Meta.Reason, Error: m.Meta.Error}
			return driver.Keep
		}})
	}
	return nil
}

// observe applies a sample of a quiet queue. An outage of a broker restarts the waiting period.
func (d *Detector) observe(w *watch, s *sample, err error) {
	if err != nil || !s.isEmpty() {
		w.interval, w.emptySince = min(2*w.interval, maxInterval), clock.Never
		d.alarms.Set(w, d.Clock.Now+int64(w.interval))
		return
	}
	w.emptySince = min(w.emptySince, d.Clock.Now)
	removals, cause := d.Executions.Removals(w.name), item.MissingLost
	if removals.Requests > 0 { // a crash has interrupted the request
		d.Outbox.Kept.ReleaseDelayed(w.name)
	}
	if removals.Messages > 0 && removals.Messages >= w.activity.pending-d.Outbox.Kept.Confirmed(w.name) {
		cause = item.MissingCancelled
	} else if removals.Requests > 0 {
		cause = item.MissingMaybeCancelled
	}
	mayFailEarly := cause == item.MissingCancelled && d.Queues.MaxFailed(w.name) == 0 // a skip by the budget is final
	if !mayFailEarly && (!s.isOverdue || d.Clock.Now < w.emptySince+int64(d.patience(w.name))) {
		d.alarms.Set(w, d.Clock.Now+int64(minInterval))
		return
	}
	failed, missing := d.Items.Remote.FailMissing(w.name, cause, s.deadLetters, func(number uint64) bool { return d.Outbox.Kept.Has(w.name, number) })
	if missing > 0 && cause == item.MissingLost {
		d.Queues.Log.Error("items of an execution have failed, because the broker has lost them and the mesh has no copy", "queue", w.name, "messages", missing)
	}
	if w.activity = d.activityOf(w.name); w.activity.pending == d.Outbox.Kept.Confirmed(w.name) {
		d.Executions.AddRemovals(w.name, wire.Removals{Messages: -removals.Messages, Requests: -removals.Requests})
	}
	if failed > 0 {
		d.alarms.Set(w, d.Clock.Now) // for the next batch
	} else {
		d.alarms.Set(w, d.Clock.Now+int64(keptInterval))
	}
}

// patience returns how long the brokers of a queue can omit a message from their depths.
func (d *Detector) patience(name string) time.Duration {
	longest := max(driver.MaxDepthLag, d.Stores.RequeueTimeout(name))
	for _, r := range d.Stores.Remotes {
		longest = max(longest, r.Store.Activity(name).Transit)
	}
	return longest
}
