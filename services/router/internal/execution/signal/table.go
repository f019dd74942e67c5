// Package signal stores the signals of executions, and finishes the members of joins that wait for them
// (docs/decisions/0083-signals.md).
//
// A wait is a ledger record that is a member of its join. One commit replaces it with a result that holds the signal's
// value, or with a record of its timeout. The id of a wait and of a signal's records is a hash of the signal's name.
package signal

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/shard/clock"
)

const (
	// maxStepsPerTick and maxBacklog keep many waits that end together from delaying the shard's other work.
	maxStepsPerTick = 256
	maxBacklog      = 16 << 20
	// retryDelay is the pause after a value could not be read or copied.
	retryDelay = int64(200 * time.Millisecond)
	// recordOverhead is an upper bound on the size of a record, excluding its queue and body.
	recordOverhead = 256
	// signalRoute completes the name under which a value is stored. It does not affect a queue of that name.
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

	signals map[key]*state
	waiters map[string]*waiter // by execution
	alarms  clock.Alarms[*ledger.Entry]
}

// Quotas is the part of staging.Admission that a Table uses.
type Quotas interface {
	CheckRecord(user string, size int64) error
}

// Executions is the part of execution.Table that a Table uses.
type Executions interface {
	UserOf(execution string) string
	// AdmitRecords returns QUOTA_EXCEEDED unless a queue's execution may grow by the given amount.
	AdmitRecords(queueName string, growth wire.Usage) error
}

// waiter describes an execution that has waits.
type waiter struct {
	waits int64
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

// state describes one signal. Its digest and counts include uncommitted records.
type state struct {
	digest   int64 // of its value; 0 if it was not sent
	timeouts int
	waits    int

	value   *ledger.Entry              // nil until it is committed
	waiting map[*ledger.Entry]struct{} // the committed waits
}

// Open indexes the ledger's records. It must be called before any is added or removed.
func (t *Table) Open() {
	t.signals, t.waiters = make(map[key]*state), make(map[string]*waiter)
	for e := range t.Ledger.Records() {
		t.count(e.RecordKind(), e.Queue.Name, e.ID, e.Due, 1)
		t.index(e)
	}
	t.Ledger.Observe(t)
}

// Entering implements ledger.Observer.
func (t *Table) Entering(m *message.Message, meta *message.Meta) {
	t.count(ledger.RecordKind(meta.RecordKind), meta.Queue, m.ID, meta.Due, 1)
}

// Leaving implements ledger.Observer.
func (t *Table) Leaving(e *ledger.Entry, _ ledger.Departure) {
	if e.RecordKind() == ledger.RecordWait {
		delete(t.signals[keyOfRecord(e)].waiting, e)
		t.alarms.Remove(e)
	} else if e.RecordKind() == ledger.RecordValue && t.signals[keyOfRecord(e)] != nil {
		t.signals[keyOfRecord(e)].value = nil
	}
	t.count(e.RecordKind(), e.Queue.Name, e.ID, e.Due, -1)
}

// count adds (sign 1) or removes (sign -1) an entry, if it is a record of this package.
func (t *Table) count(kind ledger.RecordKind, queueName string, id protocol.MessageID, value int64, sign int) {
	if kind != ledger.RecordSignal && kind != ledger.RecordWait {
		return
	}
	k := key{scope.ExecutionOf(queueName), id}
	s := t.signals[k]
	if s == nil {
		s = new(state)
		t.signals[k] = s
	}
	switch {
	case kind == ledger.RecordWait:
		s.waits += sign
		w := cmp.Or(t.waiters[k.execution], new(waiter))
		t.waiters[k.execution] = w
		if w.waits += int64(sign); w.waits == 0 {
			delete(t.waiters, k.execution)
		}
	case value == 0:
		s.timeouts += sign
	case sign > 0:
		s.digest = value
	default:
		s.digest = 0
	}
	if s.digest == 0 && s.timeouts+s.waits == 0 {
		delete(t.signals, k)
	}
}

// Committed must be called for each commit that concerns a record.
func (t *Table) Committed(c *ledger.Commit) {
	if c.Kind == ledger.KindAccept && t.index(c.Entries[0]) {
		t.Ledger.CacheRecord(c.Entries[0], c.Message)
	}
}

// index sets the alarms that follow from a committed record, and reports whether that is a wait or a value.
func (t *Table) index(e *ledger.Entry) bool {
	switch kind := e.RecordKind(); {
	case kind == ledger.RecordWait:
		s := t.signals[keyOfRecord(e)]
		if s.waiting == nil {
			s.waiting = make(map[*ledger.Entry]struct{})
		}
		if s.waiting[e] = (struct{}{}); s.value != nil {
			t.alarms.Set(e, t.Clock.Now)
		} else if e.Due > 0 {
			t.alarms.Set(e, t.Clock.Now+e.Due-t.Clock.Wall)
		}
	case kind == ledger.RecordValue && t.signals[keyOfRecord(e)] != nil:
		s := t.signals[keyOfRecord(e)]
		s.value = e
		for wait := range s.waiting {
			t.alarms.Set(wait, t.Clock.Now)
		}
	default:
		return false
	}
	return true
}

// Waits returns the number of an execution's messages that wait for a signal.
func (t *Table) Waits(execution string) int64 {
	if w := t.waiters[execution]; w != nil {
		return w.waits
	}
	return 0
}

// AwaitsRoom reports whether the quotas keep an execution's messages waiting for a signal that has arrived.
func (t *Table) AwaitsRoom(execution string) bool {
	w := t.waiters[execution]
	return w != nil && w.refusedUntil != 0 && t.Clock.Now < w.refusedUntil+retryDelay
}

// WaitSize returns an upper bound on the bytes that Await stages for p.
func WaitSize(p *publish.Request) int {
	if p.Wait == nil {
		return 0
	}
	return recordOverhead + len(p.Route.Queue) + len(p.Wait.Signal)
}

// Await stages the wait of p, the message of a join, if it has one. p must be held in the same commit.
func (t *Table) Await(p *publish.Request) error {
	if p.Wait == nil {
		return nil
	}
	wait := ledger.Record{Kind: ledger.RecordWait, Queue: p.Route.Queue, Owner: p.Message.Account()}
	if p.Wait.TimeoutMs > 0 {
		wait.Value = t.Clock.Wall + p.Wait.TimeoutMs*int64(time.Millisecond)
	}
	return t.Ledger.StoreRecord(wait, &message.Message{
		ID: keyOf("", p.Wait.Signal).id, Body: []byte(p.Wait.Signal), Membership: message.Membership{Join: p.Message.Membership.Consumes},
	})
}

// IsSent reports whether an execution has a signal with the given canonical value. It returns CONFLICT if the signal has
// another value, or if it comes too late.
func (t *Table) IsSent(execution, name string, value []byte) (bool, error) {
	switch s := t.signals[keyOf(execution, name)]; {
	case s == nil, s.digest == 0 && s.waits > 0:
		return false, nil
	case s.digest == 0:
		return false, protocol.Errorf(protocol.CodeConflict, "the wait of execution %s for signal %q has timed out, and the signal was not stored: check `waybill execution show`", execution, name)
	case s.digest != digestOf(value):
		return false, protocol.Errorf(protocol.CodeConflict, "execution %s already has signal %q with another value, which it keeps: use another name for a further signal", execution, name)
	default:
		return true, nil
	}
}

// Send stages a signal for which IsSent has returned false. An awaited one needs no room of its execution, which it lets finish.
// The value is a record of its own, because only its hash is kept with the execution's summary.
func (t *Table) Send(execution, name string, value []byte) (err error) {
	k, user, size := keyOf(execution, name), t.Executions.UserOf(execution), int64(len(value))
	queueName := scope.ScopedName(execution, signalRoute)
	if err = t.Quotas.CheckRecord(user, size); err == nil && t.signals[k] == nil {
		err = t.Executions.AdmitRecords(queueName, ledger.RecordSignal.EstimateUsage(0).Add(ledger.RecordValue.EstimateUsage(size)))
	}
	if err != nil {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "signal %q was not stored: %s", name, protocol.AsError(err).Message)
	}
	t.Ledger.Atomically(2*(recordOverhead+len(queueName))+len(value), func() {
		err = errors.Join(
			t.Ledger.StoreRecord(ledger.Record{Kind: ledger.RecordSignal, Queue: queueName, Value: digestOf(value)}, &message.Message{ID: k.id, Publisher: user}),
			t.Ledger.StoreRecord(ledger.Record{Kind: ledger.RecordValue, Queue: queueName}, &message.Message{ID: k.id, Body: value, Publisher: user}))
	})
	return err
}

// Tick finishes the waits whose signal has arrived or whose timeout has passed.
func (t *Table) Tick() {
	for range maxStepsPerTick {
		wait, isDue := t.alarms.TakeDue(t.Clock.Now)
		if !isDue {
			return
		}
		switch s := t.signals[keyOfRecord(wait)]; {
		case s.value != nil && t.Clock.Now < t.waiterOf(wait).refusedUntil:
			t.alarms.Set(wait, t.waiterOf(wait).refusedUntil)
		case s.value != nil:
			t.Reader.LoadOne(t.Ledger, s.value, func(m *message.Message, _ *message.Meta) { t.deliver(wait, m) })
		case s.digest != 0: // the commit of the value sets another alarm
		case s.timeouts > 0:
			t.Ledger.DeleteRecord(wait)
			t.Ledger.Flush()
		default:
			t.replace(wait, ledger.RecordSignal, &message.Message{ID: wait.ID})
		}
	}
}

// NextDeadline returns when Tick must run next.
func (t *Table) NextDeadline() int64 { return t.alarms.Next() }

// deliver replaces a wait with a copy of its signal's value, which is nil if it could not be read.
func (t *Table) deliver(wait *ledger.Entry, value *message.Message) {
	switch {
	case wait.IsLeaving():
	case value == nil, t.Ledger.Backlog() > maxBacklog:
		t.alarms.Set(wait, t.Clock.Now+retryDelay)
	case !t.hasRoom(wait, value):
		t.waiterOf(wait).refusedUntil = t.Clock.Now + retryDelay
		t.alarms.Set(wait, t.Clock.Now+retryDelay)
	default:
		t.replace(wait, ledger.RecordResult, &message.Message{ID: wait.ID, Body: value.Body, Membership: t.Ledger.Membership(wait)})
	}
}

func (t *Table) waiterOf(wait *ledger.Entry) *waiter {
	return t.waiters[scope.ExecutionOf(wait.Queue.Name)]
}

// hasRoom reports whether a copy of a value may replace a wait. The copy needs less memory, and a small one no more storage.
func (t *Table) hasRoom(wait *ledger.Entry, value *message.Message) bool {
	growth := int64(len(value.Body)) - int64(wait.Size)
	return growth <= 0 || t.Quotas.CheckRecord(value.Publisher, growth) == nil && t.Executions.AdmitRecords(wait.Queue.Name, wire.Usage{Storage: growth}) == nil
}

// replace stages a record with the content m in place of a wait, in one commit.
func (t *Table) replace(wait *ledger.Entry, kind ledger.RecordKind, m *message.Message) {
	t.Ledger.Atomically(recordOverhead+len(wait.Queue.Name)+len(m.Body), func() {
		if err := t.Ledger.StoreRecord(ledger.Record{Kind: kind, Queue: wait.Queue.Name, Owner: wait.Publisher()}, m); err != nil {
			t.Log.Error("failed to finish the wait for a signal", "queue", wait.Queue.Name, "error", err)
			t.alarms.Set(wait, t.Clock.Now+retryDelay)
			return
		}
		t.Ledger.DeleteRecord(wait)
	})
}

// Describe passes protocol.ExecutionStatus.Signals to done, after it has read their names.
func (t *Table) Describe(execution string, done func([]protocol.AwaitedSignal)) {
	waits := t.Ledger.RecordsOf(execution, ledger.RecordWait)
	var all []protocol.AwaitedSignal
	t.Reader.Load(t.Ledger, slices.Clone(waits[:min(len(waits), protocol.MaxStatusItems)]), func(_ int, e *ledger.Entry, m *message.Message, _ message.Meta, _ error) {
		if m == nil || e.IsLeaving() || t.signals[keyOfRecord(e)].digest != 0 {
			return
		}
		awaited := protocol.AwaitedSignal{Name: string(m.Body), Route: scope.Template(e.Queue.Name)}
		if e.Due > 0 {
			awaited.Deadline = time.Unix(0, e.Due).UTC().Truncate(time.Millisecond)
		}
		all = append(all, awaited)
	}, func() {
		slices.SortFunc(all, func(a, b protocol.AwaitedSignal) int {
			return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Route, b.Route))
		})
		done(all)
	})
}
