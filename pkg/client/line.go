package client

import (
	"slices"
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

// line enforces the concurrency of a subscription, or of all subscriptions of a client that has a Capacity. Deliveries
// exceed it because routers prefetch, and because each router and each job queue fills it separately. The line
// declines the deliveries that cannot start soon. Each leaves a hold, which keeps one slot occupied at its router.
// Holds are released as handlers end, so the routers take turns. See docs/design/flow-control.md#declines-and-holds.
//
// slots.mu guards all fields. Signals are sent while it is locked, so that a release cannot overtake its hold.
type line struct {
	slots

	out   outcomeSender
	holds holdTurns

	waitTimer, refillTimer *time.Timer // nil until first used
	waitTimerArmed         bool
}

func newLine(pool *workerPool, out outcomeSender, capacity int) *line {
	return &line{pool: pool, capacity: capacity, out: out}
}

// addIntake adds a subscription. If concurrency is nil, the intake has the mesh's default, which deliveries carry.
func (l *line) addIntake(concurrency *int, run func(*Delivery)) *intake {
	n := &intake{run: run, ended: make(chan struct{}), limit: protocol.MaxConcurrency, usesMeshDefault: concurrency == nil, declinedFrom: map[string]bool{}}
	if concurrency != nil {
		n.limit = *concurrency
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.intakes = append(l.intakes, n)
	return n
}

// submit starts d when a slot is free, or declines it.
func (l *line) submit(d *Delivery) {
	now, n := time.Now(), d.intake
	l.mu.Lock()
	defer l.mu.Unlock()
	if n.isClosed {
		l.out.settle(d.record, settlement{outcome: protocol.Declined})
		return
	}
	if n.usesMeshDefault && d.meshConcurrency > 0 {
		n.limit = int(d.meshConcurrency)
	}
	n.expected = max(0, n.expected-1)
	hasSlot := l.free(n, (*intake).demand) > 0
	if hasSlot {
		l.movedAt, n.movedAt = now, now
	}
	if !d.isPrefetched {
		delete(n.declinedFrom, d.record.shard)
	}
	if l.isStalled(n, now) || n.declinedFrom[d.record.shard] {
		l.decline(d, now)
	} else {
		d.arrivedAt = now
		l.push(d)
	}
	if !hasSlot {
		l.armWaitTimer(now)
	}
	l.releaseHolds(0, now)
}

// isStalled reports whether no slot that n can use has been free for maxLineWait.
func (l *line) isStalled(n *intake, now time.Time) bool {
	if n.isBelowLimit() {
		return l.busy >= l.capacity && now.Sub(l.movedAt) >= maxLineWait
	}
	return now.Sub(n.movedAt) >= maxLineWait
}

// markStalled makes n decline arrivals until a slot is free. Deliveries in transit would otherwise overtake declined ones.
func (l *line) markStalled(n *intake) {
	if n.isBelowLimit() {
		l.movedAt = time.Time{}
	} else {
		n.movedAt = time.Time{}
	}
}

// expire reports that a delivery has timed out. Its handler keeps the slot, so that hung handlers do not accumulate.
func (l *line) expire(d *Delivery) {
	text, n := d.timeoutText(), d.intake
	l.mu.Lock()
	defer l.mu.Unlock()
	if d.isReported {
		return
	}
	n.overdue++
	d.isReported = true
	l.out.signalOverdue(d.record, text)
}

// isHung reports whether every slot that n can use has a handler that is still running after its timeout.
func (l *line) isHung(n *intake) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	overdue := 0
	for _, other := range l.intakes {
		overdue += other.overdue
	}
	return n.overdue > 0 && (n.overdue >= n.limit || overdue >= l.capacity)
}

// finish frees the slot of a delivery whose handler has returned. It must precede the outcome, which makes the router
// send a replacement.
func (l *line) finish(d *Delivery, now time.Time) {
	n := d.intake
	l.mu.Lock()
	defer l.mu.Unlock()
	l.release(n, now)
	atLeast := 0
	switch {
	case d.isReported:
		n.overdue--
	case d.isOverdue(now):
		l.out.signalOverdue(d.record, d.timeoutText())
	case n.isClosed, !l.holds.hasUsable():
	case now.Sub(d.startedAt) >= slowHandler:
		l.hold(d, now) // the slot passes to the router that has waited longest
	default:
		atLeast = 1 // fast handlers use up the holds, because their surplus starts in time
	}
	d.isReported = true
	l.releaseHolds(atLeast, now)
}

// skip frees the slot of a delivery whose handler was not started.
func (l *line) skip(d *Delivery) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.release(d.intake, now)
	l.releaseHolds(0, now)
}

func (l *line) hold(d *Delivery, now time.Time) {
	l.out.signal(d.record, protocol.SignalHold)
	l.holds.add(d.intake, d.record, now)
}

func (l *line) decline(d *Delivery, now time.Time) {
	d.intake.declinedFrom[d.record.shard] = true
	l.hold(d, now)
	l.out.settle(d.record, settlement{outcome: protocol.Declined})
}

// releaseHolds releases the expired holds, and then one for each free slot, but no fewer than atLeast.
func (l *line) releaseHolds(atLeast int, now time.Time) {
	if len(l.holds.holders) == 0 {
		return
	}
	hasExpired := func(h *holder) bool { return now.Sub(h.holds.peek().since) >= clientwire.HoldTimeout }
	for n, record := l.holds.take(hasExpired); n != nil; n, record = l.holds.take(hasExpired) {
		l.out.signal(record, protocol.SignalReady)
	}
	isEligible := func(h *holder) bool {
		return h.intake.isBelowLimit() && (atLeast > 0 || h.intake.expectedDemand() < h.intake.limit)
	}
	for atLeast > 0 || l.freeCapacity((*intake).expectedDemand) > 0 {
		n, record := l.holds.take(isEligible)
		if n == nil {
			return
		}
		if !l.isExpecting() {
			l.refillTimer = resetTimer(l.refillTimer, refillWait, l.onRefillTimer)
		}
		l.out.signal(record, protocol.SignalReady)
		n.expected++
		atLeast--
	}
}

// isExpecting reports whether a released hold has not brought a delivery yet.
func (l *line) isExpecting() bool {
	return slices.ContainsFunc(l.intakes, func(n *intake) bool { return n.expected > 0 })
}

// onRefillTimer stops waiting for the routers that had no message. It releases twice as many holds as were unused,
// which quickly reaches a router that has a backlog.
func (l *line) onRefillTimer() {
	l.mu.Lock()
	defer l.mu.Unlock()
	unused := 0
	for _, n := range l.intakes {
		if l.free(n, (*intake).demand) > 0 {
			unused += n.expected
		}
		n.expected = 0
	}
	l.releaseHolds(2*unused, time.Now())
}

// hasSurplus reports whether a waiting delivery of n lacks a slot.
func (l *line) hasSurplus(n *intake) bool {
	return n.waiting.size() > 0 && l.free(n, (*intake).demand) < 0
}

func (l *line) armWaitTimer(now time.Time) {
	if l.waitTimerArmed {
		return
	}
	var longest time.Duration
	for _, n := range l.intakes {
		if l.hasSurplus(n) {
			l.waitTimerArmed = true
			longest = max(longest, now.Sub(n.waiting.peek().arrivedAt))
		}
	}
	if l.waitTimerArmed {
		l.waitTimer = resetTimer(l.waitTimer, maxLineWait-longest, l.onWaitTimer)
	}
}

// origin identifies a delivery's queue. The job queues of a shard have one origin, because deliveries do not name them.
type origin struct{ shard, execution, route, topic string }

func originOf(d *Delivery) origin { return origin{d.record.shard, d.Execution, d.Route, d.Topic} }

// onWaitTimer declines the surplus deliveries that have waited for maxLineWait. It also declines the other waiting
// deliveries of their queues, which would otherwise overtake them.
func (l *line) onWaitTimer() {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	late := make(map[origin]bool)
	for _, n := range l.intakes {
		for l.hasSurplus(n) && now.Sub(n.waiting.peek().arrivedAt) >= maxLineWait {
			d := n.waiting.pop()
			late[originOf(d)] = true
			l.markStalled(n)
			l.decline(d, now)
		}
	}
	if len(late) > 0 {
		l.declineFrom(late, now)
		l.releaseHolds(0, now)
	}
	l.waitTimerArmed = false
	l.armWaitTimer(now)
}

func (l *line) declineFrom(origins map[origin]bool, now time.Time) {
	for _, n := range l.intakes {
		for range n.waiting.size() {
			if d := n.waiting.pop(); origins[originOf(d)] {
				l.decline(d, now)
			} else {
				n.waiting.push(d)
			}
		}
	}
}

// close declines the waiting deliveries of n and all later ones. The routers let its holds expire.
func (l *line) close(n *intake) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n.isClosed {
		return
	}
	for _, d := range n.waiting.takeAll() {
		l.out.settle(d.record, settlement{outcome: protocol.Declined})
	}
	n.isClosed, n.expected = true, 0
	l.holds.forget(n)
	l.removeIfEnded(n)
	l.releaseHolds(0, time.Now())
}

// resetTimer makes t call f after d, and returns t. It creates the timer if t is nil.
func resetTimer(t *time.Timer, d time.Duration, f func()) *time.Timer {
	if t == nil {
		return time.AfterFunc(d, f)
	}
	t.Reset(d)
	return t
}
