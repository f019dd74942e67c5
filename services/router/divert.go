package router

import (
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// divertKeyPrefix prefixes the ledger metadata key of a diversion in progress. With
// protocol.DeadLetterDivert, a dead letter's successors in its group are dead-lettered too, which
// can take several commits. The metadata entry is written first, so the shard's next owner can
// finish the diversion after a crash.
const divertKeyPrefix = "divert/" // followed by the group id and the queue name

// diversion is the persisted range of a diversion: the dead letter and its last successor.
type diversion struct{ deadLetter, last ledger.Key }

func (d diversion) encode() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, uint64(d.deadLetter)), uint64(d.last))
}

func divertKey(q *queue, group uint64) string {
	return fmt.Sprintf("%s%016x%s", divertKeyPrefix, group, q.name)
}

// successors returns the pending entries that follow e in its group.
func (q *queue) successors(e *broker.Entry) []*broker.Entry {
	var all []*broker.Entry
	collect := func(x *broker.Entry) bool {
		if q.groupID(x) == q.groupID(e) && x.Key > e.Key && x.OwnerState != stateUnreadable {
			all = append(all, x)
		}
		return true
	}
	q.recovering.edit().scan(collect)
	q.groupFor(e).pending.scan(collect)
	return all
}

// divert dead-letters e with meta, followed by its successors in its group. It reports whether e
// was dead-lettered.
func (sh *shard) divert(q *queue, e *broker.Entry, meta broker.Meta) bool {
	successors := q.successors(e)
	sh.divertArrivals(q, e)
	if len(successors) == 0 {
		return sh.deadLetter(e, meta)
	}
	record := diversion{deadLetter: e.Key}
	for _, x := range successors {
		record.last = max(record.last, x.Key)
	}
	key := divertKey(q, q.groupID(e))
	if err := sh.ledger.PutMetadata(key, record.encode(), nil); err != nil {
		sh.env.log.Error("failed to persist diversion; successors are not dead-lettered", "queue", q.name, "error", err)
		return sh.deadLetter(e, meta)
	}
	done := sh.deadLetter(e, meta)
	if done {
		sh.deadLetterSuccessors(successors, fmt.Sprintf("earlier message %s in the same group was dead-lettered: %s", e.ID, meta.Reason))
	}
	sh.clearDiversion(key)
	return done
}

// deadLetterSuccessors dead-letters entries because an earlier message of their group was
// dead-lettered.
func (sh *shard) deadLetterSuccessors(entries []*broker.Entry, reason string) {
	for _, e := range entries {
		sh.unlinkEntry(e)
		e.OwnerState = stateSettled
		meta := sh.storeOf(e).Meta(e)
		meta.Reason, meta.Error, meta.LastFailure, meta.Due = protocol.ReasonDiverted, reason, sh.wall, 0
		if meta.FirstFailure == 0 {
			meta.FirstFailure = sh.wall
		}
		meta.AddEvent(message.Event{Kind: message.EventDiverted, At: sh.wall, Generation: e.Generation, Attempt: e.Attempt, Error: reason})
		if !sh.deadLetter(e, meta) {
			sh.entryLogger(e).Error("failed to dead-letter diverted message")
		}
	}
}

// clearDiversion deletes the record of a diversion whose dead letters are all staged.
func (sh *shard) clearDiversion(key string) {
	if err := sh.ledger.PutMetadata(key, nil, nil); err != nil {
		sh.env.log.Error("failed to delete diversion record", "key", key, "error", err)
	}
}

// resumeDiversions finishes the diversions that the shard's previous owner started. It returns
// false until the DLQ shards are known. If the first message is still undecided, it was never
// dead-lettered, and its successors are not diverted.
func (sh *shard) resumeDiversions() bool {
	if sh.diversionsResumed {
		return true
	}
	for key, value := range sh.ledger.AllMetadata() {
		rest, found := strings.CutPrefix(key, divertKeyPrefix)
		if !found || len(rest) < 16 || len(value) != 16 {
			continue
		}
		if !sh.env.handoverTargets.Known() {
			return false
		}
		d := diversion{ledger.Key(binary.BigEndian.Uint64(value)), ledger.Key(binary.BigEndian.Uint64(value[8:]))}
		group, err := strconv.ParseUint(rest[:16], 16, 64)
		if deadLetter := sh.ledger.Entry(d.deadLetter); err == nil && (deadLetter == nil || deadLetter.Decided) {
			q := sh.getOrCreateQueue(rest[16:])
			sh.deadLetterSuccessors(q.entriesInDiversion(group, d), "an earlier message in the same group was dead-lettered")
		}
		sh.clearDiversion(key)
	}
	sh.diversionsResumed = true
	return true
}

// entriesInDiversion returns the replayed entries of a group that fall within d.
func (q *queue) entriesInDiversion(group uint64, d diversion) []*broker.Entry {
	var all []*broker.Entry
	q.recovering.edit().scan(func(e *broker.Entry) bool {
		if q.groupID(e) == group && e.Key > d.deadLetter && e.Key <= d.last {
			all = append(all, e)
		}
		return true
	})
	return all
}
