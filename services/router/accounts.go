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
	sampleRequested bool
	// emptySince records, by broker id, since when every sample found that broker empty.
	emptySince map[string]time.Time
}

// open restores the accounts after a failover. Counts of remote queues are committed up
// to a second late, so they are uncertain unless the previous owner stopped cleanly.
func (as *accounts) open(sh *shard) {
	as.shard, as.queues = sh, make(map[string]*account)
	clean := string(sh.ledger.Metadata(cleanStopKey)) == strconv.FormatUint(sh.ledger.Epoch()-1, 10)
	for key, value := range sh.ledger.AllMetadata() {
		if queue, ok := broker.ParseQueueMetadataKey(key); ok && !clean {
			as.accountFor(queue).MarkUncertain()
		}
		if queue, ok := strings.CutPrefix(key, missingKey); ok {
			n, err := strconv.ParseInt(string(value), 10, 64)
			if err != nil {
				sh.env.log.Error("failed to read reconciliation state", "queue", queue, "error", err)
			}
			as.accountFor(queue).Missing = n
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

func (as *accounts) accountFor(queue string) *account {
	a := as.queues[queue]
	if a == nil {
		a = &account{emptySince: make(map[string]time.Time)}
		as.queues[queue] = a
	}
	return a
}

func (as *accounts) put(key string, value []byte) {
	if err := as.shard.ledger.PutMetadata(key, value, nil); err != nil {
		as.shard.env.log.Error("failed to persist reconciliation state", "key", key, "error", err)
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
	has := func(r *shardRemote) bool { return r.caps.Durable && r.store.HasQueue(queue) }
	return countsInStats(queue) && (slices.ContainsFunc(as.shard.remotes, has) || as.pendingBrokerOf(queue) != "")
}

// pendingBrokerOf returns the name of a broker that has the queue and is not connected yet, or "".
func (as *accounts) pendingBrokerOf(queue string) string {
	for _, b := range as.shard.placement.Pending {
		if as.shard.ledger.Metadata(broker.QueueMetadataKey(b.ID, queue)) != nil {
			return b.Name
		}
	}
	return ""
}

// expectedOnBrokers returns the number of messages that the counters place on remote brokers,
// including those in flight.
func (as *accounts) expectedOnBrokers(queue string) int64 {
	sh := as.shard
	c := sh.counters(queue)
	n := ledger.TotalIn(c) - ledger.TotalOut(c) - sh.ledger.Unsettled(queue)
	if q := sh.queues[queue]; q != nil {
		n += q.inHandover // still in the ledger, but already counted as sent
	}
	return n
}

// outstanding returns the number of messages that the counters expect of a queue that
// reads empty. The queue must not be deleted until that number is zero.
func (as *accounts) outstanding(queue string) int64 {
	n := as.expectedOnBrokers(queue)
	if n <= 0 || !as.tracks(queue) {
		return 0
	}
	as.accountFor(queue).sampleRequested = true
	return n
}

// needsSample reports whether the background check should sample the queue.
func (as *accounts) needsSample(queue string) bool {
	a := as.queues[queue]
	return as.tracks(queue) && (as.expectedOnBrokers(queue) < 0 || a != nil && (a.sampleRequested || a.Unresolved(as.state(queue).Arrivals)))
}

// adjust adds n messages to a counter, and logs the reason.
func (as *accounts) adjust(queue string, counter ledger.Counter, n int64, reason string) {
	if n <= 0 {
		return
	}
	log := as.shard.env.log.Warn
	if counter == ledger.Discarded || counter == ledger.Surplus {
		log = as.shard.env.log.Info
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
	remaining := as.expectedOnBrokers(queue)
	if a := as.queues[queue]; a != nil && a.Missing > 0 {
		lost := min(a.Missing, max(remaining, 0))
		as.adjust(queue, ledger.WrittenOff, lost, reason)
		as.persistMissing(queue, 0)
		remaining -= lost
	}
	as.adjust(queue, ledger.Discarded, remaining, reason)
	as.adjust(queue, ledger.Surplus, -remaining, reason)
	delete(as.queues, queue)
}

// brokerRetired updates the account of a queue that was on the retired broker.
func (as *accounts) brokerRetired(queue, id string) {
	if !as.shard.isOnRemote(queue) && as.pendingBrokerOf(queue) == "" {
		as.close(queue, "broker retired")
		return
	}
	a := as.accountFor(queue)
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

// queueSnapshot is a shard's view of a remote queue at one moment, summed over its brokers.
type queueSnapshot struct {
	broker.Activity

	account    *account
	version    int
	in         int64
	expected   int64
	inFlight   int64
	publishing bool
}

func (as *accounts) state(queue string) queueSnapshot {
	sh, a := as.shard, as.accountFor(queue)
	c, q := sh.counters(queue), sh.queues[queue]
	s := queueSnapshot{account: a, version: a.version, in: ledger.TotalIn(c) - int64(c[ledger.HandoversSent]), expected: as.expectedOnBrokers(queue)}
	for _, r := range sh.remotes {
		activity := r.store.Activity(queue)
		s.Arrivals, s.Prefetch, s.Transit = s.Arrivals+activity.Arrivals, s.Prefetch+activity.Prefetch, max(s.Transit, activity.Transit)
		s.Receiving, s.Unconfirmed = s.Receiving || activity.Receiving, s.Unconfirmed || activity.Unconfirmed
		s.inFlight += int64(r.store.LiveCount(queue))
		s.publishing = s.publishing || r.pendingPublishes > 0 && q != nil && q.staged > 0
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
	a.sampleRequested = false
	if a.Missing != c.report.Missing {
		as.persistMissing(c.queue, a.Missing)
	}
	if a.Missing > c.report.Missing {
		as.shard.env.log.Error("messages are missing from the broker", "queue", c.queue, "broker", c.report.Broker, "messages", a.Missing)
	}
	as.adjust(c.queue, ledger.Unverified, result.Unverified, "shortfall after an unclean failover or with external consumers")
	c.conclude(a, &sample, result)
	if sample.Exact {
		as.correctIdleQueue(c, &after)
	}
}

// correctIdleQueue removes state that would distort later samples of an idle queue.
func (as *accounts) correctIdleQueue(c *queueCheck, now *queueSnapshot) {
	// More messages ended than were published. Left uncounted, they would hide a later loss.
	// An unconfirmed publish may still be counted when its publisher repeats it.
	if now.inFlight == 0 && !now.Unconfirmed {
		as.adjust(c.queue, ledger.Surplus, -now.expected, "more messages settled than published")
	}
	if c.total.Ready+c.total.Delayed+c.report.Pending+now.inFlight == 0 && now.expected == c.total.Dead {
		as.clearTransit(c.queue)
	}
}

func (as *accounts) clearTransit(queue string) {
	for _, r := range as.shard.remotes {
		r.store.ClearTransit(queue)
	}
}
