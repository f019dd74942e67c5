package dlq

import (
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// maxKeysPerRequest keeps a request for unique keys below NATS's default max_payload.
const maxKeysPerRequest = 256

// queueKey is a unique key within a queue. It is zero for a message without a key.
type queueKey struct {
	queue string
	key   message.UniqueKey
}

func (d *dlqShard) keyOf(e *ledger.Entry) queueKey {
	meta := d.ledger.Meta(e)
	if key := meta.UniqueKey(); key.Key != "" {
		return queueKey{e.Queue.Name, key}
	}
	return queueKey{}
}

// keysInTransit holds the unique keys of the redriven messages that may not have reached their router.
type keysInTransit struct {
	byEntry map[*ledger.Entry]queueKey
	keys    map[queueKey]bool
}

func (t *keysInTransit) add(e *ledger.Entry, k queueKey) {
	if k == (queueKey{}) {
		return
	}
	if t.keys == nil {
		t.byEntry, t.keys = map[*ledger.Entry]queueKey{}, map[queueKey]bool{}
	}
	t.byEntry[e], t.keys[k] = k, true
}

func (t *keysInTransit) remove(e *ledger.Entry) {
	delete(t.keys, t.byEntry[e])
	delete(t.byEntry, e)
}

// admitFunc sends a request to the router shard of a queue.
type admitFunc func(context.Context, shardhost.DLQAdmitRequest) (shardhost.DLQAdmitReply, error)

// redriveCheck finds out which dead letters of one request cannot be redriven because they are skipped or their
// unique keys are held. If a publish takes a key after the check, the router dead-letters the redriven message again.
// The zero value is ready to use.
type redriveCheck struct {
	held      map[queueKey]bool
	blockers  map[protocol.MessageID]bool    // see shardhost.KeyStates
	unchecked map[string][]message.UniqueKey // by queue
	admit     admitFunc
	skips     skipCheck
}

// isSkipped reports whether l is known to be skipped. It must run on the shard's goroutine.
func (c *redriveCheck) isSkipped(l *deadLetter) bool {
	return c.skips.skipped[location{l.entry.ID, l.entry.Queue.Name}]
}

func (c *redriveCheck) needsQuery() bool { return len(c.unchecked)+len(c.skips.unchecked) > 0 }

// isHeld reports whether l's key is known to be held. It must run on the shard's goroutine.
func (c *redriveCheck) isHeld(d *dlqShard, l *deadLetter) bool {
	if len(c.held)+len(d.inTransit.keys) == 0 {
		return false
	}
	k := d.keyOf(l.entry)
	return c.held[k] && !c.blockers[l.entry.ID] || d.inTransit.keys[k]
}

// collect reports whether query has yet to check some of the dead letters. It must run on the shard's goroutine.
func (c *redriveCheck) collect(d *dlqShard, letters []*deadLetter) bool {
	if c.held == nil {
		*c = redriveCheck{held: map[queueKey]bool{}, blockers: map[protocol.MessageID]bool{}, unchecked: map[string][]message.UniqueKey{}, admit: d.admit}
	}
	for _, l := range letters {
		if l.isRemoved() {
			continue
		}
		c.skips.add(location{l.entry.ID, l.entry.Queue.Name}, d.runOf(l.entry))
		k := d.keyOf(l.entry)
		if _, isKnown := c.held[k]; !isKnown && k != (queueKey{}) {
			c.held[k], c.unchecked[k.queue] = d.inTransit.keys[k], append(c.unchecked[k.queue], k.key)
		}
	}
	return c.needsQuery()
}

// query requests the state of the collected keys from the routers.
func (c *redriveCheck) query(ctx context.Context) error {
	for queue, all := range c.unchecked {
		for keys := range slices.Chunk(all, maxKeysPerRequest) {
			reply, err := c.admit(ctx, shardhost.DLQAdmitRequest{Queue: queue, Keys: keys})
			if err != nil {
				return err
			}
			for _, key := range reply.HeldKeys {
				c.held[queueKey{queue, key}] = true
			}
			for _, id := range reply.Blockers {
				c.blockers[id] = true
			}
		}
	}
	clear(c.unchecked)
	return c.skips.query(ctx, c.admit)
}

// run calls apply on the shard's goroutine. While apply responds with collected keys instead of a result, run
// queries those keys and calls it again.
func (c *redriveCheck) run(ctx context.Context, shard *shardhost.Shard[*dlqShard], apply func(*dlqShard, func(shardhost.AdminBatchResult))) (shardhost.AdminBatchResult, error) {
	for {
		done, err := shardhost.Await(ctx, shard, apply)
		if err != nil || !c.needsQuery() {
			return done, err
		}
		if err := c.query(ctx); err != nil {
			return done, err
		}
	}
}
