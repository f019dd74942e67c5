package router

import (
	"strconv"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/internal/quota"
	"github.com/waybill-mq/waybill/internal/tombstone"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
	"github.com/waybill-mq/waybill/services/router/internal/token"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// shard owns one ledger and dispatches the queues whose names hash to it. Its methods run on the
// ledger's goroutine, so it needs no locks. Other goroutines send it events.
type shard struct {
	env           *shardEnv
	handle        *shardHandle
	outcomePrefix string // prefix of the reply subjects of its deliveries

	ledger        *ledger.Ledger
	store         *builtin.Store
	placement     *brokerpool.Placement
	remotes       []*shardRemote
	migrations    migrations
	lastRemoteKey ledger.Key // the last key that NextKey allocated
	// divertedUntil holds, per remote group, the time of its last diversion in Unix nanoseconds.
	// Messages published up to that time are dead-lettered on arrival.
	divertedUntil map[groupKey]int64
	signer        token.Signer
	epoch         string

	now  int64 // clock.Clock; monotonic, for timeouts
	wall int64 // Unix nanoseconds, for due times

	queues            map[string]*queue
	consumers         map[*workers.Worker]map[string]*consumer // by subscription id
	namedQueues       map[string]*queue                        // the subset of queues that hold jobs
	jobWorkers        map[*workers.Worker]workers.JobWorker
	workersByFunction map[protocol.FunctionSpec]map[*workers.Worker]*protocol.ServedFunction
	backingOff        []*consumer
	deadlines         map[int64]*deadlineList
	// requeueCounts counts the canceled deliveries of each entry.
	requeueCounts map[ledger.Key]uint16
	topics        map[string]*topic
	workersLoaded bool            // see onWorkersLoaded
	document      filter.Document // reused to parse payloads
	copies        []broker.Copy   // reused by resolveCopies
	bindings      bindings
	missed        missedTracker
	orphans       []*broker.Entry // entries of departed listeners, to be dead-lettered
	dirtyCounters []*queue

	roundFirst, roundLast *queue // the dispatch round: queues that may have deliverable entries
	stalledUntil          int64
	nextStallLog          int64 // earliest time to log another failed send
	draining              bool

	producers           producerTable
	stallDetector       stallDetector
	paused              entryHeap // entries that are not due, by due time
	decider             decider
	scheduler           scheduler
	tombstones          tombstone.Set
	nextTombstoneExpiry time.Time // zero if no tombstone expires
	recovery            recovery
	auditor             inFlightAuditor
	overdue             overdueTracker
	quarantine          quarantine
	unservedJobs        unservedJobs
	blocks              blockedGroups
	accounts            accounts
	// diversionsResumed is set once the previous owner's diversions are finished.
	diversionsResumed bool
	pausedAdmin       pausedAdmin

	prefetchedBytes int          // size of the bodies loaded ahead of delivery
	queuedBytes     atomic.Int64 // size of the publishes submitted but not staged yet

	freeDeliveries freeList[delivery]
	freeCounts     freeList[counterDeltas]
	sendBuffer     deliveryBuffer
	frames         frameBatcher
	ackBuffer      []byte
	inFlight       atomic.Int64 // this and the next three fields are read by other goroutines
	unrecorded     atomic.Int64 // ended deliveries whose retry action is not committed
	liveBytes      atomic.Int64
	liveEntries    atomic.Int64

	stagedEntries, stagedBytes int64 // publishes being committed

	usage *quota.Shard
}

// event is a unit of work that runs on a shard's goroutine.
type event interface{ apply(sh *shard) }

// funcEvent adapts a function to an event. It is meant for infrequent events, because the closure
// allocates.
type funcEvent func(sh *shard)

func (c funcEvent) apply(sh *shard) { c(sh) }

func newShard(at *shardHandle, draining bool) *shard {
	return &shard{
		env: at.env, handle: at, draining: draining,
		outcomePrefix:     protocol.SubjectOutcome + at.name + ".",
		queues:            make(map[string]*queue),
		consumers:         make(map[*workers.Worker]map[string]*consumer),
		namedQueues:       make(map[string]*queue),
		jobWorkers:        make(map[*workers.Worker]workers.JobWorker),
		workersByFunction: make(map[protocol.FunctionSpec]map[*workers.Worker]*protocol.ServedFunction),
		deadlines:         make(map[int64]*deadlineList),
		requeueCounts:     make(map[ledger.Key]uint16),
		topics:            make(map[string]*topic),
		quarantine:        newQuarantine(),
		paused:            entryHeap{byDue: true},
		sendBuffer:        deliveryBuffer{header: make(nats.Header, 16)},
	}
}

// Opened restores the shard's state from its replayed ledger.
func (sh *shard) Opened(led *ledger.Ledger) {
	sh.ledger, sh.store = led, sh.env.builtin.Open(led, sh)
	sh.lastRemoteKey = broker.RemoteKey | ledger.Key(led.Epoch()&(1<<(63-keyEpochShift)-1))<<keyEpochShift
	sh.placement = sh.env.brokers.Current()
	sh.usage = sh.env.limits.Tracker.Own(sh.handle.name)
	sh.accounts.open(sh)
	sh.attachRemotes()
	sh.restoreSegments()
	sh.signer = token.NewSigner(led.Secret())
	sh.epoch = strconv.FormatUint(led.Epoch(), 10)
	sh.setTime(time.Now())
	sh.missed = newMissedTracker(sh.env.log, func(queue string, n uint64) { led.Count(queue, ledger.Missed, n) })
	sh.blocks.restore(sh)
	configured := restoreOptions(sh)
	sh.restoreBindings()
	for e := range led.Entries() {
		sh.restoreEntry(e)
	}
	sh.tombstones.Open(led, sh)
	for _, q := range sh.queues { // the placement may have changed while the shard had no owner
		sh.placeQueue(q)
	}
	sh.recovery.begin(sh)
	for _, q := range configured {
		q.applyOptions()
	}
	sh.publishGauges()
}

// restoreEntry restores an entry that a previous owner left. Only an entry that is due can be in
// flight, so only those are held back for recovery.
func (sh *shard) restoreEntry(e *broker.Entry) {
	q := sh.queueOf(e)
	sh.blocks.setLocation(e, !e.Decided, e.Decided)
	switch {
	case e.Decided:
		q.inHandover++
	case q.isDefunct():
		sh.handleOrphan(e, q)
	case e.Due > sh.wall:
		sh.deferUntilDue(e)
	default:
		e.OwnerState = stateRecovering
		q.recovering.edit().push(e)
	}
}

// Handle applies events in order.
func (sh *shard) Handle(events []event) {
	sh.setTime(time.Now())
	for _, e := range events {
		e.apply(sh)
	}
}

// Committed dispatches a commit to the component that staged it. The builtin store translates
// message commits into the broker.Shard callbacks that all stores use.
func (sh *shard) Committed(c *ledger.Commit) {
	if _, ok := c.Tag.(bindingCommitTag); ok {
		sh.bindings.onCommitted()
		return
	}
	if a, ok := c.Tag.(*delayTransfer); ok {
		a.onCommitted(sh, c)
		return
	}
	if tag, ok := c.Tag.(broker.CommitNotifier); ok {
		tag.Committed()
		return
	}
	if !sh.tombstones.Committed(c.Tag) {
		sh.store.Committed(c)
	}
}

// Loaded passes a loaded body to the builtin store.
func (sh *shard) Loaded(e *ledger.Entry, m *message.Message, _ message.Meta, err error) {
	sh.store.Loaded(e, m, err)
}

// Incoming accepts every handover from the retry and DLQ services. Quotas apply only to new
// publishes.
func (sh *shard) Incoming(*message.Message, *message.Meta) error { return nil }

// Tick runs the shard's timers, dispatches messages and returns the time of the next tick.
func (sh *shard) Tick(now time.Time) time.Time {
	sh.setTime(now)
	sh.stallDetector.observe(sh.now)
	sh.expireDeliveries()
	sh.resumeDue()
	sh.scheduler.tick(sh)
	sh.nextTombstoneExpiry = sh.tombstones.Tick(now)
	sh.recovery.tick(sh)
	sh.bindings.tick(sh)
	sh.missed.tick(sh.now)
	sh.retryOrphans()
	sh.auditor.tick(sh)
	sh.overdue.tick(sh)
	sh.unservedJobs.tick(sh)
	sh.blocks.tick(sh)
	sh.decider.tick(sh)
	sh.migrations.tick(sh)
	sh.quarantine.tick(sh)
	more := sh.dispatch()
	sh.flushCounts()
	sh.accounts.recordCleanStop()
	sh.publishGauges()
	pause := int64(0)
	if !more {
		pause = sh.nextTick()
	}
	sh.stallDetector.plannedWakeup = sh.now + pause
	return now.Add(time.Duration(pause))
}

func (sh *shard) setTime(now time.Time) { sh.now, sh.wall = sh.env.clock.At(now), now.UnixNano() }

// idleInterval is the longest time between two ticks.
const idleInterval = 10 * time.Second

// nextTick returns the nanoseconds until the earliest deadline.
func (sh *shard) nextTick() int64 {
	next := sh.now + int64(idleInterval)
	for _, d := range sh.deadlines {
		if d.first != nil {
			next = min(next, max(d.first.started+d.timeout, sh.stallDetector.graceUntil))
		}
	}
	for _, c := range sh.backingOff {
		next = min(next, sh.nextBackoffChange(c))
	}
	if e := sh.paused.first(); e != nil {
		next = min(next, sh.now+e.Due-sh.wall)
	}
	if sh.stalledUntil > sh.now {
		next = min(next, sh.stalledUntil)
	}
	next = min(next, sh.nextTombstoneDeadline(), sh.bindings.nextDeadline(sh), sh.recovery.nextDeadline(sh), sh.auditor.nextDeadline(sh), sh.decider.nextDeadline(sh))
	next = min(next, sh.overdue.nextDeadline(sh), sh.blocks.nextDeadline(sh), sh.unservedJobs.nextDeadline(sh), sh.migrations.nextDeadline(sh), sh.quarantine.nextDeadline(sh))
	next = min(next, sh.missed.nextDeadline())
	return max(0, next-sh.now)
}

// Closed shuts the shard down. It refuses the publishes in tags, which were certainly not written.
// Publishes whose write was in progress get no reply, because their result is unknown.
func (sh *shard) Closed(_ error, tags []any) {
	for _, tag := range tags {
		if p, ok := tag.(*publication); ok {
			sh.env.replier.Refuse(&p.Request, publish.ErrShardMoving)
		}
	}
	sh.bindings.failWaiters()
	sh.migrations.failHeldPublishes(sh.env.replier)
	sh.closeRemotes()
	for _, d := range sh.deadlines {
		for x := d.first; x != nil; x = x.next {
			x.endSpan(outcomeMoved, "")
			if x.consumer != nil {
				x.consumer.worker.InFlight.Add(-1)
			}
		}
	}
	for _, d := range sh.overdue.deliveries {
		d.endSpan(outcomeMoved, "")
		d.consumer.worker.InFlight.Add(-1)
	}
	sh.inFlight.Store(0)
	sh.liveBytes.Store(0)
	sh.liveEntries.Store(0)
}

// publishGauges updates the size counters that other goroutines read.
func (sh *shard) publishGauges() {
	messages, bytes := sh.ledger.Live()
	sh.liveEntries.Store(messages + sh.stagedEntries)
	sh.liveBytes.Store(bytes + sh.stagedBytes)
	sh.usage.Set(sh.ledger.Usage(sh.wall).Add(ledger.EstimateUsage(sh.stagedEntries, sh.stagedBytes)))
}

// queueOf returns e's queue, creating it if necessary.
func (sh *shard) queueOf(e *broker.Entry) *queue {
	if q, ok := e.Queue.OwnerState.(*queue); ok && q.shard != nil {
		return q
	}
	q := sh.getOrCreateQueue(e.Queue.Name)
	if !isRemote(e) {
		q.ledger = e.Queue
	}
	e.Queue.OwnerState = q
	return q
}

// queueForRoute returns r's queue and caches it in r.
func (sh *shard) queueForRoute(r *publish.Route) *queue {
	q, ok := r.ShardState.(*queue)
	if !ok || q.shard != sh {
		q = sh.getOrCreateQueue(r.Queue)
		r.ShardState = q
	}
	return q
}

func (sh *shard) getOrCreateQueue(name string) *queue {
	q := sh.queues[name]
	if q == nil {
		q = newQueue(name, sh)
		q.ledger = sh.ledger.Queue(name)
		if q.ledger != nil {
			q.ledger.OwnerState = q
		}
		sh.queues[name] = q
		if q.jobs != nil {
			sh.namedQueues[name] = q
		}
		sh.tombstones.TrackQueue(name)
	}
	return q
}

// count increments a counter of q. flushCounts passes the increments to the ledger once per tick.
func (sh *shard) count(q *queue, c ledger.Counter) {
	if q.counts == nil {
		q.counts = sh.freeCounts.get()
		sh.dirtyCounters = append(sh.dirtyCounters, q)
	}
	q.counts[c]++
}

// countWith increments a counter of e's queue atomically with the record that was just staged.
func (sh *shard) countWith(e *broker.Entry, c ledger.Counter) { sh.ledger.CountWith(e.Queue, c) }

func (sh *shard) flushCounts() {
	for _, q := range sh.dirtyCounters {
		sh.ledger.CountAll(q.name, (*[ledger.NumCounters]uint64)(q.counts))
		*q.counts = counterDeltas{}
		sh.freeCounts = append(sh.freeCounts, q.counts)
		q.counts = nil
	}
	clear(sh.dirtyCounters)
	sh.dirtyCounters = sh.dirtyCounters[:0]
}

// Post runs f on the shard's goroutine. It returns false if the shard is closed.
func (sh *shard) Post(f func()) bool { return sh.handle.send(funcEvent(func(*shard) { f() })) }

// Arrived adds a new entry to its queue, or delays, discards or dead-letters it as its state
// requires.
func (sh *shard) Arrived(e *broker.Entry, m *broker.Message) {
	q := sh.queueOf(e)
	if isRemote(e) {
		if sh.settleIfTransferred(e) {
			return
		}
		sh.applyQueueOptions(q, e, m)
	}
	sh.blocks.setLocation(e, true, false)
	switch {
	case sh.tombstones.RecordArrival(q.name):
		sh.discard(e)
		return
	case q.isDefunct():
		sh.handleOrphan(e, q)
		return
	case q.jobs != nil && isRemote(e) && functionOf(m).ID == "":
		sh.rejectNonJob(e)
		return
	case sh.shouldDivert(q, e, m):
		sh.deadLetterSuccessors([]*broker.Entry{e}, "an earlier message in the same group was dead-lettered")
		return
	case e.Due > sh.wall, sh.wouldOvertake(e):
		sh.deferUntilDue(e)
		return
	}
	q.add(e)
}

// Returned puts a requeued entry back in its queue, or pauses it until it is due.
func (sh *shard) Returned(e *broker.Entry) {
	q := sh.queueOf(e)
	sh.freeDelivery(e)
	switch {
	case sh.tombstones.IsPurged(q.name):
		sh.discard(e)
		return
	case q.isDefunct():
		sh.handleOrphan(e, q)
		return
	case e.Due > sh.wall:
		sh.pause(e)
		return
	}
	q.add(e)
}

// Settled advances e's group after e's settlement is committed.
func (sh *shard) Settled(e *broker.Entry) {
	sh.queueOf(e).markFinished(e)
	sh.blocks.onSettled(sh, e)
}

// HandoverStarted removes an entry whose handover to another ledger has started.
func (sh *shard) HandoverStarted(e *broker.Entry) {
	q := sh.queueOf(e)
	sh.freeDelivery(e)
	delete(sh.requeueCounts, e.Key)
	q.inHandover++
	sh.blocks.setLocation(e, false, true)
	q.markFinished(e)
	sh.markDispatchable(q)
}

// HandoverDone records that e's handover has completed.
func (sh *shard) HandoverDone(e *broker.Entry) {
	sh.queueOf(e).inHandover--
	sh.blocks.setLocation(e, false, false)
}

// HandoverAborted implements broker.Shard. If e blocks its group, the group resumes unless a later poll
// finds the dead letter.
func (sh *shard) HandoverAborted(e *broker.Entry) {
	sh.count(sh.queueOf(e), ledger.Superseded)
	sh.blocks.setLocation(e, false, false)
}

// Lost drops an entry that can no longer be settled on its broker.
func (sh *shard) Lost(e *broker.Entry) {
	d, ok := e.OwnerState.(*delivery)
	switch {
	case !ok:
		sh.unlinkEntry(e)
		sh.queueOf(e).markFinished(e)
	case d.stage == stageRunning:
		sh.releaseCapacity(d)
		sh.count(d.queue, ledger.Superseded)
		q := d.queue
		sh.freeDelivery(e)
		q.markFinished(e)
	case d.stage == stageRecording: // the store remembers the decision and applies it on redelivery
		q := d.queue
		sh.freeDelivery(e)
		q.markFinished(e)
	default: // applyDecision will find that the entry is gone
	}
}

// HandlerFinished implements broker.Shard.
func (sh *shard) HandlerFinished(e *broker.Entry) bool {
	d, ok := e.OwnerState.(*delivery)
	return ok && (d.stage == stageDeciding || d.stage == stageRecording)
}

// MarkLeaving implements broker.Shard. In a FIFO queue, e's successors wait until it is settled.
func (sh *shard) MarkLeaving(e *broker.Entry) {
	q := sh.queueOf(e)
	sh.blocks.setLocation(e, true, false)
	q.markOutstanding(e)
	e.OwnerState = stateSettled
}

// freeDelivery clears e's Slot and recycles its delivery, if it has one.
func (sh *shard) freeDelivery(e *broker.Entry) {
	if d, ok := e.OwnerState.(*delivery); ok {
		if d.stage != stageRunning {
			sh.unrecorded.Add(-1)
		}
		d.endSpan(outcomeDropped, "")
		*d = delivery{}
		sh.freeDeliveries = append(sh.freeDeliveries, d)
	}
	e.OwnerState = nil
}

// freeList holds zeroed values for reuse.
type freeList[T any] []*T

// get returns a recycled or new value.
func (s *freeList[T]) get() *T {
	n := len(*s)
	if n == 0 {
		return new(T)
	}
	v := (*s)[n-1]
	*s = (*s)[:n-1]
	return v
}
