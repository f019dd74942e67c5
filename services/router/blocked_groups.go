package router

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// blockedGroups tracks the FIFO groups that are blocked by a dead letter
// (protocol.DeadLetterBlock). A blocked group delivers only that dead letter, after it is redriven.
// Each block is written to the ledger's metadata before the message is dead-lettered, so a restart
// cannot unblock the group. The shard polls the DLQ service to detect that a dead letter was
// discarded.
type blockedGroups struct {
	byGroup   map[groupKey]*groupBlock
	queried   []blockSnapshot
	requestID uint64
	nextPoll  int64
}

type groupKey struct {
	queue string
	group uint64 // see queue.groupID
}

// groupBlock is the state of one blocked group.
type groupBlock struct {
	deadLetterID protocol.MessageID
	// inShard is set while the message is live in this shard, and inHandover while it is being
	// handed over to the DLQ. version is incremented on every update of either.
	inShard, inHandover bool
	version             uint64
	checking            bool // a lookup on a remote broker is running
}

// blockSnapshot identifies a block and its version at the time of a request to the DLQ service.
type blockSnapshot struct {
	key     groupKey
	version uint64
}

const (
	blockKeyPrefix      = "block/" // followed by the group id and the queue name
	blockPollInterval   = int64(protocol.LoadInterval)
	maxBlocksPerRequest = 1000
)

// groupKeyOf returns the key of e's group.
func groupKeyOf(e *broker.Entry) groupKey {
	if q, ok := e.Queue.OwnerState.(*queue); ok {
		return groupKey{q.name, q.groupID(e)}
	}
	return groupKey{e.Queue.Name, e.Group}
}

func (n groupKey) metadataKey() string {
	return fmt.Sprintf("%s%016x%s", blockKeyPrefix, n.group, n.queue)
}

// restore loads the blocks from the ledger's metadata. It must run before entries are replayed.
func (b *blockedGroups) restore(sh *shard) {
	b.byGroup = make(map[groupKey]*groupBlock)
	for key, value := range sh.ledger.AllMetadata() {
		rest, found := strings.CutPrefix(key, blockKeyPrefix)
		if !found || len(rest) < 16 || len(value) != len(protocol.MessageID{}) {
			continue
		}
		if group, err := strconv.ParseUint(rest[:16], 16, 64); err == nil {
			b.byGroup[groupKey{rest[16:], group}] = &groupBlock{deadLetterID: protocol.MessageID(value)}
		}
	}
}

// blockFor returns the block that e caused, or nil.
func (b *blockedGroups) blockFor(e *broker.Entry) *groupBlock {
	if len(b.byGroup) == 0 {
		return nil
	}
	if block := b.byGroup[groupKeyOf(e)]; block != nil && block.deadLetterID == e.ID {
		return block
	}
	return nil
}

// setLocation records where e is, if e blocks its group.
func (b *blockedGroups) setLocation(e *broker.Entry, inShard, inHandover bool) {
	if block := b.blockFor(e); block != nil {
		block.inShard, block.inHandover = inShard, inHandover
		block.version++
	}
}

// add blocks e's group. It is called just before e is dead-lettered.
func (b *blockedGroups) add(sh *shard, q *queue, e *broker.Entry) {
	if b.blockFor(e) != nil {
		return // e was redriven and has failed again
	}
	name := groupKeyOf(e)
	if err := sh.ledger.PutMetadata(name.metadataKey(), e.ID[:], nil); err != nil {
		sh.env.log.Error("failed to persist group block", "queue", q.name, "error", err)
		return
	}
	b.byGroup[name] = &groupBlock{deadLetterID: e.ID, inShard: true}
	q.groupFor(e).blockedBy = e.ID
}

// remove unblocks a group.
func (b *blockedGroups) remove(sh *shard, name groupKey) {
	delete(b.byGroup, name)
	if err := sh.ledger.PutMetadata(name.metadataKey(), nil, nil); err != nil {
		sh.env.log.Error("failed to delete group block", "queue", name.queue, "error", err)
	}
	if q := sh.queues[name.queue]; q != nil && q.groups != nil {
		if g := q.groups[name.group]; g != nil {
			q.unblock(g)
		}
	}
}

// onSettled unblocks e's group if e was blocking it.
func (b *blockedGroups) onSettled(sh *shard, e *broker.Entry) {
	if b.blockFor(e) != nil {
		b.remove(sh, groupKeyOf(e))
	}
}

// removeAll unblocks all groups of a queue.
func (b *blockedGroups) removeAll(sh *shard, queue string) {
	for name := range b.byGroup {
		if name.queue == queue {
			b.remove(sh, name)
		}
	}
}

// applyToQueue marks the blocked groups of q.
func (b *blockedGroups) applyToQueue(q *queue) {
	for name, block := range b.byGroup {
		if name.queue == q.name {
			q.groupByID(name.group).blockedBy = block.deadLetterID
		}
	}
}

// tick polls whether the blocking dead letters still exist.
func (b *blockedGroups) tick(sh *shard) {
	if len(b.byGroup) == 0 || sh.now < b.nextPoll {
		return
	}
	b.nextPoll = sh.now + blockPollInterval
	_, dlq := sh.env.handoverTargets.Of(sh.handle.name)
	if dlq == "" {
		return
	}
	b.queried = b.queried[:0]
	var q protocol.DLQExistsRequest
	for name, block := range b.byGroup {
		if block.inShard || block.inHandover || sh.checkRemoteBlock(name, block) {
			continue
		}
		b.queried = append(b.queried, blockSnapshot{name, block.version})
		q.DeadLetters = append(q.DeadLetters, protocol.DeadLetterRef{Queue: name.queue, MessageID: block.deadLetterID.String()})
		if len(q.DeadLetters) == maxBlocksPerRequest {
			break // map order is random, so later polls cover the rest
		}
	}
	if len(q.DeadLetters) == 0 {
		return
	}
	b.requestID++
	if err := sh.env.sendRequest(protocol.DLQExistsSubject(dlq), sh.replySubject(replyKindDeadLetters, b.requestID), q); err != nil {
		sh.env.log.Debug("failed to query the DLQ service for blocking dead letters", "error", err)
	}
}

func (b *blockedGroups) nextDeadline(sh *shard) int64 {
	if len(b.byGroup) == 0 {
		return sh.now + int64(idleInterval)
	}
	return b.nextPoll
}

// handleReply unblocks the groups whose dead letters no longer exist. It ignores blocks that have
// changed since the request.
func (b *blockedGroups) handleReply(sh *shard, requestID uint64, m *nats.Msg) {
	var reply protocol.DLQExistsReply
	if requestID != b.requestID || m.Header.Get(protocol.HeaderStatus) != "" ||
		json.Unmarshal(m.Data, &reply) != nil || len(reply.Exists) != len(b.queried) {
		return
	}
	for i, snapshot := range b.queried {
		if block := b.byGroup[snapshot.key]; block != nil && block.version == snapshot.version && !reply.Exists[i] {
			b.remove(sh, snapshot.key)
		}
	}
	b.queried = b.queried[:0]
}
