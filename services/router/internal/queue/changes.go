package queue

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// changeKeyPrefix, followed by a key of wire.Declarations, is the ledger key of an optionChange.
const changeKeyPrefix = "change/"

// clockSkew is how far the clock that has created a message ID may be ahead of the shard's.
const clockSkew = int64(time.Second)

// Changes records when the options that act at the publish last changed, for each named queue and stage. A message that
// was published before that time needs a revision, which applies the current options to it; see staging.Reviser. A
// revision changes only the shard's memory, so each owner of the shard repeats it.
type Changes struct {
	table     *Table
	byKey     map[string]optionChange
	requested []*Queue
}

// optionChange is the latest change of a named queue or stage.
type optionChange struct {
	Options protocol.QueueOptions `json:"options"` // a result of publishOptions
	At      int64                 `json:"at"`      // Unix nanoseconds
}

// publishOptions returns the options of o that decide how a message is stored.
func publishOptions(o protocol.QueueOptions) protocol.QueueOptions {
	kept := protocol.QueueOptions{GroupField: o.GroupField, PriorityField: o.PriorityField, OnceField: o.OnceField, DelayMs: o.DelayMs}
	if o.Type == protocol.TypeFIFO {
		kept.Type, kept.Serial, kept.OnDeadLetter = o.Type, o.Serial, o.OnDeadLetter
	}
	return kept
}

// record stores that the options of a key of wire.Declarations are now after. It returns the previous options, and
// reports whether they differ. Those are before unless the shard has stored others.
func (cs *Changes) record(key string, before, after protocol.QueueOptions) (previous protocol.QueueOptions, isChanged bool) {
	previous = publishOptions(before)
	if stored, found := cs.byKey[key]; found {
		previous = stored.Options
	}
	change := optionChange{Options: publishOptions(after), At: cs.table.Clock.Wall}
	if change.Options == previous || cs.table.Ledger.Require(format.KeptDeclarations) != nil {
		return previous, false
	}
	cs.byKey[key] = change
	cs.persist(key, &change)
	return previous, true
}

// forget deletes the change of a named queue or stage that was removed.
func (cs *Changes) forget(key string) {
	if _, found := cs.byKey[key]; found {
		delete(cs.byKey, key)
		cs.persist(key, nil)
	}
}

func (cs *Changes) persist(key string, change *optionChange) {
	if err := stores.PutJSON(cs.table.Ledger, changeKeyPrefix+key, change, nil); err != nil {
		cs.table.Log.Error("failed to persist a change of queue options", "queue", key, "error", err)
	}
}

func (cs *Changes) open(tb *Table) { cs.table, cs.byKey = tb, make(map[string]optionChange) }

func (cs *Changes) restore() {
	for key, value := range stores.WithPrefix(cs.table.Ledger, changeKeyPrefix) {
		var change optionChange
		if err := json.Unmarshal(value, &change); err != nil {
			cs.table.Log.Error("failed to read a change of queue options", "queue", key, "error", err)
			continue
		}
		cs.byKey[key] = change
	}
}

// Predates reports whether e, an entry of q, may have been published under earlier options.
func (cs *Changes) Predates(q *Queue, e *broker.Entry) bool {
	if len(cs.byKey) == 0 {
		return false
	}
	change, found := cs.of(q)
	return found && isPublishedBy(e, change.At+clockSkew)
}

// of returns the latest change of q. It runs for each arriving message, so it does not allocate.
func (cs *Changes) of(q *Queue) (change optionChange, found bool) {
	if q.Jobs != nil {
		change, found = cs.byKey[q.Jobs.Name]
	} else if q.Topic() == "" {
		var buffer [128]byte
		route := q.Name[strings.LastIndexByte(q.Name, '/')+1:]
		change, found = cs.byKey[string(append(append(buffer[:0], wire.StagePrefix...), route...))]
	}
	return change, found
}

// PublishTime returns the time in e's ID in Unix nanoseconds, rounded down to a millisecond.
func PublishTime(e *broker.Entry) int64 { return time.Unix(e.ID.Time().UnixTime()).UnixNano() }

// isPublishedBy reports whether e was published at or before a time. The ID of an external message need not have one.
func isPublishedBy(e *broker.Entry, at int64) bool {
	const timeOrdered = 7
	return e.ID.Version() == timeOrdered && PublishTime(e) <= at
}

// RequestRevision stops the deliveries of q until its stored messages are revised.
func (cs *Changes) RequestRevision(q *Queue) {
	if !q.isRevisionRequested {
		q.isRevisionRequested, q.isBeingRevised = true, true
		cs.requested = append(cs.requested, q)
	}
}

// RequestCount returns the number of queues that wait for StartRevisions.
func (cs *Changes) RequestCount() int { return len(cs.requested) }

// StartRevisions calls start for each queue that was passed to RequestRevision and for which canStart is true. Each call
// must lead to one of Queue.EndRevision.
func (cs *Changes) StartRevisions(canStart func(*Queue) bool, start func(*Queue)) {
	all := cs.requested
	cs.requested = nil
	for _, q := range all {
		switch {
		case !cs.table.Owns(q):
		case canStart(q):
			q.isRevisionRequested = false
			start(q)
		default:
			cs.requested = append(cs.requested, q)
		}
	}
}

// EndRevision resumes the deliveries of q, unless another revision was requested meanwhile. If update is not nil, it may
// change the groups and priorities of q's entries, which are then sorted again.
func (q *Queue) EndRevision(update func()) {
	if update != nil {
		q.resort(update)
	}
	q.isBeingRevised = q.isRevisionRequested
	q.table.MarkDispatchable(q)
}

// resort calls update while no list or counter of q depends on the group or priority of an entry.
func (q *Queue) resort(update func()) {
	var running []*broker.Entry
	if q.Limiter != nil {
		running = q.table.Tracker.EntriesInFlight(q)
	}
	for _, e := range running {
		q.Limiter.endHandler(e)
	}
	q.requeueDeferred(false)
	isFIFO := q.IsFIFO()
	if isFIFO {
		q.disableGroups()
	}
	waiting := q.ready.Drain()
	update()
	for _, e := range waiting {
		q.ready.Push(e)
	}
	if isFIFO {
		q.enableGroups()
	}
	for _, e := range running {
		q.Limiter.beginHandler(e)
	}
}
