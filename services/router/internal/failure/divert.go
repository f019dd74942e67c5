package failure

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// divertKeyPrefix prefixes the ledger metadata key of a diversion in progress. A diversion
// (protocol.DeadLetterDivert) dead-letters all later messages of a dead letter's FIFO group, which
// can take several commits. The metadata entry is written first, so the shard's next owner can
// finish the diversion after a crash.
const divertKeyPrefix = "divert/" // followed by the group id and the queue name

// divertedKeyPrefix prefixes the ledger metadata keys of Diversions.until. The group id and the queue name follow it.
const divertedKeyPrefix = "diverted/"

// maxDivertedGroups is the size at which Diversions.until drops its older half.
const maxDivertedGroups = 1 << 14

// Diversions dead-letters the successors of a dead letter in its FIFO group
// (protocol.DeadLetterDivert).
type Diversions struct {
	Clock   *clock.Tick
	Log     *slog.Logger
	Ledger  Ledger
	Stores  *stores.Set
	Queues  *queue.Table
	Backlog *queue.Backlog
	Mover   *Mover
	Targets shardenv.Targets

	// until holds, for each FIFO group on a remote broker, the time of its last diversion in Unix
	// nanoseconds. Messages published up to that time are dead-lettered on arrival.
	until   map[groupKey]int64
	queues  map[string]bool // those that may have an element of until
	resumed bool            // the previous owner's diversions are finished
}

// diversion is the persisted range of a diversion: the dead letter and its last successor.
type diversion struct{ deadLetter, last ledger.Key }

func (d diversion) encode() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, uint64(d.deadLetter)), uint64(d.last))
}

func divertKey(q *queue.Queue, group uint64) string {
	return groupKey{q.Name, group}.withPrefix(divertKeyPrefix)
}

// divert dead-letters e with meta, followed by its successors in its group. It reports whether e
// was dead-lettered.
func (dv *Diversions) divert(q *queue.Queue, e *broker.Entry, meta broker.Meta) bool {
	successors := q.Successors(e)
	dv.divertArrivals(q, e)
	if len(successors) == 0 {
		return dv.Mover.DeadLetter(e, meta)
	}
	record := diversion{deadLetter: e.Key}
	for _, x := range successors {
		record.last = max(record.last, x.Key)
	}
	key := divertKey(q, q.GroupID(e))
	if err := dv.Ledger.PutMetadata(key, record.encode(), nil); err != nil {
		dv.Log.Error("failed to persist progress record; later messages of the dead letter's FIFO group are not dead-lettered", "queue", q.Name, "error", err)
		return dv.Mover.DeadLetter(e, meta)
	}
	done := dv.Mover.DeadLetter(e, meta)
	if done {
		dv.DeadLetterSuccessors(successors, fmt.Sprintf("earlier message %s in the same group was dead-lettered: %s", e.ID, meta.Reason))
	}
	dv.clear(key)
	return done
}

// divertArrivals arranges for the messages of e's group that are still on the broker to be
// dead-lettered when they arrive.
func (dv *Diversions) divertArrivals(q *queue.Queue, e *broker.Entry) {
	if !stores.IsRemote(e) && !dv.Stores.IsOnRemote(q.Name) {
		return
	}
	if len(dv.until) >= maxDivertedGroups {
		median := slices.Sorted(maps.Values(dv.until))[len(dv.until)/2]
		dv.forget(func(_ groupKey, at int64) bool { return at <= median })
	}
	key := groupKey{q.Name, q.GroupID(e)}
	dv.until[key], dv.queues[q.Name] = dv.Clock.Wall, true
	if err := dv.Ledger.PutMetadata(key.withPrefix(divertedKeyPrefix), strconv.AppendInt(nil, dv.Clock.Wall, 10), nil); err != nil {
		dv.Log.Error("failed to persist that a FIFO group is diverted", "queue", q.Name, "error", err)
	}
}

// Restore loads the times of the diversions on remote brokers. It must run before any other method.
func (dv *Diversions) Restore() {
	dv.until, dv.queues = make(map[groupKey]int64), make(map[string]bool)
	for rest, value := range stores.WithPrefix(dv.Ledger, divertedKeyPrefix) {
		key, ok := parseGroupKey(rest)
		if at, err := strconv.ParseInt(string(value), 10, 64); ok && err == nil {
			dv.until[key], dv.queues[key.queue] = at, true
		}
	}
}

// Forget drops the diversions of a deleted queue.
func (dv *Diversions) Forget(queueName string) {
	if dv.queues[queueName] {
		delete(dv.queues, queueName)
		dv.forget(func(key groupKey, _ int64) bool { return key.queue == queueName })
	}
}

func (dv *Diversions) forget(match func(key groupKey, at int64) bool) {
	for key, at := range dv.until {
		if match(key, at) {
			delete(dv.until, key)
			dv.clear(key.withPrefix(divertedKeyPrefix))
		}
	}
}

// ShouldDivert reports whether a remote entry joined its group before the group was diverted, and so
// must be dead-lettered.
func (dv *Diversions) ShouldDivert(q *queue.Queue, e *broker.Entry, m *broker.Message) bool {
	return dv.Covers(q, e, max(m.PublishedAt, e.Due))
}

// Covers reports whether a diversion applies to e, which joined its group at joinedAt in Unix nanoseconds.
func (dv *Diversions) Covers(q *queue.Queue, e *broker.Entry, joinedAt int64) bool {
	if len(dv.until) == 0 || !q.IsFIFO() || e.Generation > 0 {
		return false
	}
	return joinedAt <= dv.until[groupKey{q.Name, q.GroupID(e)}]
}

// DivertArrival dead-letters e, to which an earlier diversion applies.
func (dv *Diversions) DivertArrival(e *broker.Entry) {
	dv.DeadLetterSuccessors([]*broker.Entry{e}, "an earlier message in the same group was dead-lettered")
}

// DeadLetterSuccessors dead-letters entries because an earlier message of their group was
// dead-lettered.
func (dv *Diversions) DeadLetterSuccessors(entries []*broker.Entry, reason string) {
	for _, e := range entries {
		dv.Backlog.Unlink(e)
		queue.MarkSettled(e)
		meta := dv.Stores.Of(e).Meta(e)
		meta.Reason, meta.Error, meta.LastFailure, meta.Due = protocol.ReasonDiverted, reason, dv.Clock.Wall, 0
		meta.FirstFailure = cmp.Or(meta.FirstFailure, dv.Clock.Wall)
		meta.AddEvent(message.Event{Kind: message.EventDiverted, At: dv.Clock.Wall, Generation: e.Generation, Attempt: e.Attempt, Error: reason})
		if !dv.Mover.DeadLetter(e, meta) {
			dv.Queues.EntryLogger(e).Error("failed to dead-letter a message that follows a dead letter in its FIFO group")
		}
	}
}

// clear deletes the record of a diversion once all of its dead letters are queued for commit.
func (dv *Diversions) clear(key string) {
	if err := dv.Ledger.PutMetadata(key, nil, nil); err != nil {
		dv.Log.Error("failed to delete progress record after dead-lettering a FIFO group", "key", key, "error", err)
	}
}

// Resume finishes the diversions that the shard's previous owner started. It returns false until
// the DLQ shards are known. If the message that started a diversion was never dead-lettered, its
// successors are left in the queue.
func (dv *Diversions) Resume() bool {
	if dv.resumed {
		return true
	}
	for key, value := range dv.Ledger.AllMetadata() {
		rest, found := strings.CutPrefix(key, divertKeyPrefix)
		if !found || len(rest) < 16 || len(value) != 16 {
			continue
		}
		if !dv.Targets.Known() {
			return false
		}
		d := diversion{ledger.Key(binary.BigEndian.Uint64(value)), ledger.Key(binary.BigEndian.Uint64(value[8:]))}
		group, err := strconv.ParseUint(rest[:16], 16, 64)
		if deadLetter := dv.Ledger.Entry(d.deadLetter); err == nil && (deadLetter == nil || deadLetter.Decided) {
			q := dv.Queues.GetOrCreate(rest[16:])
			dv.DeadLetterSuccessors(entriesInDiversion(q, group, d), "an earlier message in the same group was dead-lettered")
		}
		dv.clear(key)
	}
	dv.resumed = true
	return true
}

// entriesInDiversion returns the replayed entries of a group that fall within d.
func entriesInDiversion(q *queue.Queue, group uint64, d diversion) []*broker.Entry {
	var all []*broker.Entry
	for e := range q.RecoveringEntries() {
		if q.GroupID(e) == group && e.Key > d.deadLetter && e.Key <= d.last {
			all = append(all, e)
		}
	}
	return all
}
