package ledger

import (
	"context"
	"iter"
	"log/slog"
	"maps"
	"math"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Ledger is an open ledger as seen by its owner, the service logic that implements Owner. A ledger
// stores one entry for each message in each queue. Its methods must only be called in the ledger's
// goroutine, that is, from the methods of Owner.
type Ledger struct {
	*state
	name  string
	env   env
	store store
	owner Hooks
	log   *slog.Logger
	gate  *format.Gate
	kinds *[256]kindInfo // tests replace the table

	bodies       *BodyCache
	stage        *stage
	compaction   compaction
	relay        relay
	inbox        inbox
	loader       loader
	applier      applier
	deduplicator *deduplicator
	aggregates   aggregateSweeper

	commitTime time.Duration // the longest recent wait for an acknowledgment

	isPaused bool // see Options.PausedUntil

	pending *pendingCommit // the commit in progress, or nil
	closing bool
	closed  bool
	err     error

	full      atomic.Bool           // the pending commit is blocked by full storage
	commitErr atomic.Pointer[error] // This is the error of the commit that is being retried, or nil.
}

// env abstracts the clock and goroutines, so that a ledger can be simulated.
type env interface {
	now() time.Time
	// spawn runs work outside the ledger's goroutine and then runs the returned function inside it.
	// The context of work ends when the ledger closes, and the function is then dropped.
	spawn(work func(context.Context) func())
}

// maxBatchSize returns the record bytes allowed per commit, given the maximum size of a frame (the
// log message that holds a commit).
func maxBatchSize(frame int) int { return frame/2 - headroom }

// maxMessageInBatch returns the bytes of a batch that a single message may use.
func maxMessageInBatch(batch int) int { return batch - batch/8 }

// payloadReserve is the part of a message's size limit that is kept for its headers, its delivery
// state and the text of its last error.
const payloadReserve = 2 * protocol.MaxErrorText

// MaxPayloadSize returns the size in bytes of the largest payload that may be published to a ledger
// on a NATS server whose max_payload is natsPayload.
func MaxPayloadSize(natsPayload int64) int {
	return maxMessageInBatch(maxBatchSize(jslog.MaxFrameSize(natsPayload))) - payloadReserve
}

// MaxPayload returns the MaxPayloadSize of the server on which the ledger was opened.
func (l *Ledger) MaxPayload() int { return maxMessageInBatch(l.stage.maxBatch) - payloadReserve }

// newLedger returns a ledger for the recovered state s. The defaults of o must be filled in.
func newLedger(o *Options, s *state, st store, e env, owner Hooks) *Ledger {
	s.indexQueues()
	s.clock.advance(e.now())
	s.histories.onEvicted = func(k Key) { o.BodyCache.detach(s.entries.get(k)) } // the next delivery must load the entry
	reads := &fetcher{store: st, ledger: o.Name, bodies: o.BodyCache}
	staged := newStage(e, maxBatchSize(st.MaxFrame()))
	l := &Ledger{state: s, name: o.Name, env: e, store: st, owner: owner, log: o.Logger, gate: o.Gate, kinds: &kinds, bodies: o.BodyCache, stage: staged}
	l.isPaused = o.PausedUntil != nil
	l.compaction = compaction{state: s, env: e, fetcher: reads, trigger: o.SweepTrigger, log: o.Logger}
	l.relay = relay{
		name: o.Name, state: s, stage: staged, env: e, store: st, fetcher: reads, bodies: o.BodyCache, log: o.Logger,
		byDest: map[string]*outbox{},
	}
	l.inbox = inbox{state: s, stage: staged, owner: owner, throttle: o.Throttle, log: o.Logger, waiting: map[handoverID][]*inboundBatch{}}
	l.loader = loader{state: s, env: e, fetcher: reads, bodies: o.BodyCache, owner: owner, fenced: func() { l.close(ErrStale) }}
	l.deduplicator = newDeduplicator(s, e)
	l.applier = applier{state: s, owner: owner, bodies: o.BodyCache, relay: &l.relay, inbox: &l.inbox, deduplicator: l.deduplicator}
	return l
}

// start resumes the previous owner's unfinished message transfers to other ledgers and calls
// Owner.Opened.
func (l *Ledger) start() {
	for _, s := range l.senders {
		l.stage.numbers[s.dest] = s.last + l.stage.numberGap
	}
	l.relay.resume()
	l.owner.Opened(l)
}

// turn runs one iteration of the event loop. It returns the deadline for the next one, or zero if
// there is none.
func (l *Ledger) turn() time.Time {
	if l.closed {
		return time.Time{}
	}
	now := l.env.now()
	l.clock.advance(now) // Usage needs the current lead
	l.flushCallbacks()
	if l.isPaused {
		if l.closing {
			l.close(nil)
		}
		return time.Time{}
	}
	wake := l.owner.Tick(now)
	l.flushCallbacks()
	if !l.closing {
		wake = earliest(wake, l.relay.sendDue(now))
	}
	l.compaction.advance(l.closing, l.idle())
	wake = earliest(wake, l.write(now))
	if l.closing && l.idle() && !l.compaction.repairing {
		l.close(nil)
	}
	return wake
}

// flushCallbacks processes the work that needs no commit: it reports duplicate publishes and starts
// the queued loads.
func (l *Ledger) flushCallbacks() {
	for len(l.deduplicator.duplicates) > 0 || len(l.loader.queue) > 0 {
		answers, queued := l.deduplicator.duplicates, l.loader.queue
		l.deduplicator.duplicates, l.loader.queue = nil, nil
		for i := range answers {
			l.owner.Committed(&answers[i])
		}
		l.loader.load(queued)
	}
}

// idle reports whether no change is waiting for a commit and no commit is in progress.
func (l *Ledger) idle() bool {
	return l.pending == nil && l.stage.empty()
}

// close closes the ledger. Records whose commit has not started are guaranteed not to be written.
func (l *Ledger) close(err error) {
	if l.closed {
		return
	}
	l.flushCallbacks()
	l.closed, l.err = true, err
	l.inbox.abandon()
	l.owner.Closed(err, l.stage.tags(l.deduplicator.waiting))
	for e := range l.entries.all() {
		l.bodies.detach(e)
		l.relay.dropMeta(e)
	}
	for e := range l.records.entries.all() {
		l.bodies.detach(e)
	}
}

func earliest(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// Name returns the ledger's name.
func (l *Ledger) Name() string { return l.name }

// IsPaused reports whether the ledger was opened with Options.PausedUntil, so that it never commits. It is safe for
// concurrent use.
func (l *Ledger) IsPaused() bool { return l.isPaused }

// Epoch returns the current owner's epoch. The epoch increases each time the ledger is opened.
func (l *Ledger) Epoch() uint64 { return l.epoch }

// WorkerEpoch returns the epoch with which workers reject the deliveries of previous owners. Unlike Epoch, it
// also increases after the log was restored or has lost its end, because it includes the time of the takeover in
// Unix milliseconds. The times in a log never decrease, so clock skew between owners does not affect it.
func (l *Ledger) WorkerEpoch() uint64 {
	return l.epoch + uint64(l.epochTime/int64(time.Millisecond))
}

// Secret returns the ledger's random secret, which is the same for every owner.
func (l *Ledger) Secret() Secret { return l.secret.value }

// Live returns the number of live entries, including those being transferred to another ledger, and
// the size of their headers and bodies. A message accepted for several queues counts once per
// queue, but its bytes count only once.
func (l *Ledger) Live() (messages, bytes int64) { return l.messages, l.state.bytes }

// Entry returns the live entry with key k, or nil.
func (l *Ledger) Entry(k Key) *Entry { return l.entries.get(k) }

// Entries iterates over the live entries in key order.
func (l *Ledger) Entries() iter.Seq[*Entry] { return l.entries.inOrder() }

// Scan iterates over the live entries in no particular order. Unlike Entries, it may be suspended while the ledger
// commits; see shardhost.Scan. It then still yields every entry that stays live exactly once.
func (l *Ledger) Scan() iter.Seq[*Entry] {
	return func(yield func(*Entry) bool) {
		var page []*Entry
		for _, p := range l.entries.pages {
			page = append(page[:0], p.values...)
			for _, e := range page {
				if !e.flags.has(flagRemoved) && !yield(e) {
					return
				}
			}
		}
	}
}

// Queue returns the named queue, or nil if it was never used or has been deleted. The queue ""
// holds the counters that belong to no queue.
func (l *Ledger) Queue(name string) *Queue { return l.queues[name] }

// Queues iterates over the queues in no particular order. It skips the pseudo-queues that only hold
// counters.
func (l *Ledger) Queues() iter.Seq[*Queue] {
	return func(yield func(*Queue) bool) {
		for name, q := range l.queues {
			if !isCounterOnly(name) && !yield(q) {
				return
			}
		}
	}
}

// QueuesOf returns the queues of an execution. The slice is valid until the next commit and must not be modified.
func (l *Ledger) QueuesOf(execution string) []*Queue { return l.byExecution[execution] }

// CounterQueues is like Queues, but includes the pseudo-queues that only hold counters: those that
// total the counters of deleted queues, and the queue "".
func (l *Ledger) CounterQueues() iter.Seq[*Queue] { return maps.Values(l.queues) }

func isCounterOnly(name string) bool { return name == "" || scope.IsAggregate(name) }

// Metadata returns the value of a metadata entry, or nil if there is none. The caller must not
// modify the value.
func (l *Ledger) Metadata(key string) []byte {
	value, _ := l.metadata.get(key)
	return value
}

// AllMetadata iterates over the metadata entries in no particular order. The caller must not modify the values, and
// should copy those that it keeps.
func (l *Ledger) AllMetadata() iter.Seq2[string, []byte] { return l.metadata.values() }

// Meta returns the in-memory part of an entry's delivery state. It omits Reason, Error, Source and
// LastFailure, which Load must read from the log. History may lack its events until the entry is loaded; see historyCache.
func (l *Ledger) Meta(e *Entry) message.Meta { return l.metaOf(e) }

// TraceState returns an entry's tracing context (Meta.Spans) and the time of the last failure that
// was recorded with it. It returns zero values if the entry is not traced.
func (l *Ledger) TraceState(e *Entry) (spans string, lastFailure int64) {
	t := l.traced.get(e.Key)
	return t.spans, t.lastFailure
}

// ReturnedAt returns when another ledger transferred the entry to this one for immediate delivery, in
// Unix nanoseconds. It returns 0 for any other entry. The time is that of the commit, so it is also 0
// after a replay that starts behind that commit because of compaction.
func (l *Ledger) ReturnedAt(e *Entry) int64 { return l.returned.get(e.Key) }

// Message returns the entry's message if it is cached, and nil otherwise. Use Load to read an
// uncached message.
func (l *Ledger) Message(e *Entry) *message.Message { return e.cachedMessage() }

func (e *Entry) cachedMessage() *message.Message {
	if cached := e.body(); cached != nil {
		return cached.message
	}
	return nil
}

// maxRecipients is the maximum number of queues in one call to Accept.
const maxRecipients = math.MaxUint16
