package retry

import (
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

const (
	// maxReleasesPerTick limits the work of one Tick, so that a flood of due messages does not keep
	// the ledger from committing.
	maxReleasesPerTick = 4096
	// maxSleep limits the wait for the next due time. Timers use the monotonic clock, which stops
	// while the machine is suspended and ignores changes of the wall clock.
	maxSleep = time.Second
	// Payloads of messages due within readAhead are preloaded, so that the messages are released on
	// time. A due message that exceeds the read-ahead limits is still released, and its payload is
	// read when it is sent to the router shard.
	readAhead         = 3 * time.Second
	maxReadAheadCount = 8192
	maxReadAheadBytes = 16 << 20
)

// delayQueue is one shard of the retry service. It stores delayed messages in a ledger (a durable
// log and the state built from it) and releases each when it is due, by transferring it to the
// router shard that owns its queue. It never releases a message early: if the clock goes back, the
// message waits longer. Messages move from the later heap to the soon heap when their payload is
// preloaded.
type delayQueue struct {
	shardhost.Reader

	shards    *shardhost.RouterShards
	tracer    *tracing.Tracer // nil if tracing is disabled
	ledger    *ledger.Ledger
	later     dueHeap
	soon      dueHeap
	soonBytes int64 // total size of the messages in soon
	newest    ledger.Key
}

func newDelayQueue(shards *shardhost.RouterShards, tracer *tracing.Tracer) *delayQueue {
	return &delayQueue{shards: shards, tracer: tracer, later: dueHeap{tag: tagLater}, soon: dueHeap{tag: tagSoon}}
}

// queueState is the shard's state for one queue. It is stored in ledger.Queue.OwnerState.
type queueState struct{ inHandover int64 }

func stateOf(q *ledger.Queue) *queueState {
	if slot, ok := q.OwnerState.(*queueState); ok {
		return slot
	}
	slot := &queueState{}
	q.OwnerState = slot
	return slot
}

// Ledger returns the shard's ledger.
func (s *delayQueue) Ledger() *ledger.Ledger { return s.ledger }

// InHandover returns the number of the queue's released messages that are still being transferred
// to the router shard that owns the queue.
func (s *delayQueue) InHandover(q *ledger.Queue) int64 { return stateOf(q).inHandover }

// Opened is called once the ledger has been replayed. It rebuilds the heap of delayed messages and
// the counts of messages that are being transferred.
func (s *delayQueue) Opened(l *ledger.Ledger) {
	s.ledger = l
	for e := range l.Entries() {
		s.newest = max(s.newest, e.Key)
		if e.Decided {
			stateOf(e.Queue).inHandover++
			continue
		}
		s.later.push(e)
	}
}

// Handle runs queued calls on the shard's goroutine.
func (s *delayQueue) Handle(calls []shardhost.Call[*delayQueue]) {
	for _, call := range calls {
		call(s)
	}
}

// Incoming is called for each message that another service transfers to this shard; an error would
// refuse it. It accepts every message, because the sender enforces retry limits and quotas.
func (s *delayQueue) Incoming(*message.Message, *message.Meta) error { return nil }

// Committed updates the heap and counts after a ledger commit. If the commit is part of a bulk
// release or cancel, Committed also notifies that operation's BatchTracker.
func (s *delayQueue) Committed(c *ledger.Commit) {
	for _, e := range c.Entries {
		switch c.Kind {
		case ledger.KindAccept:
			s.newest = max(s.newest, e.Key)
			s.later.push(e)
		case ledger.KindDecide:
			stateOf(e.Queue).inHandover++
		case ledger.KindDone:
			stateOf(e.Queue).inHandover--
		default:
		}
	}
	s.shards.NotifyIfEmptied(c)
	if b, ok := c.Tag.(*shardhost.BatchTracker); ok {
		b.Committed()
	}
}

// Tick releases due messages and returns the next wakeup time, or zero if none is needed.
func (s *delayQueue) Tick(local time.Time) time.Time {
	if !s.shards.Known() {
		return time.Time{} // the host wakes its shards once the router shard count is known
	}
	now := meshtime.At(local)
	for range maxReleasesPerTick {
		e := s.takeDue(now.UnixNano())
		if e == nil {
			s.readAhead(now)
			return s.nextWakeup(local)
		}
		s.release(e, s.ledger.Meta(e), nil)
	}
	return local
}

// takeDue removes and returns the earliest message, or returns nil if no message is due.
func (s *delayQueue) takeDue(now int64) *ledger.Entry {
	nextSoon, nextLater := s.soon.peek(), s.later.peek()
	switch {
	case nextSoon != nil && nextSoon.Due <= now && (nextLater == nil || compareDue(nextSoon, nextLater) < 0):
		s.soonBytes -= int64(nextSoon.Size)
		return s.soon.pop()
	case nextLater != nil && nextLater.Due <= now:
		return s.later.pop()
	}
	return nil
}

// release adds to the next ledger commit the transfer of a message to its router shard, where it
// can be delivered immediately. It returns false if the message has already been released or
// deleted.
func (s *delayQueue) release(e *ledger.Entry, meta message.Meta, tag any) bool {
	meta.Due = 0
	s.traceDelay(e)
	return s.ledger.Decide(e, s.shards.ForQueue(e.Queue.Name), meta, tag)
}

// readAhead moves messages that are almost due to the soon heap and preloads their payloads.
func (s *delayQueue) readAhead(now time.Time) {
	var unread []*ledger.Entry
	horizon := now.Add(readAhead).UnixNano()
	for e := s.later.peek(); e != nil && e.Due <= horizon && s.canReadAhead(); e = s.later.peek() {
		s.later.pop()
		s.soon.push(e)
		s.soonBytes += int64(e.Size)
		if s.ledger.Message(e) == nil {
			unread = append(unread, e)
		}
	}
	if len(unread) > 0 {
		s.ledger.Load(unread...)
	}
}

func (s *delayQueue) canReadAhead() bool {
	return s.soon.size < maxReadAheadCount && s.soonBytes < maxReadAheadBytes
}

// nextWakeup returns the local time of the next release or read-ahead, or zero if the shard is empty.
func (s *delayQueue) nextWakeup(local time.Time) time.Time {
	nextSoon, nextLater := s.soon.peek(), s.later.peek()
	if nextSoon == nil && nextLater == nil {
		return time.Time{}
	}
	now := meshtime.At(local)
	wait := maxSleep
	if nextSoon != nil {
		wait = min(wait, time.Unix(0, nextSoon.Due).Sub(now))
	}
	if nextLater != nil {
		due := time.Unix(0, nextLater.Due)
		if s.canReadAhead() {
			due = due.Add(-readAhead)
		}
		wait = min(wait, due.Sub(now))
	}
	return local.Add(wait)
}

// overdue returns how far the earliest message is past its due time.
func (s *delayQueue) overdue() time.Duration {
	due := meshtime.Now().UnixNano()
	for _, e := range []*ledger.Entry{s.soon.peek(), s.later.peek()} {
		if e != nil {
			due = min(due, e.Due)
		}
	}
	return meshtime.Since(time.Unix(0, due)).Truncate(time.Millisecond)
}

// Closed is called when the ledger closes. It does nothing, because the shard's next owner recovers
// the delayed messages from the log.
func (s *delayQueue) Closed(error, []any) {}
