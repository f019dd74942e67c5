package queue

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// drainKeyPrefix, followed by a queue name, is the ledger key of a drain.
const drainKeyPrefix = "drain/"

const (
	drainCheckInterval = int64(50 * time.Millisecond)
	// maxDrainDelay is the longest backoff or snooze of an older message for which the newer ones wait.
	maxDrainDelay = int64(time.Minute)
)

// Drains holds the queues whose ordering has changed while they had messages. Such a queue first delivers the messages that
// are older than the change. If it was FIFO, they keep that ordering. A newer message waits in its group, so mistaking
// an older message for a newer one cannot reorder a group. See docs/design/applications.md#declarations.
type Drains struct {
	table     *Table
	byQueue   map[string]*drain
	active    map[*Queue]struct{} // the draining queues that have changed since the last check, or whose newer messages wait
	nextCheck int64
}

type drain struct {
	Previous protocol.QueueOptions `json:"previous"`
	At       int64                 `json:"at"` // of the change, in Unix nanoseconds

	endsOrder bool // the queue is not FIFO after the drain
}

func (d *drain) keepsOrder() bool { return d != nil && d.Previous.Type == protocol.TypeFIFO }

func (ds *Drains) open(tb *Table) {
	ds.table, ds.byQueue, ds.active = tb, make(map[string]*drain), make(map[*Queue]struct{})
}

func (ds *Drains) restore() {
	for name, value := range stores.WithPrefix(ds.table.Ledger, drainKeyPrefix) {
		d := new(drain)
		if err := json.Unmarshal(value, d); err != nil {
			ds.table.Log.Error("failed to read the previous ordering of a queue", "queue", name, "error", err)
			continue
		}
		ds.byQueue[name] = d
		ds.touch(ds.table.GetOrCreate(name))
	}
}

// of returns the drain of q, or nil.
func (ds *Drains) of(q *Queue) *drain {
	if len(ds.byQueue) == 0 {
		return nil
	}
	return ds.byQueue[q.Name]
}

// applyChange prepares the messages of q for the change of its options from before to after. It must precede setPolicy.
func (tb *Table) applyChange(q *Queue, before, after protocol.QueueOptions) {
	if tb.isEmpty(q) {
		return
	}
	tb.Changes.RequestRevision(q)
	if ds := &tb.Drains; !ds.of(q).keepsOrder() && wire.Regroups(before, after) {
		ds.byQueue[q.Name] = &drain{Previous: publishOptions(before), At: tb.Clock.Wall}
		ds.persist(q)
		ds.touch(q)
	}
}

// isEmpty reports whether q is known to have no messages, apart from delayed ones in the retry service.
func (tb *Table) isEmpty(q *Queue) bool {
	stored, _ := q.StoredSize()
	return stored == 0 && q.RemoteEntryCount() == 0 && tb.Remote.OutboxLen(q) == 0 && tb.Remote.ExpectedOnBrokers(q.Name) <= 0
}

func (ds *Drains) persist(q *Queue) {
	if err := stores.PutJSON(ds.table.Ledger, drainKeyPrefix+q.Name, ds.of(q), nil); err != nil {
		ds.table.Log.Error("failed to persist the previous ordering of a queue", "queue", q.Name, "error", err)
	}
}

// retainOrder returns p with the previous ordering of q, while its older messages need that.
func (ds *Drains) retainOrder(q *Queue, p Policy) Policy {
	if d := ds.of(q); d.keepsOrder() {
		d.endsOrder = !p.FIFO
		p.FIFO, p.Type, p.Serial, p.OnDeadLetter = true, d.Previous.Type, d.Previous.Serial, d.Previous.OnDeadLetter
	}
	return p
}

// EndsOrder reports whether q is FIFO only for its older messages.
func (ds *Drains) EndsOrder(q *Queue) bool { return ds.of(q) != nil && ds.of(q).endsOrder }

// GroupField returns the payload field that holds the group of e, an entry of q, or "" if the publisher's group applies.
func (ds *Drains) GroupField(q *Queue, e *broker.Entry) string {
	if d := ds.of(q); d.keepsOrder() && isPublishedBy(e, d.At) {
		return d.Previous.GroupField
	}
	return q.Policy.GroupField
}

// holds reports whether the FIFO group g of q must wait, because its first message is newer than a drain.
func (ds *Drains) holds(q *Queue, g *fifoGroup) bool {
	d := ds.of(q)
	return d != nil && !g.isBlocked() && g.pending.Len() > 0 && !isPublishedBy(g.pending.Peek(), d.At)
}

// touch schedules a check of q if it is draining.
func (ds *Drains) touch(q *Queue) {
	if ds.of(q) != nil {
		ds.active[q] = struct{}{}
	}
}

// Tick ends the drains whose older messages have finished.
func (ds *Drains) Tick() {
	now := ds.table.Clock.Now
	if now < ds.NextDeadline() {
		return
	}
	ds.nextCheck = now + drainCheckInterval
	for q := range ds.active {
		if q.InFlight() > 0 || q.ready.Len() > 0 || q.IsRecovering() || q.IsBeingRevised() || q.IsHeld() {
			continue
		}
		switch isBusy, hasNewer := ds.examine(q); {
		case isBusy:
		case hasNewer || ds.table.isEmpty(q):
			ds.End(q)
		default: // older messages may still be on a remote broker, and no newer one waits for them
			delete(ds.active, q)
		}
	}
}

// NextDeadline returns when Tick must run next.
func (ds *Drains) NextDeadline() int64 {
	if len(ds.active) == 0 {
		return clock.Never
	}
	return ds.nextCheck
}

// examine reports whether an older message of q can be expected to proceed soon, and whether a newer one waits. A message
// that waits for an operator or for another version of a worker must not stop the whole queue.
func (ds *Drains) examine(q *Queue) (isBusy, hasNewer bool) {
	tb, d, deliverable := ds.table, ds.of(q), 0
	proceeds := func(e *broker.Entry) bool {
		return !tb.IsRefused(e) && StateOf(e) != StateAwaitingKey && (StateOf(e) != StatePaused || e.Due-tb.Clock.Wall <= maxDrainDelay)
	}
	for _, g := range q.groups {
		if slices.ContainsFunc(g.outstanding, proceeds) {
			return true, false
		}
		if g.next != nil && proceeds(g.next) {
			deliverable++
		}
		hasNewer = hasNewer || !g.pending.Scan(func(e *broker.Entry) bool { return isPublishedBy(e, d.At) })
	}
	if q.Jobs != nil && q.Jobs.hasWorkers {
		deliverable -= q.Waiting(func(*broker.Entry) bool { return false }).Unserved
	}
	return deliverable > 0 || q.ParkedCount() > 0, hasNewer
}

// End applies the current ordering of q to all of its messages. It does nothing unless q is draining.
func (ds *Drains) End(q *Queue) {
	if !ds.forget(q) {
		return
	}
	if q.Jobs == nil {
		q.ApplyOptions()
	} else if q.Jobs.Definition != nil {
		q.applyDefinition()
	}
	for _, g := range q.groups {
		q.advanceGroup(g)
	}
	ds.table.Changes.RequestRevision(q)
	ds.table.Remote.UpdateDemand(q)
}

// forget deletes the drain of q, and reports whether there was one.
func (ds *Drains) forget(q *Queue) bool {
	if ds.of(q) == nil {
		return false
	}
	delete(ds.byQueue, q.Name)
	delete(ds.active, q)
	ds.persist(q)
	return true
}
