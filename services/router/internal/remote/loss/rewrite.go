package loss

import (
	"slices"

	"github.com/waybill-mq/waybill/services/router/internal/remote/outbox"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// A broker's policy can drop a message again, so the wait before a rewrite doubles each time. These are the numbers of
// doublings for a queue with and without consumers.
const (
	maxConsumedDoublings = 1
	maxDoublings         = 5
)

// isRewriteDue reports whether a kept message has been missing for longer than its brokers can omit one.
func (d *Detector) isRewriteDue(w *watch) bool {
	if w.mark == nil {
		return false
	}
	isMissing, rewrites := d.Outbox.FindMissing(w.name, *w.mark)
	limit := maxDoublings
	if q := d.Queues.Lookup(w.name); q != nil && q.Demand().Window > 0 {
		limit = maxConsumedDoublings
	}
	return isMissing && d.Clock.Now >= w.mark.At+int64(d.patience(w.name))<<min(rewrites, limit)
}

// rewriteMissing writes the kept messages again that have not reached the shard between two samples without a ready message.
// An outage of a broker or an operator's request restarts the waiting period.
func (d *Detector) rewriteMissing(w *watch, s *sample, err error) {
	if err != nil || d.Accounts.IsChanging(w.name) || d.Accounts.PendingBrokerOf(w.name) != "" {
		w.mark = nil
		return
	}
	received := len(d.Stores.RemoteEntriesOf(w.name))
	if s.depth.Ready > 0 || s.depth.Unacked > int64(received) || d.Stores.LiveCount(w.name) > received {
		return
	}
	if w.mark != nil {
		w.mark.HasDelayed = w.mark.HasDelayed || s.depth.Delayed > 0
		if s.mayRewrite {
			d.rewrite(w.name, *w.mark, s)
		} else if isMissing, _ := d.Outbox.FindMissing(w.name, *w.mark); isMissing {
			return
		}
	}
	w.mark = &outbox.Absence{At: s.began, HasDelayed: s.depth.Delayed > 0}
}

// rewrite writes the missing messages of a queue again, unless an operator or another program may have removed them.
func (d *Detector) rewrite(name string, a outbox.Absence, s *sample) {
	isShared := func(r *stores.Remote) bool { return r.IsShared && r.Store.HasQueue(name) }
	if slices.ContainsFunc(d.Stores.Remotes, isShared) || !d.Executions.RunOf(name).IsTracked || d.Executions.DiscardsMessages(name) {
		d.Outbox.Kept.ReleaseAll(name)
	} else if d.Executions.Removals(name).Requests > 0 { // a crash has interrupted the request
		d.Outbox.Kept.ReleaseDelayed(name)
	}
	for number := range s.deadLetters { // the broker's own policy has dead-lettered them
		d.Outbox.Kept.Release(name, number)
	}
	if n := d.Outbox.RewriteMissing(name, a); n > 0 {
		d.Queues.Log.Warn("messages of an execution are missing from the broker; writing them again", "queue", name, "messages", n)
	}
}
