// Package tombstone tracks closed executions (pipeline runs that accept no more messages) within a
// ledger, the log of one shard. Each tombstone is stored as a ledger metadata entry, so every owner
// of the shard rejects and drops the same messages across restarts and failovers.
package tombstone

import (
	"encoding/json"
	"iter"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// keyPrefix precedes the execution ID in a tombstone's metadata key.
const keyPrefix = "closed/"

// Ledger is the part of *ledger.Ledger that a Set needs.
type Ledger interface {
	Epoch() uint64
	AllMetadata() iter.Seq2[string, []byte]
	PutMetadata(key string, value []byte, tag any) error
	Queues() iter.Seq[*ledger.Queue]
	Queue(name string) *ledger.Queue
	DeleteQueue(name string)
}

// Owner is the part of the service logic attached to a ledger that a Set needs.
type Owner interface {
	// Purge drops those messages of an execution that can be dropped now. It may be called
	// repeatedly.
	Purge(execution string)
	// KnownQueues returns the queues for which the owner has state outside the ledger.
	KnownQueues() iter.Seq[string]
	// DeleteQueue deletes the owner's state for an empty queue. It returns false if the queue is
	// still in use.
	DeleteQueue(queue string) bool
}

// Set holds the closed executions of one ledger. It must only be used in the ledger's goroutine.
type Set struct {
	ledger     Ledger
	owner      Owner
	tombstones map[string]*tombstone
	fences     map[string]fence // by metadata key
	nextExpiry time.Time        // earliest possible expiry of a tombstone or fence; zero if none expires
}

// tombstone marks a closed execution.
type tombstone struct {
	execution string
	state     storedState
	queues    map[string]struct{} // queues that are not yet deleted
	arrived   uint64
	staged    int // number of uncommitted metadata writes
	waiting   []func(wire.CloseReply)
}

// storedState is the part of a tombstone that is stored in the ledger.
type storedState struct {
	Purged bool  `json:"purged,omitempty"`
	Until  int64 `json:"until,omitempty"` // expiry in Unix nanoseconds; 0 means no expiry yet
}

// Open loads the tombstones from the ledger and resumes unfinished purges. Call it at the end of
// ledger.Owner.Opened.
func (c *Set) Open(l Ledger, owner Owner) {
	c.ledger, c.owner, c.tombstones = l, owner, map[string]*tombstone{}
	c.loadFences()
	for key, value := range l.AllMetadata() {
		execution, ok := strings.CutPrefix(key, keyPrefix)
		var n storedState
		if !ok || json.Unmarshal(value, &n) != nil {
			continue
		}
		c.tombstones[execution] = &tombstone{execution: execution, state: n, queues: map[string]struct{}{}}
		c.scheduleExpiry(n.Until)
	}
	if len(c.tombstones) == 0 {
		return
	}
	c.trackAllQueues()
	for _, t := range c.tombstones {
		if t.state.Purged && c.live(t) > 0 {
			owner.Purge(t.execution)
		}
	}
}

// trackAllQueues associates all existing queues with their tombstones.
func (c *Set) trackAllQueues() {
	for q := range c.ledger.Queues() {
		c.TrackQueue(q.Name)
	}
	for name := range c.owner.KnownQueues() {
		c.TrackQueue(name)
	}
}

// TrackQueue associates a new queue with the tombstone of its execution, if any.
func (c *Set) TrackQueue(queue string) {
	if t := c.lookup(queue); t != nil {
		t.queues[queue] = struct{}{}
	}
}

// lookup returns the tombstone of the queue's execution, or nil if it is not closed.
func (c *Set) lookup(queue string) *tombstone {
	if len(c.tombstones) == 0 {
		return nil
	}
	return c.tombstones[ExecutionOf(queue)]
}

// ExecutionOf returns the execution that a queue belongs to, or "" if there is none.
func ExecutionOf(queue string) string {
	rest, ok := strings.CutPrefix(queue, scope.QueuePrefix)
	if !ok {
		return ""
	}
	execution, _, _ := strings.Cut(rest, "/")
	return execution
}

// CheckOpen returns EXECUTION_CLOSED if the queue belongs to a closed execution.
func (c *Set) CheckOpen(queue string) error {
	t := c.lookup(queue)
	if t == nil {
		return nil
	}
	return protocol.Errorf(protocol.CodeExecutionClosed, "execution %s is closed and accepts no messages; publish to another execution or reopen it (waybill execution reopen %s)", t.execution, t.execution)
}

// IsPurged reports whether the queue's execution was purged, so its messages must be dropped.
func (c *Set) IsPurged(queue string) bool {
	t := c.lookup(queue)
	return t != nil && t.state.Purged
}

// RecordArrival counts an accepted message and reports whether it must be dropped.
func (c *Set) RecordArrival(queue string) (drop bool) {
	t := c.lookup(queue)
	if t == nil {
		return false
	}
	t.arrived++
	t.queues[queue] = struct{}{}
	return t.state.Purged
}

// Apply applies an execution state sent by the registry and calls respond once it is committed. It
// validates q first, because a tombstone for the execution "" would match every queue that belongs
// to no execution. It returns CONFLICT if the execution was reopened after the registry sent q.
func (c *Set) Apply(q wire.CloseRequest, respond func(wire.CloseReply)) error {
	if err := check(q); err != nil {
		return err
	}
	t := c.tombstones[q.Execution]
	if q.State == wire.ExecutionOpen {
		return c.reopen(t, q, respond)
	}
	if err := c.checkFence(q); err != nil {
		return err
	}
	known := t != nil
	if !known {
		t = &tombstone{execution: q.Execution, queues: map[string]struct{}{}}
		c.tombstones[q.Execution] = t
		c.trackAllQueues()
	}
	next := storedState{Purged: t.state.Purged || q.State == wire.ExecutionPurged, Until: q.Until}
	if !known || next != t.state {
		if err := c.put(t, &next); err != nil {
			return err
		}
		t.state = next
		c.scheduleExpiry(next.Until)
	}
	if next.Purged && c.live(t) > 0 {
		c.owner.Purge(t.execution)
	}
	if q.Delete {
		c.deleteEmptyQueues(t)
	}
	t.replyWhenCommitted(respond, c)
	return nil
}

func check(q wire.CloseRequest) error {
	switch q.State {
	case wire.ExecutionOpen, wire.ExecutionClosed, wire.ExecutionPurged, wire.ExecutionDeleted:
		return scope.CheckExecution(q.Execution)
	}
	return protocol.Errorf(protocol.CodeInvalidArgs, "invalid execution state %.64q in a request to close, purge or reopen a pipeline run", q.State)
}

// replyWhenCommitted calls respond once all metadata writes of t are committed.
func (t *tombstone) replyWhenCommitted(respond func(wire.CloseReply), c *Set) {
	if t.staged > 0 {
		t.waiting = append(t.waiting, respond)
		return
	}
	respond(c.reply(t))
}

// reopen stores the fence of q and deletes t. If t is nil, the close request may still be on its way,
// so the fence is needed too.
func (c *Set) reopen(t *tombstone, q wire.CloseRequest, respond func(wire.CloseReply)) error {
	known := t != nil
	if !known {
		t = &tombstone{execution: q.Execution} // only tracks the commit
	}
	if err := c.putFence(t, q); err != nil {
		return err
	}
	if known {
		if err := c.put(t, nil); err != nil {
			return err
		}
		delete(c.tombstones, t.execution)
	}
	t.replyWhenCommitted(respond, c)
	return nil
}

// put adds a write of the tombstone's state, or its deletion if n is nil, to the ledger's next
// commit.
func (c *Set) put(t *tombstone, n *storedState) (err error) {
	var value []byte
	if n != nil {
		if value, err = json.Marshal(n); err != nil {
			return err
		}
	}
	return c.stage(t, keyPrefix+t.execution, value)
}

// stage adds a metadata write to the ledger's next commit. The replies of t wait for it.
func (c *Set) stage(t *tombstone, key string, value []byte) error {
	if err := c.ledger.PutMetadata(key, value, t); err != nil {
		return err
	}
	t.staged++
	return nil
}

// Committed is called with the tag that was passed to PutMetadata once that write is committed.
// After a tombstone's last pending write, it sends the waiting replies. It returns false if the tag
// does not belong to a tombstone.
func (c *Set) Committed(tag any) bool {
	t, ok := tag.(*tombstone)
	if !ok {
		return false
	}
	t.staged--
	if t.staged == 0 {
		for _, respond := range t.waiting {
			respond(c.reply(t))
		}
		t.waiting = nil
	}
	return true
}

func (c *Set) reply(t *tombstone) wire.CloseReply {
	return wire.CloseReply{Live: c.live(t), Queues: int64(len(t.queues)), Arrived: t.arrived, Epoch: c.ledger.Epoch()}
}

// live returns the number of live messages in the execution's queues.
func (c *Set) live(t *tombstone) (n int64) {
	for name := range t.queues {
		if q := c.ledger.Queue(name); q != nil {
			n += q.Live
		}
	}
	return n
}

// deleteEmptyQueues deletes the execution's queues that are empty and unused. The ledger deletes a
// queue with its next commit, so a later call removes it from t.queues.
func (c *Set) deleteEmptyQueues(t *tombstone) {
	for name := range t.queues {
		q := c.ledger.Queue(name)
		switch {
		case q != nil && q.Live > 0, !c.owner.DeleteQueue(name):
		case q != nil:
			c.ledger.DeleteQueue(name)
		default:
			delete(t.queues, name)
		}
	}
}

// scheduleExpiry moves nextExpiry up to until, in Unix nanoseconds, if that is earlier and not 0.
func (c *Set) scheduleExpiry(until int64) {
	if end := time.Unix(0, until); until != 0 && (c.nextExpiry.IsZero() || end.Before(c.nextExpiry)) {
		c.nextExpiry = end
	}
}

// Tick deletes expired tombstones and fences. It returns the next expiry, or zero if there is none.
func (c *Set) Tick(now time.Time) time.Time {
	if c.nextExpiry.IsZero() || c.nextExpiry.After(now) {
		return c.nextExpiry
	}
	c.nextExpiry = time.Time{}
	for execution, t := range c.tombstones {
		expired := t.state.Until != 0 && !time.Unix(0, t.state.Until).After(now)
		if expired && c.put(t, nil) == nil {
			delete(c.tombstones, execution)
			continue
		}
		c.scheduleExpiry(t.state.Until)
	}
	c.expireFences(now)
	return c.nextExpiry
}
