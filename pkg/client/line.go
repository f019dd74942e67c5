package client

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	// maxLineWait is how long a delivery waits for a slot before it is declined.
	maxLineWait = 100 * time.Millisecond
	// slowHandler is the handler time from which the surplus of several routers cannot start within maxLineWait.
	slowHandler = maxLineWait / 4
	// refillWait is how long a router has to use a released hold before further holds are released.
	refillWait = 20 * time.Millisecond
)

// outcomeSender sends outcomes and signals to the routers, in the order of the calls.
type outcomeSender interface {
	settle(j *deliveryRecord, end settlement)
	signal(j *deliveryRecord, signal protocol.Outcome)
	signalOverdue(j *deliveryRecord, text string)
}

// line enforces the concurrency of a subscription, which each router and each job queue fills separately. It
// declines the deliveries that cannot start soon. Each leaves a hold, which keeps one slot occupied at its router.
// Holds are released in order as handlers end, so the routers take turns. See docs/decisions/0047-flow-control.md.
//
// limiter.mu guards all fields. Signals are sent while it is locked, so that a release cannot overtake its hold.
type line struct {
	limiter *limiter[*Delivery]
	out     outcomeSender

	usesMeshDefault bool // only the router knows the concurrency
	overdue         int  // running handlers whose timeout was signaled

	holds    queue[hold]
	expected int       // released holds for which no delivery has arrived yet
	movedAt  time.Time // when a slot was last free

	waitTimer, refillTimer *time.Timer // nil until first used
	waitTimerArmed         bool
}

// hold is a concurrency slot that a router keeps occupied for a delivery that has ended.
type hold struct {
	record *deliveryRecord
	since  time.Time
}

// submit starts d when a slot is free, or declines it.
func (l *line) submit(d *Delivery) {
	now, p := time.Now(), l.limiter
	p.mu.Lock()
	defer p.mu.Unlock()
	l.expected = max(0, l.expected-1)
	if l.freeSlots() > 0 {
		l.movedAt = now
	}
	switch {
	case p.closed:
		l.out.settle(d.record, settlement{outcome: protocol.Declined})
	case now.Sub(l.movedAt) >= maxLineWait:
		l.decline(d, now)
	default:
		d.arrivedAt = now
		p.queue.push(d)
		p.wake()
		l.armWaitTimer(now)
	}
	l.releaseHolds(0, now)
}

// freeSlots returns the slots that no running or waiting delivery needs. It is negative if there is a surplus.
func (l *line) freeSlots() int { return l.limiter.limit - l.limiter.busy - l.limiter.queue.size() }

// expire reports that a delivery has timed out. Its handler keeps the slot, so that hung handlers do not accumulate.
func (l *line) expire(d *Delivery) {
	text := d.timeoutText()
	l.limiter.mu.Lock()
	defer l.limiter.mu.Unlock()
	if d.isReported {
		return
	}
	l.overdue++
	if l.overdue == 1 && l.usesMeshDefault { // the router no longer counts this handler
		l.limiter.limit = max(protocol.DefaultConcurrency, l.limiter.busy)
	}
	d.isReported = true
	l.out.signalOverdue(d.record, text)
}

// isHung reports whether every slot has a handler that is still running after its timeout.
func (l *line) isHung() bool {
	l.limiter.mu.Lock()
	defer l.limiter.mu.Unlock()
	return l.overdue > 0 && l.overdue >= l.limiter.limit
}

// finish frees the slot of a delivery whose handler has returned. It must precede the outcome, which makes the router
// send a replacement.
func (l *line) finish(d *Delivery, now time.Time) {
	l.limiter.mu.Lock()
	defer l.limiter.mu.Unlock()
	l.movedAt = now
	l.limiter.busy--
	atLeast := 0
	switch {
	case d.isReported:
		l.overdue--
		if l.overdue == 0 && l.usesMeshDefault {
			l.limiter.limit = protocol.MaxConcurrency
		}
	case d.isOverdue(now):
		l.out.signalOverdue(d.record, d.timeoutText())
	case l.holds.size() == 0:
	case now.Sub(d.startedAt) >= slowHandler:
		l.hold(d, now) // the slot passes to the router that has waited longest
	default:
		atLeast = 1 // fast handlers use up the holds, because their surplus starts in time
	}
	d.isReported = true
	l.releaseHolds(atLeast, now)
}

// skip frees the slot of a delivery whose handler was not started.
func (l *line) skip() {
	l.limiter.mu.Lock()
	defer l.limiter.mu.Unlock()
	l.limiter.busy--
	l.movedAt = time.Now()
	l.releaseHolds(0, l.movedAt)
}

func (l *line) hold(d *Delivery, now time.Time) {
	l.out.signal(d.record, protocol.SignalHold)
	// A finished record links to all later ones, which a hold must not keep in memory.
	l.holds.push(hold{&deliveryRecord{key: d.record.key, shard: d.record.shard}, now})
}

func (l *line) decline(d *Delivery, now time.Time) {
	l.hold(d, now)
	l.out.settle(d.record, settlement{outcome: protocol.Declined})
}

// releaseHolds releases the expired holds, and then one for each free slot, but no fewer than atLeast.
func (l *line) releaseHolds(atLeast int, now time.Time) {
	for l.holds.size() > 0 && now.Sub(l.holds.peek().since) >= clientwire.HoldTimeout {
		l.out.signal(l.holds.pop().record, protocol.SignalReady)
	}
	for range min(l.holds.size(), max(atLeast, l.freeSlots()-l.expected)) {
		l.out.signal(l.holds.pop().record, protocol.SignalReady)
		l.expected++
		if l.expected == 1 {
			l.refillTimer = resetTimer(l.refillTimer, refillWait, l.onRefillTimer)
		}
	}
}

// onRefillTimer stops waiting for the routers that had no message. It releases twice as many holds as were unused,
// which quickly reaches a router that has a backlog.
func (l *line) onRefillTimer() {
	l.limiter.mu.Lock()
	defer l.limiter.mu.Unlock()
	unused := l.expected
	if l.expected = 0; l.freeSlots() > 0 {
		l.releaseHolds(2*unused, time.Now())
	}
}

func (l *line) hasSurplus() bool { return l.freeSlots() < 0 }

func (l *line) armWaitTimer(now time.Time) {
	if l.hasSurplus() && !l.waitTimerArmed {
		l.waitTimerArmed = true
		l.waitTimer = resetTimer(l.waitTimer, maxLineWait-now.Sub(l.limiter.queue.peek().arrivedAt), l.onWaitTimer)
	}
}

// onWaitTimer declines the surplus deliveries that have waited for maxLineWait.
func (l *line) onWaitTimer() {
	now, p := time.Now(), l.limiter
	p.mu.Lock()
	defer p.mu.Unlock()
	for l.hasSurplus() && now.Sub(p.queue.peek().arrivedAt) >= maxLineWait {
		l.decline(p.queue.pop(), now)
	}
	l.waitTimerArmed = false
	l.armWaitTimer(now)
}

// close declines the waiting deliveries and all later ones. The routers let the holds expire.
func (l *line) close() {
	p := l.limiter
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, d := range p.queue.takeAll() {
		l.out.settle(d.record, settlement{outcome: protocol.Declined})
	}
	l.holds = queue[hold]{}
	for _, t := range []*time.Timer{l.waitTimer, l.refillTimer} {
		if t != nil {
			t.Stop()
		}
	}
	p.closeLocked()
}

// resetTimer makes t call f after d, and returns t. It creates the timer if t is nil.
func resetTimer(t *time.Timer, d time.Duration, f func()) *time.Timer {
	if t == nil {
		return time.AfterFunc(d, f)
	}
	t.Reset(d)
	return t
}
