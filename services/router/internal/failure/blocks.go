package failure

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const (
	blockKeyPrefix      = "block/" // followed by the group id and the queue name
	blockPollInterval   = int64(wire.LoadInterval)
	maxBlocksPerRequest = 1000
	// unexpectedAbsenceWait is how long a dead letter that the shard has not removed must be missing from
	// a remote broker before its group resumes. A broker's counts omit the messages that it has sent to a
	// failed consumer or cluster node until it detects the failure, which takes RabbitMQ up to 75 s.
	// A longer driver.Info.RequeueTimeout extends the wait.
	unexpectedAbsenceWait = int64(2 * time.Minute)
)

// Blocks tracks the FIFO groups that are blocked by a dead letter
// (protocol.DeadLetterBlock). A blocked group delivers only that dead letter, after it is redriven.
// Each block is written to the ledger's metadata before the message is dead-lettered, so a restart
// cannot unblock the group. The shard polls the DLQ service to detect that a dead letter was
// discarded.
type Blocks struct {
	ShardName string
	Clock     *clock.Tick
	Log       *slog.Logger
	Ledger    Ledger
	Stores    *stores.Set
	Queues    *queue.Table
	Targets   shardenv.Targets
	// Request sends body as JSON without waiting for the reply. detail is passed back with the
	// reply to identify the request.
	Request func(subject, detail string, body any) error

	byGroup   map[groupKey]*groupBlock
	byQueue   map[string]map[protocol.MessageID][]groupKey // the keys of byGroup, by queue and dead letter
	queried   []blockSnapshot
	requestID uint64
	nextPoll  int64
}

type groupKey struct {
	queue string
	group uint64 // see queue.GroupID
}

// groupBlock is the state of one blocked group.
type groupBlock struct {
	deadLetterID protocol.MessageID
	newestKey    uint64 // of the ledger entries that have held the message
	// inShard is set while this shard holds the message, and inHandover while the message is being
	// transferred to the DLQ service. version is incremented on every update of either.
	inShard, inHandover bool
	version             uint64
	checking            bool // a lookup on a remote broker is running
	offBroker           bool // the last lookup did not find the dead letter, so the DLQ service is queried next

	// absenceExpected is set if the shard knows why the dead letter may not be on a remote broker, such as
	// a discard. Otherwise, missing and missingSince track how long the lookups have not found it.
	absenceExpected, missing bool
	missingSince             int64
}

// blockSnapshot identifies a block and its version at the time of a request to the DLQ service.
type blockSnapshot struct {
	key     groupKey
	version uint64
}

// groupKeyOf returns the key of e's group.
func groupKeyOf(e *broker.Entry) groupKey {
	if q := queue.CachedQueue(e); q != nil {
		return groupKey{q.Name, q.GroupID(e)}
	}
	return groupKey{e.Queue.Name, e.Group}
}

func (n groupKey) metadataKey() string { return n.withPrefix(blockKeyPrefix) }

// withPrefix returns a ledger metadata key for the group.
func (n groupKey) withPrefix(prefix string) string {
	return fmt.Sprintf("%s%016x%s", prefix, n.group, n.queue)
}

// parseGroupKey parses the part of a metadata key that follows its prefix.
func parseGroupKey(text string) (key groupKey, ok bool) {
	if len(text) < 16 {
		return key, false
	}
	group, err := strconv.ParseUint(text[:16], 16, 64)
	return groupKey{text[16:], group}, err == nil
}

// Restore loads the blocks from the ledger's metadata. It must run before entries are replayed.
func (b *Blocks) Restore() {
	b.byGroup, b.byQueue = make(map[groupKey]*groupBlock), make(map[string]map[protocol.MessageID][]groupKey)
	for rest, value := range stores.WithPrefix(b.Ledger, blockKeyPrefix) {
		if key, ok := parseGroupKey(rest); ok && len(value) == len(protocol.MessageID{}) {
			b.index(key, &groupBlock{deadLetterID: protocol.MessageID(value)})
		}
	}
}

// index adds or replaces the block of a group.
func (b *Blocks) index(key groupKey, block *groupBlock) {
	b.unindex(key)
	if b.byQueue[key.queue] == nil {
		b.byQueue[key.queue] = make(map[protocol.MessageID][]groupKey)
	}
	byID := b.byQueue[key.queue]
	b.byGroup[key], byID[block.deadLetterID] = block, append(byID[block.deadLetterID], key)
}

func (b *Blocks) unindex(key groupKey) {
	block := b.byGroup[key]
	if block == nil {
		return
	}
	delete(b.byGroup, key)
	byID, id := b.byQueue[key.queue], block.deadLetterID
	if byID[id] = slices.DeleteFunc(byID[id], func(other groupKey) bool { return other == key }); len(byID[id]) == 0 {
		delete(byID, id)
	}
	if len(byID) == 0 {
		delete(b.byQueue, key.queue)
	}
}

// blockFor returns the block that e caused, or nil.
func (b *Blocks) blockFor(e *broker.Entry) *groupBlock {
	if len(b.byGroup) == 0 {
		return nil
	}
	// A serial queue has only the group 0, but the replay precedes the options that make it serial.
	for _, key := range []groupKey{groupKeyOf(e), {e.Queue.Name, 0}} {
		if block := b.byGroup[key]; block != nil && block.deadLetterID == e.ID {
			return block
		}
	}
	return nil
}

// IsBlocker reports whether e is the dead letter that blocks its group.
func (b *Blocks) IsBlocker(e *broker.Entry) bool { return b.blockFor(e) != nil }

// BlockerOf returns the dead letter that blocks e's group, and reports whether there is one.
func (b *Blocks) BlockerOf(e *broker.Entry) (id protocol.MessageID, found bool) {
	block := b.byGroup[groupKeyOf(e)]
	if block == nil && queue.StateOf(e) == queue.StateRecovering { // see blockFor
		block = b.byGroup[groupKey{e.Queue.Name, 0}]
	}
	if block == nil {
		return id, false
	}
	return block.deadLetterID, true
}

// SetLocation records where e is, if e blocks its group.
func (b *Blocks) SetLocation(e *broker.Entry, inShard, inHandover bool) {
	if block := b.blockFor(e); block != nil {
		// A dead letter can be discarded before the broker's confirmation of it ends the handover.
		absenceExpected := !inShard && block.absenceExpected
		if !stores.IsRemote(e) {
			if uint64(e.Key) < block.newestKey {
				return // a redrive has returned the message before its handover to the DLQ service was complete
			}
			block.newestKey, absenceExpected = uint64(e.Key), true
		}
		block.inShard, block.inHandover = inShard, inHandover
		block.invalidate(absenceExpected)
	}
}

// abortHandover records that the dead letter of e may never be written, if e blocks its group.
func (b *Blocks) abortHandover(e *broker.Entry) {
	if block := b.blockFor(e); block != nil {
		block.inShard, block.inHandover = false, false
		block.invalidate(true)
	}
}

// Recheck discards the results of the searches for the given dead letters of a queue. It must be called after they are
// removed from a remote broker. hasLeftBrokers means that they were discarded, so that their groups need not wait for a
// redriven copy.
func (b *Blocks) Recheck(queueName string, hasLeftBrokers bool, ids ...protocol.MessageID) {
	for _, id := range ids {
		for _, key := range b.byQueue[queueName][id] {
			b.byGroup[key].invalidate(hasLeftBrokers)
		}
	}
}

// Has reports whether the dead letter id blocks a group of the queue.
func (b *Blocks) Has(queueName string, id protocol.MessageID) bool {
	return len(b.byQueue[queueName][id]) > 0
}

// GroupOf returns the group of a queue that the dead letter id blocks, and reports whether there is one.
func (b *Blocks) GroupOf(queueName string, id protocol.MessageID) (group uint64, found bool) {
	if keys := b.byQueue[queueName][id]; len(keys) > 0 {
		return keys[0].group, true
	}
	return 0, false
}

// HasAny reports whether a dead letter blocks a group of the queue.
func (b *Blocks) HasAny(queueName string) bool { return len(b.byQueue[queueName]) > 0 }

// add blocks e's group. It is called just before e is dead-lettered.
func (b *Blocks) add(q *queue.Queue, e *broker.Entry) {
	if b.blockFor(e) != nil {
		return // e was redriven and has failed again
	}
	name := groupKeyOf(e)
	if err := b.Ledger.PutMetadata(name.metadataKey(), e.ID[:], nil); err != nil {
		b.Log.Error("failed to persist that a dead letter blocks its FIFO group", "queue", q.Name, "error", err)
		return
	}
	b.index(name, &groupBlock{deadLetterID: e.ID, inShard: true})
	q.Block(q.GroupID(e), e.ID)
}

// remove unblocks a group.
func (b *Blocks) remove(name groupKey) {
	b.unindex(name)
	if err := b.Ledger.PutMetadata(name.metadataKey(), nil, nil); err != nil {
		b.Log.Error("failed to persist that a FIFO group is no longer blocked by a dead letter", "queue", name.queue, "error", err)
	}
	if q := b.Queues.Lookup(name.queue); q != nil {
		q.Unblock(name.group)
	}
}

// OnSettled unblocks e's group if e was blocking it.
func (b *Blocks) OnSettled(e *broker.Entry) {
	if b.blockFor(e) != nil {
		b.remove(groupKeyOf(e))
	}
}

// RemoveAll unblocks all groups of a queue.
func (b *Blocks) RemoveAll(queueName string) {
	for id := range b.byQueue[queueName] {
		b.RemoveBlocker(queueName, id)
	}
}

// RemoveBlocker unblocks the groups of a queue that the dead letter id blocks.
func (b *Blocks) RemoveBlocker(queueName string, id protocol.MessageID) {
	for _, key := range slices.Clone(b.byQueue[queueName][id]) {
		b.remove(key)
	}
}

// ApplyToQueue marks the blocked groups of q.
func (b *Blocks) ApplyToQueue(q *queue.Queue) {
	for id, keys := range b.byQueue[q.Name] {
		for _, key := range keys {
			q.Block(key.group, id)
		}
	}
}

// Tick polls whether the blocking dead letters still exist.
func (b *Blocks) Tick() {
	if len(b.byGroup) == 0 || b.Clock.Now < b.nextPoll {
		return
	}
	b.nextPoll = b.Clock.Now + blockPollInterval
	_, dlq := b.Targets.Of(b.ShardName)
	if dlq == "" {
		return
	}
	b.queried = b.queried[:0]
	var q wire.DLQExistsRequest
	for name, block := range b.byGroup {
		if block.inShard || block.inHandover || b.checkRemote(name, block) {
			continue
		}
		b.queried = append(b.queried, blockSnapshot{name, block.version})
		q.DeadLetters = append(q.DeadLetters, wire.DeadLetterRef{Queue: name.queue, MessageID: block.deadLetterID.String()})
		if len(q.DeadLetters) == maxBlocksPerRequest {
			break // map order is random, so later polls cover the rest
		}
	}
	if len(q.DeadLetters) == 0 {
		return
	}
	b.requestID++
	if err := b.Request(wire.DLQExistsSubject(dlq), strconv.FormatUint(b.requestID, 10), q); err != nil {
		b.Log.Debug("failed to query the DLQ service for blocking dead letters", "error", err)
	}
}

// NextDeadline returns when Tick must run next.
func (b *Blocks) NextDeadline() int64 {
	if len(b.byGroup) == 0 {
		return clock.Never
	}
	return b.nextPoll
}

// HandleReply unblocks the groups whose dead letters no longer exist. It ignores blocks that have
// changed since the request.
func (b *Blocks) HandleReply(requestID uint64, m *nats.Msg) {
	var reply wire.DLQExistsReply
	if requestID != b.requestID || m.Header.Get(protocol.HeaderStatus) != "" ||
		json.Unmarshal(m.Data, &reply) != nil || len(reply.Exists) != len(b.queried) {
		return
	}
	for i, snapshot := range b.queried {
		switch block := b.byGroup[snapshot.key]; {
		case block == nil || block.version != snapshot.version:
		case reply.Exists[i]:
			block.absenceExpected = true
		case block.isAbsenceCertain(b.Clock.Now, b.Stores.RequeueTimeout(snapshot.key.queue)) || !b.Stores.IsOnRemote(snapshot.key.queue):
			b.remove(snapshot.key)
		}
	}
	b.queried = b.queried[:0]
}

// checkRemote starts a search for a blocking dead letter on the remote brokers. It returns false if
// the caller must query the DLQ service instead: the queue is not remote, or the last search found
// nothing and the dead letter may have moved to that service. The group is unblocked only if the dead
// letter is gone and was not redriven, so the search also checks whether it could be among the
// broker's ready messages.
func (b *Blocks) checkRemote(name groupKey, x *groupBlock) bool {
	if !b.Stores.IsOnRemote(name.queue) || x.offBroker {
		x.offBroker = false
		return false
	}
	if x.checking {
		return true
	}
	x.checking = true
	step := x.version
	q := b.Queues.Lookup(name.queue)
	isWindowStuck := q != nil && !b.canReceiveMore(q)
	search := b.Queues.Remote.DeadLetterSearch(name.queue, x.deadLetterID, !isWindowStuck || !x.absenceExpected)
	b.Stores.Spawn(func() {
		ctx, cancel := context.WithTimeout(context.Background(), shardenv.QueryTimeout)
		defer cancel()
		result := search(ctx)
		b.Stores.Post(func() {
			if x.checking = false; x.version == step {
				x.recordSearch(result, isWindowStuck, b.Clock.Now)
			}
		})
	})
	return true
}

// canReceiveMore reports whether q's ready messages on the remote brokers can still reach the shard. If they cannot,
// a group whose dead letter was discarded must not wait for them.
func (b *Blocks) canReceiveMore(q *queue.Queue) bool {
	return q.RemoteEntryCount() < q.FifoPrefetch() || b.Queues.Remote.IsSpilling(q)
}

// recordSearch applies the result of a search that ended at now.
func (x *groupBlock) recordSearch(result queue.SearchResult, isWindowStuck bool, now int64) {
	switch {
	case result == queue.SearchFound:
		x.absenceExpected, x.missing = false, false
	case result == queue.SearchFailed, result == queue.SearchMayBeReady && isWindowStuck:
		x.missing = false
	case !x.missing:
		x.missing, x.missingSince = true, now
	}
	x.offBroker = result == queue.SearchAbsent
}

// invalidate discards the results of earlier and running searches.
func (x *groupBlock) invalidate(absenceExpected bool) {
	x.version++
	x.offBroker, x.missing, x.absenceExpected = false, false, absenceExpected
}

// isAbsenceCertain reports whether a dead letter that was found nowhere no longer exists.
func (x *groupBlock) isAbsenceCertain(now int64, requeueTimeout time.Duration) bool {
	return x.absenceExpected || x.missing && now-x.missingSince >= max(unexpectedAbsenceWait, int64(requeueTimeout))
}
