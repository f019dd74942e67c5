package client

import (
	"context"
	"sync"
	"time"
)

// watchdog tracks the deadlines of a worker's running handlers with a single timer. It logs a
// warning when a handler has used 80% of its timeout, and reports the delivery as overdue
// when the timeout expires.
type watchdog struct {
	w *Worker

	mu    sync.Mutex
	first *Delivery // head of the list of running deliveries
	timer *time.Timer
	at    time.Time // when the timer fires; zero if it is not armed
}

// watchEntry is the watchdog's state for one delivery.
type watchEntry struct {
	ctx        context.Context
	prev, next *Delivery
	due        time.Time // time of the warning, or the deadline once warned
	warned     bool
}

// add watches d until remove is called. It ignores deliveries without a timeout.
func (o *watchdog) add(ctx context.Context, d *Delivery) {
	if d.deadline.IsZero() {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	d.watch = watchEntry{ctx: ctx, next: o.first, due: d.deadline.Add(-d.limit / 5)}
	if o.first != nil {
		o.first.watch.prev = d
	}
	o.first = d
	o.schedule(d.watch.due)
}

// remove stops watching d. It is a no-op if d is not being watched.
func (o *watchdog) remove(d *Delivery) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.unlink(d)
}

// running returns the deliveries whose handlers are running and have not timed out.
func (o *watchdog) running() []*Delivery {
	o.mu.Lock()
	defer o.mu.Unlock()
	var all []*Delivery
	for d := o.first; d != nil; d = d.watch.next {
		all = append(all, d)
	}
	return all
}

func (o *watchdog) unlink(d *Delivery) {
	prev, next := d.watch.prev, d.watch.next
	switch {
	case prev != nil:
		prev.watch.next = next
	case o.first == d:
		o.first = next
	}
	if next != nil {
		next.watch.prev = prev
	}
	d.watch = watchEntry{}
}

// schedule arms the timer for at, unless it already fires earlier. That is the usual case, because
// among deliveries with the same timeout the oldest is due first.
func (o *watchdog) schedule(at time.Time) {
	if !o.at.IsZero() && !at.Before(o.at) {
		return
	}
	o.at = at
	o.timer = resetTimer(o.timer, time.Until(at), o.onTimer)
}

// onTimer logs a warning or signals the timeout for each due delivery.
func (o *watchdog) onTimer() {
	for _, one := range o.due(time.Now()) {
		if one.warned {
			o.w.line.expire(one.d)
			continue
		}
		o.w.deliveryLogger(one.ctx, one.d).WarnContext(one.ctx, "handler has used 80% of its timeout; raise the subscription's timeout_ms (client.Timeout) if it needs longer",
			o.w.sourceKey(), o.w.source(), "timeout", one.d.limit)
	}
}

// due returns a snapshot of the deliveries that are due and rearms the timer for the next one.
func (o *watchdog) due(now time.Time) (all []dueDelivery) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.at = time.Time{}
	var soonest time.Time
	for d := o.first; d != nil; {
		next := d.watch.next
		if !now.Before(d.watch.due) {
			all = append(all, dueDelivery{d, d.watch.ctx, d.watch.warned})
			if d.watch.warned {
				o.unlink(d)
				d = next
				continue
			}
			d.watch.warned, d.watch.due = true, d.deadline
		}
		if soonest.IsZero() || d.watch.due.Before(soonest) {
			soonest = d.watch.due
		}
		d = next
	}
	if !soonest.IsZero() {
		o.schedule(soonest)
	}
	return all
}

type dueDelivery struct {
	d      *Delivery
	ctx    context.Context
	warned bool
}
