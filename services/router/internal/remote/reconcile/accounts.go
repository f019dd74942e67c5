// Package reconcile compares the counters of a shard's remote queues with the messages on their
// brokers, to detect loss.
//
// A sample is one such comparison. A shortfall is the number of messages that the counters expect
// but the brokers do not have. It is pending at first, and the messages count as missing once later
// samples confirm it. If the counters are uncertain, as after a crash, or other programs consume
// the queue, the messages count as unverified instead.
package reconcile

import (
	"iter"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/balance"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Keys of ledger metadata.
const (
	missingKey   = "missing/"   // followed by a queue name; the value is its confirmed shortfall
	cleanStopKey = "clean-stop" // the epoch of the last owner that committed all its counts
)

// Ledger is the part of ledger.Ledger that this package uses.
type Ledger interface {
	stores.Metadata
	AllCommitted() bool
	Audit() ledger.Audit
	Count(queueName string, c ledger.Counter, n uint64)
	CounterQueues() iter.Seq[*ledger.Queue]
	Epoch() uint64
	Metadata(key string) []byte
	Uncommitted(queueName string) (sum [ledger.NumCounters]uint64)
	Unsettled(queueName string) int64
}

// Accounts holds the reconciliation state of a shard's remote queues, and makes every adjustment to
// their counters. Methods that take a context must not be called on the shard's goroutine.
type Accounts struct {
	ShardName string
	Log       *slog.Logger
	Ledger    Ledger
	Stores    *brokerpool.Stores
	Queues    *queue.Table
	Caller    shardenv.Caller
	// Kept returns the number of a queue's messages that the mesh writes again if they are missing. It may be nil.
	Kept func(queueName string) int64

	byQueue  map[string]*account
	stopping bool // the shard is being released, and the clean stop is not recorded yet
}

// account is the reconciliation state of one remote queue.
type account struct {
	balance.Account

	// adminOps is the number of running admin operations, which remove messages from the
	// broker before they are counted.
	adminOps int
	// lastAdminOp is when the last admin operation ended. A redrive writes messages to the broker.
	lastAdminOp time.Time
	// version changes whenever the samples in progress become invalid.
	version int
	// sampleRequested requests a background sample.
	sampleRequested bool
	// emptySince records, by broker id, since when every sample found that broker empty.
	emptySince map[string]time.Time
	// recoveredAt is when the shard was opened, if its previous owner did not stop cleanly.
	recoveredAt time.Time
}

// Open restores the accounts after a failover. Counts of remote queues are committed up
// to a second late, so they are uncertain unless the previous owner stopped cleanly.
func (as *Accounts) Open() {
	as.byQueue = make(map[string]*account)
	clean := string(as.Ledger.Metadata(cleanStopKey)) == strconv.FormatUint(as.Ledger.Epoch()-1, 10)
	for key, value := range as.Ledger.AllMetadata() {
		if queueName, ok := broker.ParseQueueMetadataKey(key); ok && !clean && broker.RecordsQueue(value) {
			as.accountFor(queueName).MarkUncertain()
			as.accountFor(queueName).recoveredAt = time.Now()
		}
		if queueName, ok := strings.CutPrefix(key, missingKey); ok {
			n, err := strconv.ParseInt(string(value), 10, 64)
			if err != nil {
				as.Log.Error("failed to read reconciliation state", "queue", queueName, "error", err)
			}
			as.accountFor(queueName).Missing = n
		}
	}
}

// RecordCleanStop lets the next owner rely on the counters, once a stopping shard has
// committed all of them.
func (as *Accounts) RecordCleanStop() {
	if !as.stopping || !as.Ledger.AllCommitted() {
		return
	}
	as.stopping = false
	for queueName, a := range as.byQueue {
		if a.adminOps > 0 || a.Uncertain() && as.tracks(queueName) {
			return
		}
	}
	as.put(cleanStopKey, strconv.AppendUint(nil, as.Ledger.Epoch(), 10))
}

func (as *Accounts) accountFor(queueName string) *account {
	a := as.byQueue[queueName]
	if a == nil {
		a = &account{emptySince: make(map[string]time.Time)}
		as.byQueue[queueName] = a
	}
	return a
}

func (as *Accounts) put(key string, value []byte) {
	if err := as.Ledger.PutMetadata(key, value, nil); err != nil {
		as.Log.Error("failed to persist reconciliation state", "key", key, "error", err)
	}
}

func (as *Accounts) persistMissing(queueName string, n int64) {
	var value []byte
	if n > 0 {
		value = strconv.AppendInt(nil, n, 10)
	}
	as.put(missingKey+queueName, value)
}

// tracks reports whether a durable broker has the queue. Diagnostic queues are exempt.
func (as *Accounts) tracks(queueName string) bool {
	has := func(r *stores.Remote) bool { return r.Caps.Durable && r.Store.HasQueue(queueName) }
	return CountsInStats(queueName) && (slices.ContainsFunc(as.Stores.Remotes, has) || as.PendingBrokerOf(queueName) != "")
}

// PendingBrokerOf returns the name of a broker that has the queue and is not connected yet, or "".
func (as *Accounts) PendingBrokerOf(queueName string) string {
	for _, b := range as.Stores.Placement.Pending {
		if broker.RecordsQueue(as.Ledger.Metadata(broker.QueueMetadataKey(b.ID, queueName))) {
			return b.Name
		}
	}
	return ""
}

// ExpectedOnBrokers returns the number of messages that the counters place on remote brokers,
// including those in flight.
func (as *Accounts) ExpectedOnBrokers(queueName string) int64 {
	c := as.Queues.Counters(queueName)
	n := ledger.TotalIn(c) - ledger.TotalOut(c) - as.Ledger.Unsettled(queueName)
	if q := as.Queues.Lookup(queueName); q != nil {
		n += q.InHandover() // still in the ledger, but already counted as sent
	}
	return n
}

// Outstanding returns the number of messages that the counters still expect in a queue that its
// broker reports as empty. The queue must not be deleted until that number is zero.
func (as *Accounts) Outstanding(queueName string) int64 {
	n := as.ExpectedOnBrokers(queueName)
	if n <= 0 || !as.tracks(queueName) {
		return 0
	}
	as.accountFor(queueName).sampleRequested = true
	return n
}

// needsSample reports whether the background check should sample the queue.
func (as *Accounts) needsSample(queueName string) bool {
	a := as.byQueue[queueName]
	return as.tracks(queueName) && (as.ExpectedOnBrokers(queueName) < 0 || a != nil && (a.sampleRequested || a.Unresolved(as.state(queueName).Arrivals)))
}

// adjust adds n messages to a counter, and logs the reason.
func (as *Accounts) adjust(queueName string, counter ledger.Counter, n int64, reason string) {
	if n <= 0 {
		return
	}
	log := as.Log.Warn
	if counter == ledger.Discarded || counter == ledger.Surplus {
		log = as.Log.Info
	}
	log("queue counter adjusted", "queue", queueName, "counter", counter.String(), "messages", n, "reason", reason)
	as.Ledger.Count(queueName, counter, uint64(n))
	if a := as.byQueue[queueName]; a != nil {
		a.version++
	}
}

// close ends the account of a queue that is no longer on any remote broker. The counters still
// expect messages only if an operator ordered the removal. Those messages count as discarded, or as
// written off if they were already missing. Kept messages stay expected.
func (as *Accounts) close(queueName, reason string) {
	remaining := as.ExpectedOnBrokers(queueName) - as.kept(queueName)
	if a := as.byQueue[queueName]; a != nil && a.Missing > 0 {
		lost := min(a.Missing, max(remaining, 0))
		as.adjust(queueName, ledger.WrittenOff, lost, reason)
		as.persistMissing(queueName, 0)
		remaining -= lost
	}
	as.adjust(queueName, ledger.Discarded, remaining, reason)
	as.adjust(queueName, ledger.Surplus, -remaining, reason)
	delete(as.byQueue, queueName)
}

func (as *Accounts) kept(queueName string) int64 {
	if as.Kept == nil {
		return 0
	}
	return as.Kept(queueName)
}

// BrokerRetired updates the account of a queue that was on the retired broker.
func (as *Accounts) BrokerRetired(queueName, id string) {
	if !as.Stores.IsOnRemote(queueName) && as.PendingBrokerOf(queueName) == "" {
		as.close(queueName, "broker retired")
		return
	}
	a := as.accountFor(queueName)
	if a.emptySince[id].IsZero() { // a forced retirement abandons an unknown number of messages
		a.MarkUncertain()
	}
	delete(a.emptySince, id)
}

// acceptLoss writes off the queue's missing messages, accepts its unverified ones, and
// returns both numbers. It writes off no message that may be among the kept ones.
func (as *Accounts) acceptLoss(queueName, actor string) (missing, unverified int64) {
	reason := "loss accepted by " + actor
	unverified = as.unverified(queueName)
	as.adjust(queueName, ledger.UnverifiedAccepted, unverified, reason)
	if a := as.byQueue[queueName]; a != nil && a.Missing > as.kept(queueName) {
		missing, a.Missing = a.Missing-as.kept(queueName), as.kept(queueName)
		as.adjust(queueName, ledger.WrittenOff, missing, reason)
		as.persistMissing(queueName, a.Missing)
		as.clearTransit(queueName)
	}
	return missing, unverified
}

// unverified returns the number of unverified messages that no operator has accepted.
func (as *Accounts) unverified(queueName string) int64 {
	c := as.Queues.Counters(queueName)
	return int64(c[ledger.Unverified]) - int64(c[ledger.UnverifiedAccepted])
}

func (as *Accounts) state(queueName string) queueSnapshot {
	a := as.accountFor(queueName)
	c, q := as.Queues.Counters(queueName), as.Queues.Lookup(queueName)
	s := queueSnapshot{account: a, version: a.version, in: ledger.TotalIn(c) - int64(c[ledger.HandoversSent]), expected: as.ExpectedOnBrokers(queueName)}
	s.Transit, s.LastWrite = as.Stores.RequeueTimeout(queueName), a.lastAdminOp
	for _, r := range as.Stores.Remotes {
		activity := r.Store.Activity(queueName)
		s.Arrivals, s.Prefetch, s.Transit = s.Arrivals+activity.Arrivals, s.Prefetch+activity.Prefetch, max(s.Transit, activity.Transit)
		s.Receiving, s.Unconfirmed = s.Receiving || activity.Receiving, s.Unconfirmed || activity.Unconfirmed
		if activity.LastWrite.After(s.LastWrite) {
			s.LastWrite = activity.LastWrite
		}
		s.inFlight += int64(r.Store.LiveCount(queueName))
		s.publishing = s.publishing || r.PendingPublishes > 0 && q != nil && q.Staged() > 0
	}
	return s
}

// observe applies a completed check to the queue's account, and stores the result in c.
func (as *Accounts) observe(c *queueCheck) {
	a := c.before.account
	c.report.Missing = a.Missing
	switch {
	case as.byQueue[c.queue] != a:
		return // the queue was deleted meanwhile
	case !as.tracks(c.queue):
		delete(as.byQueue, c.queue)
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
		as.Log.Error("messages are missing from the broker", "queue", c.queue, "broker", c.report.Broker, "messages", a.Missing, "kept", as.kept(c.queue))
	}
	as.adjust(c.queue, ledger.Unverified, result.Unverified, "shortfall after an unclean failover or with external consumers")
	c.conclude(a, &sample, result)
	if sample.Exact {
		as.correctIdleQueue(c, &after)
	}
}

// correctIdleQueue removes state that would distort later samples of an idle queue.
func (as *Accounts) correctIdleQueue(c *queueCheck, now *queueSnapshot) {
	// More messages ended than were published. Left uncounted, they would hide a later loss.
	// An unconfirmed publish may still be counted when its publisher repeats it.
	if now.inFlight == 0 && !now.Unconfirmed {
		as.adjust(c.queue, ledger.Surplus, -now.expected, "more messages settled than published")
	}
	if c.total.Ready+c.total.Delayed+c.report.Pending+now.inFlight == 0 && now.expected == c.total.Dead {
		as.clearTransit(c.queue)
	}
}

func (as *Accounts) clearTransit(queueName string) {
	for _, r := range as.Stores.Remotes {
		r.Store.ClearTransit(queueName)
	}
}

// BeginAdminOp suspends the checks of a queue until end is called. uncertain reports that the
// broker may have removed messages that were never counted.
func (as *Accounts) BeginAdminOp(name string) (end func(uncertain bool)) {
	a := as.accountFor(name)
	a.adminOps++
	return func(uncertain bool) {
		a.adminOps--
		a.lastAdminOp = time.Now()
		a.version++
		if uncertain {
			a.MarkUncertain()
		}
	}
}

// IsChanging reports whether an operation that BeginAdminOp has started on a queue is still running.
func (as *Accounts) IsChanging(name string) bool {
	return as.byQueue[name] != nil && as.byQueue[name].adminOps > 0
}

// Stop makes RecordCleanStop record the stop as soon as all counters are committed.
func (as *Accounts) Stop() { as.stopping = true }

// Forget drops the account of a deleted queue.
func (as *Accounts) Forget(name string) { delete(as.byQueue, name) }

// CountsInStats reports whether a queue is included in statistics. Diagnostic queues are not.
func CountsInStats(queueName string) bool { return !scope.IsDiagnostic(queueName) }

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
