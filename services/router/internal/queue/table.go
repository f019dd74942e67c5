package queue

import (
	"iter"
	"log/slog"
	"maps"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue/concurrency"
	"github.com/waybill-mq/waybill/services/router/internal/queue/routerate"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// Ledger is the part of the shard's durable log (ledger.Ledger) that stores queue counters and
// options.
type Ledger interface {
	stores.Metadata
	CountAll(queue string, counts *[ledger.NumCounters]uint64)
	CountWith(q *ledger.Queue, c ledger.Counter)
	Epoch() uint64
	IsDuplicate(h ledger.DedupKey) bool
	MaxPayload() int
	Metadata(key string) []byte
	Queue(name string) *ledger.Queue
	Require(f format.Feature) error
	Uncommitted(queue string) (sum [ledger.NumCounters]uint64)
}

// Table holds a shard's queues, their unflushed counters and the dispatch round: the round-robin
// list of the queues that may have a message to deliver.
type Table struct {
	Clock    *clock.Tick
	Log      *slog.Logger
	Ledger   Ledger
	Stores   *stores.Set
	Conn     shardenv.Conn
	Settings shardenv.Settings
	Shard    Shard
	Tracker  Tracker
	Expirer  Expirer
	Blocks   Blocks
	// Remote is NoRemote while the shard has no remote broker.
	Remote Remote
	// Latencies holds the histograms of all shards of the router.
	Latencies *latency.Recorder

	// Routes holds the subscriptions to all executions.
	Routes Routes
	// Lobbies delays their consumers for queued runs.
	Lobbies Lobbies
	// Stages holds the options that applications have declared for routes.
	Stages Stages
	// Changes and Drains apply changed options of named queues and stages to their stored messages.
	Changes Changes
	Drains  Drains
	// Fences stops the publishes to queues whose declared ordering is being changed, below format.KeptDeclarations.
	Fences Fences
	// Delayed tracks the messages in the retry service, if a queue limit is set.
	Delayed DelayedSizes
	// Rates holds the state of the rate limits under previous owners of the shard.
	Rates RateHistory
	// Permits obtains the permits of the rate limits that routes share among all executions.
	Permits routerate.Requester
	// Concurrency obtains the permits of the concurrency limits that routes share among all executions.
	Concurrency concurrency.Holder

	// Draining is set when the router is shutting down or paused. No queue is then consumed. RefusesPublishes is set in the
	// last step of a shutdown.
	Draining, RefusesPublishes bool
	// RegistryLoaded is set once the shard knows all registered workers and the definitions of its named queues.
	RegistryLoaded bool
	// UncommittedMigrations counts the records of migrations between brokers that are being committed. Nothing may be
	// published meanwhile.
	UncommittedMigrations int

	staleRateTimers   int  // an estimate; see removeRateTimers
	sharesConcurrency bool // see ShareConcurrency

	byName        map[string]*Queue
	byRoute       map[string]map[*Queue]struct{} // the queues of executions, without empty sets
	namedQueues   map[string]*Queue              // the subset of byName that holds jobs
	suspects      map[*Queue][]*broker.Entry     // messages that may be crashing workers; each waits for a worker that has no other such message
	windows       map[string]*window             // by user
	wasting       []*window                      // windows with wasted bytes, in the order of their release
	transfers     map[*Queue]*transfer           // the queues with HoldTransfer
	rateTimers    clock.Timers[rateTimer]
	wakeupTimers  clock.Timers[wakeupTimer]
	openedAt      int64  // when this router became the shard's owner, as a clock.Clock value
	roundFirst    *Queue // first queue of the dispatch round
	roundLast     *Queue
	dirtyCounters []*Queue
	deltas        []*counterDeltas // the counts of dirtyCounters, followed by zeroed ones for reuse
	policies      interned[Policy]
	options       interned[wire.StoredOptions]
	document      filter.Document // reused to parse payloads
}

// Open prepares the table for use.
func (tb *Table) Open() {
	tb.byName, tb.namedQueues = make(map[string]*Queue), make(map[string]*Queue)
	tb.suspects, tb.windows = make(map[*Queue][]*broker.Entry), make(map[string]*window)
	tb.transfers, tb.byRoute = make(map[*Queue]*transfer), make(map[string]map[*Queue]struct{})
	tb.openedAt = tb.Clock.Now
	tb.Routes.open(tb)
	tb.Stages.open(tb)
	tb.Changes.open(tb)
	tb.Drains.open(tb)
	tb.Fences.table, tb.Lobbies.table = tb, tb
	tb.Rates.open(tb)
	tb.Permits.Clock = tb.Clock
}

func (tb *Table) newQueue(name string) *Queue {
	q := &Queue{Name: name, table: tb, Options: &noOptions, Policy: &defaultPolicy}
	if n, ok := scope.ParseSubscriber(name); ok {
		*q.subscriber.Edit() = subscriber{topic: n.Topic, kind: n.Kind}
	}
	if named, ok := scope.NamedQueue(name); ok {
		q.Jobs = &JobState{Name: named, byFunction: make(map[clientwire.FunctionSpec]*functionQueue)}
	}
	q.store = tb.Stores.ForQueue(q.Name, q.Kind())
	return q
}

// Age returns how long this router has owned the shard.
func (tb *Table) Age() time.Duration { return time.Duration(tb.Clock.Now - tb.openedAt) }

// Of returns e's queue, creating it if necessary.
func (tb *Table) Of(e *broker.Entry) *Queue {
	if q, ok := e.Queue.OwnerState.(*Queue); ok && q.table != nil {
		return q
	}
	q := tb.GetOrCreate(e.Queue.Name)
	if !stores.IsRemote(e) {
		q.Stored = e.Queue
	}
	e.Queue.OwnerState = q
	return q
}

// CachedQueue returns e's queue if a lookup has already cached it in e.Queue.OwnerState, and nil
// otherwise. Unlike Table.Of, it never creates the queue.
func CachedQueue(e *broker.Entry) *Queue {
	if q, ok := e.Queue.OwnerState.(*Queue); ok {
		return q
	}
	return nil
}

// Lookup returns the queue with the given name, or nil.
func (tb *Table) Lookup(name string) *Queue { return tb.byName[name] }

// GetOrCreate returns the queue with the given name, creating it if necessary.
func (tb *Table) GetOrCreate(name string) *Queue {
	q := tb.Lookup(name)
	if q == nil {
		q = tb.newQueue(name)
		q.Stored = tb.Ledger.Queue(name)
		if q.Stored != nil {
			q.Stored.OwnerState = q
		}
		q.predatesOwner = q.IsInStore()
		tb.byName[name] = q
		tb.addToRoute(q)
		if q.Jobs != nil {
			tb.namedQueues[name] = q
		}
		tb.Routes.onCreated(q)
		tb.Shard.OnQueueCreated(name)
	}
	return q
}

// GetOrTemporary returns the queue with the given name, or a temporary one that is not added to the
// shard.
func (tb *Table) GetOrTemporary(name string) *Queue {
	if q := tb.Lookup(name); q != nil {
		return q
	}
	return tb.newQueue(name)
}

// All iterates over the queues by name.
func (tb *Table) All() iter.Seq2[string, *Queue] { return maps.All(tb.byName) }

// Names iterates over the names of the queues.
func (tb *Table) Names() iter.Seq[string] { return maps.Keys(tb.byName) }

// Owns reports whether q belongs to this table and has not been deleted.
func (tb *Table) Owns(q *Queue) bool { return q.table == tb }

// Remove deletes an idle queue and its persisted options.
func (tb *Table) Remove(q *Queue) {
	if q.Stored != nil {
		q.Stored.OwnerState = nil
	}
	for len(q.Consumers) > 0 { // they serve all executions
		q.detach(q.Consumers[0])
	}
	tb.ClearOptions(q)
	tb.Drains.forget(q)
	tb.Lobbies.forget(q)
	delete(tb.Routes.ownOptions, q)
	delete(tb.Routes.awake, q)
	delete(tb.Rates.previous.Queues, q.Name)
	if q.Limiter != nil {
		q.Limiter.permits.Leave()
		q.Limiter.groups.permits.Leave()
		q.Limiter.handlers.leave()
		tb.removeRateTimers(q)
		q.Limiter = nil
	}
	if q.Refusals() != nil {
		tb.wakeupTimers.RemoveFunc(func(t wakeupTimer) bool { return t.queue == q })
	}
	clear(q.groups) // a group may still wait for the handler of a canceled message
	q.table = nil
	delete(tb.byName, q.Name)
	delete(tb.namedQueues, q.Name)
	tb.removeFromRoute(q)
}

func (tb *Table) addToRoute(q *Queue) {
	route := RouteOf(q.Name)
	if route == "" {
		return
	}
	if tb.byRoute[route] == nil {
		tb.byRoute[route] = make(map[*Queue]struct{})
	}
	tb.byRoute[route][q] = struct{}{}
}

func (tb *Table) removeFromRoute(q *Queue) {
	route := RouteOf(q.Name)
	delete(tb.byRoute[route], q)
	if len(tb.byRoute[route]) == 0 {
		delete(tb.byRoute, route)
	}
}

// MarkDispatchable adds q to the dispatch round if it may have a message to deliver.
func (tb *Table) MarkDispatchable(q *Queue) {
	if q.inRound || q.deliverableCount() == 0 || len(q.Consumers) == 0 && q.Jobs == nil {
		return
	}
	tb.Routes.wake(q)
	q.inRound = true
	if tb.roundLast != nil {
		tb.roundLast.nextInRound = q
	} else {
		tb.roundFirst = q
	}
	tb.roundLast = q
}

// NextInRound removes and returns the first queue of the dispatch round, or nil.
func (tb *Table) NextInRound() *Queue {
	q := tb.roundFirst
	if q == nil {
		return nil
	}
	tb.roundFirst = q.nextInRound
	if tb.roundFirst == nil {
		tb.roundLast = nil
	}
	q.nextInRound, q.inRound = nil, false
	return q
}

// HasRound reports whether any queue is waiting to be dispatched.
func (tb *Table) HasRound() bool { return tb.roundFirst != nil }

// MarkRegistryLoaded sets RegistryLoaded. Only then may the shard drop messages that match no
// filter, because an unknown consumer might match them.
func (tb *Table) MarkRegistryLoaded() {
	tb.RegistryLoaded = true
	for _, q := range tb.byName {
		if len(q.filtering.Get().filters) > 0 {
			tb.MarkDispatchable(q)
		}
	}
}

// EntryLogger returns a logger with e's queue, message id and trace ids.
func (tb *Table) EntryLogger(e *broker.Entry) *slog.Logger {
	log := tb.Log.With("queue", e.Queue.Name, "message_id", e.ID)
	sc := trace.SpanContext{}
	if d, ok := InFlightOf[InFlight](e); ok && d.SpanContext().IsValid() {
		sc = d.SpanContext()
	} else if spans, _ := tb.Stores.Of(e).TraceState(e); spans != "" {
		sc = tracing.Refs(spans)[0]
	}
	if !sc.IsSampled() {
		return log
	}
	return log.With("trace_id", sc.TraceID().String(), "span_id", sc.SpanID().String())
}

// warn sends a line of text to a worker's log.
func (tb *Table) warn(w *workers.Worker, text string) {
	_ = tb.Conn.Publish(clientwire.WorkerSubject(w.ID, clientwire.VerbWarn), []byte(text)) // a warning is not worth a retry
}
