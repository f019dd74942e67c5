// Package signal queues the signals of executions, and finishes the members of joins that wait for them
// (docs/design/runs.md#signals).
//
// All state is in ledger records:
//
//	Kind          ID                    Value               Generation         Ends with
//	RecordSignal  hash of name and id   hash of the value   request, wasRead   the execution's summary
//	RecordValue   hash of the name      hash of the id                         the wait that takes it
//	RecordWait    hash of the name      deadline            see waitFlags      its signal or timeout
//	RecordResult  hash of the name      hash of the id      position of name   the join's message
//
// A wait has one record for each name, and is a member of its join. One commit replaces these records with a result that
// holds the signal's value, and deletes the value if the wait takes it.
package signal

import (
	"crypto/sha256"
	"encoding/binary"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

const (
	// maxStepsPerTick and maxBacklog keep many waits that end together from delaying the shard's other work.
	maxStepsPerTick = 256
	maxBacklog      = 16 << 20
	// retryDelay is the pause after a value could not be read or copied.
	retryDelay = int64(200 * time.Millisecond)
	// recordOverhead is an upper bound on the size of a record, excluding its queue and body.
	recordOverhead = 256
	// signalRoute completes the name under which a signal is stored. It does not affect a queue of that name. If the
	// execution takes signals, a slash and the signal's name follow it in the record of a value, and so stay in memory.
	signalRoute = "signal"
)

// Table holds the signals of one shard. It must be used on the shard's goroutine.
type Table struct {
	Clock      *clock.Tick
	Log        *slog.Logger
	Ledger     *ledger.Ledger
	Reader     *shardhost.Reader
	Quotas     Quotas
	Executions Executions
	Joins      Joins

	signals  map[key]*state // by name and id
	inboxes  map[key]*inbox // by name
	runs     map[string]*run
	siblings map[joinKey][]*ledger.Entry // the committed records of each wait that has several

	matches  clock.Alarms[*inbox]
	timeouts clock.Alarms[*ledger.Entry] // by the first record of a wait
}

// Quotas is the part of staging.Admission that a Table uses.
type Quotas interface {
	AdmitSignal(name, user string, held, cost wire.Usage, isAwaited bool) error
	CheckRecord(user string, size int64) error
}

// Executions is the part of execution.Table that a Table uses.
type Executions interface {
	UserOf(execution string) string
	// TakesSignals returns wire.ExecutionRecord.TakesSignals.
	TakesSignals(execution string) bool
	// AdmitRecords returns QUOTA_EXCEEDED unless a queue's execution may grow by the given amount.
	AdmitRecords(queueName string, growth wire.Usage) error
}

// Joins is the part of join.Table that a Table uses.
type Joins interface {
	DeleteResult(e *ledger.Entry)
}

// run describes an execution that has waits or untaken signals. It includes uncommitted records.
type run struct {
	waits   int64
	untaken map[string]int64 // by name
	// refusedUntil is when a copy of a value is tried again, after the quotas have refused one.
	refusedUntil int64
}

type key struct {
	execution string
	id        protocol.MessageID
}

func keyOf(execution, name string) key {
	sum := sha256.Sum256([]byte(name))
	return key{execution, protocol.MessageID(sum[:16])}
}

func keyOfRecord(e *ledger.Entry) key { return key{scope.ExecutionOf(e.Queue.Name), e.ID} }

// withID returns the key of a signal, given that of its name. idHash is 0 if the signal has no id.
func (k key) withID(idHash int64) key {
	binary.BigEndian.PutUint64(k.id[:], binary.BigEndian.Uint64(k.id[:])^uint64(idHash))
	return k
}

// state describes one signal. It includes uncommitted records.
type state struct {
	digest  int64  // of its value; 0 while it has no RecordSignal
	flags   uint32 // the Generation of that record
	record  *ledger.Entry
	values  int    // 1 until it is taken
	name    string // empty unless it can be taken
	counted bool   // in run.untaken
}

// wasRead is the lowest bit of state.flags. The others are a hash of the request that has stored the signal.
const wasRead = 1

// Open indexes the ledger's records. It must be called before any is added or removed.
func (t *Table) Open() {
	t.signals, t.inboxes, t.runs = make(map[key]*state), make(map[key]*inbox), make(map[string]*run)
	t.siblings = make(map[joinKey][]*ledger.Entry)
	for e := range t.Ledger.Records() {
		t.count(recordOf(e), e.ID, 1)
		t.index(e)
	}
	t.Ledger.Observe(t)
}

func recordOf(e *ledger.Entry) ledger.Record {
	return ledger.Record{Kind: e.RecordKind(), Queue: e.Queue.Name, Owner: e.Publisher(), Value: e.Due, Generation: e.Generation}
}

// Entering implements ledger.Observer.
func (t *Table) Entering(m *message.Message, meta *message.Meta) {
	if meta.RecordKind != 0 {
		t.count(ledger.Record{Kind: ledger.RecordKind(meta.RecordKind), Queue: meta.Queue, Value: meta.Due, Generation: meta.Generation}, m.ID, 1)
	}
}

// Leaving implements ledger.Observer.
func (t *Table) Leaving(e *ledger.Entry, _ ledger.Departure) {
	if e.RecordKind() == ledger.RecordWait {
		t.timeouts.Remove(e)
		delete(t.siblings, t.joinOf(e))
		t.wake(t.inboxes[keyOfRecord(e)])
	}
	if e.IsRecord() {
		t.count(recordOf(e), e.ID, -1)
	}
}

// count adds (sign 1) or removes (sign -1) a record, if it belongs to this package.
func (t *Table) count(r ledger.Record, id protocol.MessageID, sign int) {
	if r.Kind != ledger.RecordWait && r.Kind != ledger.RecordValue && (r.Kind != ledger.RecordSignal || r.Value == 0) {
		return
	}
	k := key{scope.ExecutionOf(r.Queue), id}
	switch r.Kind {
	case ledger.RecordWait:
		t.countInInbox(k, 0, sign)
		t.editRun(k.execution, func(x *run) { x.waits += int64(sign) })
	case ledger.RecordValue:
		t.countInInbox(k, sign, 0)
		t.editSignal(k.withID(r.Value), func(s *state) {
			_, s.name, _ = strings.Cut(scope.Template(r.Queue), "/")
			s.values += sign
		})
	default:
		t.editSignal(k, func(s *state) {
			if s.digest, s.flags, s.record = r.Value, r.Generation, nil; sign < 0 {
				s.digest = 0
			}
		})
	}
}

// editSignal changes the state of a signal, which it creates and deletes as needed.
func (t *Table) editSignal(k key, edit func(*state)) {
	s := t.signals[k]
	if s == nil {
		s = new(state)
		t.signals[k] = s
	}
	edit(s)
	if isUntaken := s.values > 0 && s.name != "" && s.flags&wasRead == 0; isUntaken != s.counted {
		s.counted = isUntaken
		t.editRun(k.execution, func(x *run) { x.countUntaken(s.name, isUntaken) })
	}
	if s.digest == 0 && s.values == 0 {
		delete(t.signals, k)
	}
}

// editRun is like editSignal for an execution.
func (t *Table) editRun(execution string, edit func(*run)) {
	x := t.runs[execution]
	if x == nil {
		x = new(run)
		t.runs[execution] = x
	}
	edit(x)
	if x.waits == 0 && len(x.untaken) == 0 {
		delete(t.runs, execution)
	}
}

func (x *run) countUntaken(name string, isAdded bool) {
	switch {
	case isAdded && x.untaken == nil:
		x.untaken = map[string]int64{name: 1}
	case isAdded:
		x.untaken[name]++
	case x.untaken[name] == 1:
		delete(x.untaken, name)
	default:
		x.untaken[name]--
	}
}

// Committed must be called for each commit that concerns a record.
func (t *Table) Committed(c *ledger.Commit) {
	if c.Kind == ledger.KindAccept && t.index(c.Entries[0]) {
		t.Ledger.CacheRecord(c.Entries[0], c.Message)
	}
}

// index adds a committed record that is already counted, and reports whether its content is worth caching.
func (t *Table) index(e *ledger.Entry) bool {
	switch kind := e.RecordKind(); {
	case kind == ledger.RecordWait:
		t.indexWait(e)
		return true
	case kind == ledger.RecordValue:
		in := t.inboxes[keyOfRecord(e)]
		in.values.push(e, in.valueCount)
		t.wake(in)
		return true
	case kind == ledger.RecordSignal && e.Due != 0:
		t.signals[keyOfRecord(e)].record = e
	}
	return false
}

// Waits returns the number of signals for which an execution's messages wait.
func (t *Table) Waits(execution string) int64 {
	if x := t.runs[execution]; x != nil {
		return x.waits
	}
	return 0
}

// AwaitsRoom reports whether the quotas keep an execution's messages waiting for a signal that has arrived.
func (t *Table) AwaitsRoom(execution string) bool {
	x := t.runs[execution]
	return x != nil && x.refusedUntil != 0 && t.Clock.Now < x.refusedUntil+retryDelay
}

// Untaken returns protocol.ExecutionStatus.UntakenSignals, and the total for all names.
func (t *Table) Untaken(execution string) (first protocol.SignalCounts, total int64) {
	x := t.runs[execution]
	if x == nil || len(x.untaken) == 0 {
		return nil, 0
	}
	first = make(protocol.SignalCounts)
	for _, name := range slices.Sorted(maps.Keys(x.untaken)) {
		if total += x.untaken[name]; len(first) < protocol.MaxStatusItems {
			first[name] = x.untaken[name]
		}
	}
	return first, total
}
