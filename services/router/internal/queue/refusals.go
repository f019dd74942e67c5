package queue

import (
	"cmp"
	"math/big"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

// The limits of the wait before a message that every consumer has refused is offered to one of them again.
const (
	minRecheckDelay = int64(time.Second)
	maxRecheckDelay = int64(5 * time.Minute)
)

// maxReturnWait limits how long a message outlasts its grace period for a worker that may be restarting or reconnecting.
const maxReturnWait = int64(5 * time.Minute)

// Refusals tracks the messages of one queue that workers have refused with protocol.Incompatible, and the consumers
// that have refused each. Only Meta.IncompatibleSince is stored, so a shard's next owner offers the messages to every
// consumer again. See docs/design/delivery.md#incompatible-messages.
//
// A queue has nil Refusals until its first refusal. The exported methods may be called on nil.
type Refusals struct {
	owner    *Queue
	messages map[*broker.Entry]*refusedMessage
	nextBit  int
	latest   wire.IncompatibleMessages // without Count

	// version changes with the queue's consumers and options. The waiting messages were sorted at sortedVersion.
	version, sortedVersion uint64
	hasStale               bool // see offers.requeueStale

	nextProbe int64   // before this time, a probe must not precede other messages
	recheckAt int64   // when the messages without a candidate are sorted again, or clock.Never
	wakeups   []int64 // times of the queue's wakeupTimers
	hadTurn   bool    // a refused message was delivered last
}

// refusedMessage is the state of a message from its first refusal until a worker decodes it.
type refusedMessage struct {
	first, last int64 // times of the refusals, in Unix nanoseconds
	count       uint16
	errorText   string
	refusedBy   big.Int                 // a set of refuser.bit
	function    clientwire.FunctionSpec // of a job; zero until its body was read
	// recheckVersion is the Refusals.version at which every consumer had refused the message, and it was due to be
	// offered again. Otherwise it is 0.
	recheckVersion uint64

	awaited *Consumer // the candidate when the message was last set aside, or nil
	// missedAt is when a worker that may be able to decode the message was last found missing, in Unix nanoseconds. It
	// starts at the creation of this state, because a shard's new owner does not know which workers were awaited.
	missedAt int64
}

// refuser is the state of a consumer that has refused a message.
type refuser struct {
	bit int
	// isDoubtful is set from a refusal until the consumer decodes a message that was refused. A delivery of a refused
	// message to a doubtful consumer, or to one that has refused it, is called a probe.
	isDoubtful bool
	nextProbe  int64
}

// Refusal classifies one outcome protocol.Incompatible.
type Refusal uint8

// The kinds of refusals.
const (
	RefusalFirst    Refusal = iota // starts the grace period
	RefusalRepeated                // needs no write
	RefusalFinal                   // the grace period is over, and every consumer has refused the message
)

// Refusals returns the state of the messages that the queue's workers cannot decode. It may be nil.
func (q *Queue) Refusals() *Refusals { return q.filtering.Get().refusals }

func refusalsFor(q *Queue) *Refusals {
	if q.Refusals() == nil {
		q.filtering.Edit().refusals = &Refusals{owner: q, version: 1, recheckAt: clock.Never}
	}
	return q.Refusals()
}

// IsRefused reports whether e's stored state shows that it waits for a worker that can decode it.
func (tb *Table) IsRefused(e *broker.Entry) bool {
	return e.Failures().Snoozes > 0 && tb.Stores.Of(e).Meta(e).IncompatibleSince != 0
}

// Refuse records that c's worker cannot decode e. started is when the delivery began.
func (c *Consumer) Refuse(e *broker.Entry, errorText string, started int64) Refusal {
	r, tb := refusalsFor(c.Source), c.Source.table
	m, by := r.track(e), c.refuser
	if by == nil || c.Removed { // the bit of a removed consumer may have been reused
		by = &refuser{bit: r.nextBit}
		c.refuser = by
		r.nextBit++
	}
	by.isDoubtful = by.isDoubtful || !m.wasRefusedBy(c)
	m.refusedBy.SetBit(&m.refusedBy, by.bit, 1)
	m.last = tb.Clock.Wall
	m.count++
	r.setError(m, errorText, c.Worker.Name)
	if !tb.IsRefused(e) {
		return RefusalFirst
	}
	by.nextProbe = tb.Clock.Now + probePause(tb.Clock.Now-started)
	r.nextProbe = by.nextProbe
	if m.recheckVersion == r.version && m.last >= r.graceEnd(m) && tb.RegistryLoaded {
		return RefusalFinal
	}
	return RefusalRepeated
}

// track returns e's state. It creates the state if necessary, from the store if e was refused before.
func (r *Refusals) track(e *broker.Entry) *refusedMessage {
	if m := r.messages[e]; m != nil {
		return m
	}
	tb := r.owner.table
	meta := tb.Stores.Of(e).Meta(e)
	m := &refusedMessage{first: cmp.Or(meta.IncompatibleSince, tb.Clock.Wall), missedAt: tb.Clock.Wall}
	if event, ok := message.LastEvent(&broker.Message{}, &meta); ok && event.Outcome == protocol.Incompatible {
		r.setError(m, event.Error, event.Worker)
	}
	if r.messages == nil {
		r.messages = make(map[*broker.Entry]*refusedMessage)
	}
	r.messages[e] = m
	return m
}

func (r *Refusals) setError(m *refusedMessage, text, worker string) {
	summary, _ := message.SplitError(text)
	if summary = message.Truncate(summary, message.MaxEventError); summary != r.latest.Error { // equal texts share memory
		r.latest.Error = strings.Clone(summary)
	}
	m.errorText, r.latest.Worker = r.latest.Error, worker
}

func (r *Refusals) graceEnd(m *refusedMessage) int64 {
	grace := cmp.Or(r.owner.Policy.IncompatibleGraceMs, protocol.DefaultIncompatibleGraceMs) * int64(time.Millisecond)
	return max(m.first+grace, m.missedAt+min(grace/2, maxReturnWait))
}

// await records m's next candidate, which may be nil, and whether the previous one has stopped before it received m.
func (m *refusedMessage) await(next *Consumer, now int64) {
	if c := m.awaited; c != nil && !m.wasRefusedBy(c) && (c.Removed || c.Draining || c.Concurrency == 0) {
		m.missedAt = now
	}
	m.awaited = next
}

// recheckDue returns when m is offered again if every consumer has refused it, in Unix nanoseconds. The delay doubles.
func (r *Refusals) recheckDue(m *refusedMessage) int64 {
	return min(m.last+min(max(m.last-m.first, minRecheckDelay), maxRecheckDelay), r.graceEnd(m))
}

// mayGoTo reports whether c may receive m: it has not refused m, or m is due to be offered again.
func (m *refusedMessage) mayGoTo(c *Consumer) bool {
	return !m.wasRefusedBy(c) || m.recheckVersion != 0
}

func (m *refusedMessage) wasRefusedBy(c *Consumer) bool {
	return c.refuser != nil && m.refusedBy.Bit(c.refuser.bit) != 0
}

func (c *Consumer) isDoubtful() bool {
	return c.refuser != nil && c.refuser.isDoubtful
}

func (r *Refusals) lookup(e *broker.Entry) *refusedMessage {
	if r == nil {
		return nil
	}
	return r.messages[e]
}

// Decoded records that a delivery of e to c has ended without a refusal. c may be nil.
func (r *Refusals) Decoded(e *broker.Entry, c *Consumer) {
	if r.lookup(e) == nil {
		return
	}
	if c != nil && c.refuser != nil {
		c.refuser.isDoubtful, c.refuser.nextProbe = false, 0
	}
	r.forget(e)
}

// Reoffer offers e to every consumer again, because what they could not decode has changed.
func (r *Refusals) Reoffer(e *broker.Entry) {
	if m := r.lookup(e); m != nil {
		m.refusedBy.SetInt64(0)
		r.invalidate()
	}
}

// forget drops the state of e, if it has any.
func (r *Refusals) forget(e *broker.Entry) {
	if r.lookup(e) == nil {
		return
	}
	delete(r.messages, e)
	if len(r.messages) > 0 {
		return
	}
	r.messages, r.nextBit = nil, 0
	for _, c := range r.owner.Consumers { // reuse the bits of removed consumers
		if c.refuser != nil {
			c.refuser.bit = r.nextBit
			r.nextBit++
		}
	}
}

// reassign passes the state of a remote entry to its copy in the ledger.
func (r *Refusals) reassign(from, to *broker.Entry) {
	if m := r.lookup(from); m != nil {
		r.messages[to] = m
		delete(r.messages, from)
	}
}

// invalidate records that the queue's consumers or options have changed.
func (r *Refusals) invalidate() {
	if r == nil || r.owner.table == nil {
		return
	}
	r.version++
	r.owner.table.MarkDispatchable(r.owner)
}

// CountOf returns how often e was refused under this owner of the shard. It may wrap around.
func (r *Refusals) CountOf(e *broker.Entry) uint16 {
	if m := r.lookup(e); m != nil {
		return m.count
	}
	return 0
}

// ErrorOf returns the error text of e's latest refusal, or "".
func (r *Refusals) ErrorOf(e *broker.Entry) string {
	if m := r.lookup(e); m != nil {
		return m.errorText
	}
	return ""
}

// Len returns the number of refused messages.
func (r *Refusals) Len() int {
	if r == nil {
		return 0
	}
	return len(r.messages)
}

// Status describes the refused messages. It returns nil if there are none.
func (r *Refusals) Status() *wire.IncompatibleMessages {
	if r.Len() == 0 {
		return nil
	}
	status := r.latest
	status.Count = int64(len(r.messages))
	return &status
}
