package dlq

import (
	"context"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// skipQueryTimeout limits how long a listing waits for the routers.
const skipQueryTimeout = time.Second

// skipCheck finds out which dead letters their executions have skipped. Only the router shard stores a skip. If it
// skips an item after the check, it dead-letters the redriven message again. The zero value is ready to use.
type skipCheck struct {
	skipped   map[location]bool
	unchecked map[string][]shardhost.ItemRef // by queue
}

// add includes a dead letter in the next query, unless it was already added. run is its message.Meta.Run.
func (c *skipCheck) add(at location, run int64) {
	if _, isKnown := c.skipped[at]; isKnown || run == 0 {
		return
	}
	if c.skipped == nil {
		c.skipped, c.unchecked = map[location]bool{}, map[string][]shardhost.ItemRef{}
	}
	c.skipped[at] = false
	c.unchecked[at.Queue] = append(c.unchecked[at.Queue], shardhost.ItemRef{ID: at.ID, Run: run})
}

// query requests the state of the added dead letters from the routers.
func (c *skipCheck) query(ctx context.Context, admit admitFunc) error {
	defer clear(c.unchecked)
	for queue, items := range c.unchecked {
		reply, err := admit(ctx, shardhost.DLQAdmitRequest{Queue: queue, Items: items})
		if err != nil {
			return err
		}
		for _, id := range reply.Skipped {
			c.skipped[location{id, queue}] = true
		}
	}
	return nil
}

// tryQuery is like query, but gives up after an error or skipQueryTimeout, because dead letters stay readable without a
// router. The remaining dead letters count as not skipped.
func (c *skipCheck) tryQuery(ctx context.Context, shard *shardhost.Shard[*dlqShard]) {
	if len(c.unchecked) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, skipQueryTimeout)
	defer cancel()
	if admit, err := shardhost.Query(ctx, shard, func(d *dlqShard) admitFunc { return d.admit }); err == nil {
		_ = c.query(ctx, admit)
	}
}

// annotate sets the field Skipped of letters, which were added.
func (c *skipCheck) annotate(ctx context.Context, shard *shardhost.Shard[*dlqShard], letters []protocol.DeadLetter) {
	c.tryQuery(ctx, shard)
	for i := range letters {
		id, _ := uuid.Parse(letters[i].MessageID) // the shard has formatted it
		letters[i].Skipped = c.skipped[location{id, letters[i].Queue}]
	}
}

// countSkipped counts the next matching dead letters, and those of them that are skipped.
func (s *scan) countSkipped(ctx context.Context) (reply wire.DLQCausesReply, err error) {
	var skips skipCheck
	reply.Next, err = s.run(ctx, triage.MaxPage, func(item *scanItem) bool {
		reply.Total++
		if item.message != nil {
			skips.add(location{item.letter.entry.ID, item.listEntry().Queue}, item.meta.Run())
		} else {
			skips.add(location{item.letter.entry.ID, item.queue}, item.run)
		}
		return true
	})
	skips.tryQuery(ctx, s.shard)
	for _, isSkipped := range skips.skipped {
		if isSkipped {
			reply.Skipped++
		}
	}
	return reply, err
}

// hasItems reports whether the shard has a dead letter that an execution could have skipped.
func (d *dlqShard) hasItems() bool {
	for q := range d.ledger.Queues() {
		if len(stateOf(q).byRun) > 0 {
			return true
		}
	}
	return false
}

func (d *dlqShard) runOf(e *ledger.Entry) int64 {
	meta := d.ledger.Meta(e)
	return meta.Run()
}

// countRun adds n to the count of e's run in its queue.
func (d *dlqShard) countRun(e *ledger.Entry, n int64) {
	run, state := d.runOf(e), stateOf(e.Queue)
	if run == 0 {
		return
	}
	if state.byRun == nil {
		state.byRun = map[int64]int64{}
	}
	if state.byRun[run] += n; state.byRun[run] == 0 {
		delete(state.byRun, run)
	}
}

// countLeftovers returns the number of a queue's dead letters that belong to any run but the given one. Such a run has
// skipped them, and ended.
func countLeftovers(q *ledger.Queue, run int64) (n int64) {
	for other, count := range stateOf(q).byRun {
		if other != run {
			n += count
		}
	}
	return n
}
