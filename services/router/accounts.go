package router

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/services/router/balance"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// Keys of ledger metadata.
const (
	missingKey   = "missing/"   // followed by a queue name; the value is its confirmed shortfall
	cleanStopKey = "clean-stop" // the epoch of the last owner that committed all its counts
)

// accounts holds the reconciliation state of a shard's remote queues, and makes every
// adjustment to their counters. Its methods run in the shard's goroutine.
type accounts struct {
	shard    *shard
	queues   map[string]*account
	stopping bool // the shard is being released, and the clean stop is not recorded yet
}

// account is the reconciliation state of one remote queue.
type account struct {
	balance.Account

	// adminOps is the number of running admin operations, which remove messages from the
	// broker before they are counted.
	adminOps int
	// version changes whenever the samples in progress become invalid.
	version int
	// watched requests a background sample.
	watched bool
	// emptySince records, by broker id, since when every sample found that broker empty.
	emptySince map[string]time.Time
}

// open restores the accounts after a failover. Counts of remote queues are committed up
// to a second late, so they are uncertain unless the previous owner stopped cleanly.
func (as *accounts) open(l *shard) {
	as.shard, as.queues = l, make(map[string]*account)
	clean := string(l.ledger.Note(cleanStopKey)) == strconv.FormatUint(l.ledger.Epoch()-1, 10)
	for key, value := range l.ledger.Notes() {
		if queue, ok := broker.QueueOfPlaceNote(key); ok && !clean {
			as.of(queue).MarkUncertain()
		}
		if queue, ok := strings.CutPrefix(key, missingKey); ok {
			n, err := strconv.ParseInt(string(value), 10, 64)
			if err != nil {
				l.s.log.Error("failed to read reconciliation state", "queue", queue, "error", err)
			}
			as.of(queue).Missing = n
		}
	}
}

// recordCleanStop lets the next owner rely on the counters, once a stopping shard has
// committed all of them.
func (as *accounts) recordCleanStop() {
	if !as.stopping || !as.shard.ledger.AllCommitted() {
		return
	}
	as.stopping = false
	for queue, a := range as.queues {
		if a.adminOps > 0 || a.Uncertain() && as.tracks(queue) {
			return
		}
	}
	as.put(cleanStopKey, []byte(as.shard.epoch))
}

func (as *accounts) of(queue string) *account {
	a := as.queues[queue]
	if a == nil {
		a = &account{emptySince: make(map[string]time.Time)}
		as.queues[queue] = a
	}
	return a
}

func (as *accounts) put(key string, value []byte) {
	if err := as.shard.ledger.PutNote(key, value, nil); err != nil {
		as.shard.s.log.Error("failed to persist reconciliation state", "key", key, "error", err)
	}
}

func (as *accounts) persistMissing(queue string, n int64) {
	var value []byte
	if n > 0 {
		value = strconv.AppendInt(nil, n, 10)
	}
	as.put(missingKey+queue, value)
}

// tracks reports whether a durable broker has the queue. Diagnostic queues are exempt.
func (as *accounts) tracks(queue string) bool {
	has := func(r *remote) bool { return r.can.Durable && r.store.Has(queue) }
	return isCounted(queue) && (slices.ContainsFunc(as.shard.remotes, has) || as.unreached(queue) != "")
}

// unreached returns the name of a broker that has the queue and is not connected yet, or "".
func (as *accounts) unreached(queue string) string {
	for _, b := range as.shard.placed.absent {
		if as.shard.ledger.Note(broker.PlaceNote(b.ID, queue)) != nil {
			return b.Name
		}
	}
	return ""
}

// expected returns the number of messages that the counters place on remote brokers,
// including those in flight.
func (as *accounts) expected(queue string) int64 {
	l := as.shard
	c := l.counters(queue)
	n := ledger.In(c) - ledger.Out(c) - l.ledger.Unsettled(queue)
	if q := l.queues[queue]; q != nil {
		n += q.moving // still in the ledger, but already counted as sent
	}
	return n
}

// outstanding returns the number of messages that the counters expect of a queue that
// reads empty. The queue must not be deleted until that number is zero.
func (as *accounts) outstanding(queue string) int64 {
	n := as.expected(queue)
	if n <= 0 || !as.tracks(queue) {
		return 0
	}
	as.of(queue).watched = true
	return n
}

// needsSample reports whether the background check should sample the queue.
func (as *accounts) needsSample(queue string) bool {
	a := as.queues[queue]
	return as.tracks(queue) && (as.expected(queue) < 0 || a != nil && (a.watched || a.Unresolved(as.state(queue).Arrivals)))
}

// adjust adds n messages to a counter, and logs the reason.
func (as *accounts) adjust(queue string, counter ledger.Counter, n int64, reason string) {
	if n <= 0 {
		return
	}
	log := as.shard.s.log.Warn
	if counter == ledger.Discarded || counter == ledger.Surplus {
		log = as.shard.s.log.Info
	}
	log("queue counter adjusted", "queue", queue, "counter", counter.String(), "messages", n, "reason", reason)
	as.shard.ledger.Count(queue, counter, uint64(n))
	if a := as.queues[queue]; a != nil {
		a.version++
	}
}

// close ends the account of a queue that is no longer on any remote broker. Messages remain
// only if an operator ordered the removal. They count as discarded, unless they were missing.
func (as *accounts) close(queue, reason string) {
	left := as.expected(queue)
	if a := as.queues[queue]; a != nil && a.Missing > 0 {
		lost := min(a.Missing, max(left, 0))
		as.adjust(queue, ledger.WrittenOff, lost, reason)
		as.persistMissing(queue, 0)
		left -= lost
	}
	as.adjust(queue, ledger.Discarded, left, reason)
	as.adjust(queue, ledger.Surplus, -left, reason)
	delete(as.queues, queue)
}

// brokerRetired updates the account of a queue that was on the retired broker.
func (as *accounts) brokerRetired(queue, id string) {
	if !as.shard.isFar(queue) && as.unreached(queue) == "" {
		as.close(queue, "broker retired")
		return
	}
	a := as.of(queue)
	if a.emptySince[id].IsZero() { // a forced retirement abandons an unknown number of messages
		a.MarkUncertain()
	}
	delete(a.emptySince, id)
}

// acceptLoss writes off the queue's missing messages, accepts its unverified ones, and
// returns both numbers.
func (as *accounts) acceptLoss(queue, actor string) (missing, unverified int64) {
	reason := "loss accepted by " + actor
	unverified = as.unverified(queue)
	as.adjust(queue, ledger.UnverifiedAccepted, unverified, reason)
	if a := as.queues[queue]; a != nil && a.Missing > 0 {
		missing, a.Missing = a.Missing, 0
		as.adjust(queue, ledger.WrittenOff, missing, reason)
		as.persistMissing(queue, 0)
		as.clearTransit(queue)
	}
	return missing, unverified
}

// unverified returns the number of unverified messages that no operator has accepted.
func (as *accounts) unverified(queue string) int64 {
	c := as.shard.counters(queue)
	return int64(c[ledger.Unverified]) - int64(c[ledger.UnverifiedAccepted])
}

// queueState is a shard's view of a remote queue at one moment, summed over its brokers.
type queueState struct {
	broker.Activity

	account    *account
	version    int
	in         int64
	expected   int64
	inFlight   int64
	publishing bool
}

func (as *accounts) state(queue string) queueState {
	l, a := as.shard, as.of(queue)
	c, q := l.counters(queue), l.queues[queue]
	s := queueState{account: a, version: a.version, in: ledger.In(c) - int64(c[ledger.Sent]), expected: as.expected(queue)}
	for _, r := range l.remotes {
		one := r.store.Activity(queue)
		s.Arrivals, s.Prefetch, s.Transit = s.Arrivals+one.Arrivals, s.Prefetch+one.Prefetch, max(s.Transit, one.Transit)
		s.Receiving, s.Unconfirmed = s.Receiving || one.Receiving, s.Unconfirmed || one.Unconfirmed
		s.inFlight += int64(r.store.Live(queue))
		s.publishing = s.publishing || r.writing > 0 && q != nil && q.staged > 0
	}
	return s
}

// observe applies a completed check to the queue's account, and stores the result in c.
func (as *accounts) observe(c *queueCheck) {
	a := c.before.account
	c.report.Missing = a.Missing
	switch {
	case as.queues[c.queue] != a:
		return // the queue was deleted meanwhile
	case !as.tracks(c.queue):
		delete(as.queues, c.queue)
		c.exempt = true
		return
	case c.unavailable != "" || a.adminOps > 0:
		a.Interrupt()
		clear(a.emptySince)
		return
	case a.version != c.before.version:
		c.stale = true
		return
	}
	after := as.state(c.queue)
	sample := c.sample(&after, time.Now())
	result := a.Observe(&sample)
	a.watched = false
	if a.Missing != c.report.Missing {
		as.persistMissing(c.queue, a.Missing)
	}
	if a.Missing > c.report.Missing {
		as.shard.s.log.Error("messages are missing from the broker", "queue", c.queue, "broker", c.report.Broker, "messages", a.Missing)
	}
	as.adjust(c.queue, ledger.Unverified, result.Unverified, "shortfall after an unclean failover or with external consumers")
	c.conclude(a, &sample, result)
	if sample.Exact {
		as.settle(c, &after)
	}
}

// settle removes state that would distort later samples of a queue at rest.
func (as *accounts) settle(c *queueCheck, now *queueState) {
	// More messages ended than were published. Left uncounted, they would hide a later loss.
	// An unconfirmed publish may still be counted when its publisher repeats it.
	if now.inFlight == 0 && !now.Unconfirmed {
		as.adjust(c.queue, ledger.Surplus, -now.expected, "more messages settled than published")
	}
	if c.total.Ready+c.total.Waiting+c.report.Pending+now.inFlight == 0 && now.expected == c.total.Dead {
		as.clearTransit(c.queue)
	}
}

func (as *accounts) clearTransit(queue string) {
	for _, r := range as.shard.remotes {
		r.store.ClearTransit(queue)
	}
}
