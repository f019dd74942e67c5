package queue

import (
	"context"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

const (
	delayedPollInterval  = 500 * time.Millisecond
	delayedRetryInterval = 100 * time.Millisecond
	delayedPollTimeout   = 2 * time.Second
	maxQueuesPerPoll     = 1000
	// maxDelayedLoadTime limits how long an outage of the retry service delays the publishes of a shard's new owner.
	maxDelayedLoadTime = time.Second
)

// DelayedSizes tracks how many messages and bytes of each queue the retry service holds, so that queue limits are
// checked without a request per publish. It counts the handovers in both directions. Periodic polls add the messages
// that a previous owner of the shard handed over, and subtract the cancelled ones. The zero value tracks nothing.
type DelayedSizes struct {
	table *Table
	count CountDelayed

	byQueue      map[string]*delayedSize
	unpolled     []string // the remaining queues of the current round of polls
	isPolling    bool
	nextPoll     int64
	loadingUntil int64 // 0 after the first round
}

// CountDelayed sends a request to the shard's retry shard.
type CountDelayed func(context.Context, wire.DelayedCountRequest) (wire.DelayedCountReply, error)

// delayedSize is briefly negative if a message returns before its handover is recorded as done.
type delayedSize struct {
	messages, bytes int64
	// These count the handovers since the latest poll began, which its result may or may not include.
	sent, sentBytes, returned int64
}

// Open starts tracking. stored yields the queues of the shard's ledger.
func (d *DelayedSizes) Open(tb *Table, stored iter.Seq[*ledger.Queue], count CountDelayed) {
	d.table, d.count, d.byQueue = tb, count, make(map[string]*delayedSize)
	for at := range stored {
		if at.Counters.Get(ledger.HandoversSent) > 0 {
			d.byQueue[at.Name], d.loadingUntil = new(delayedSize), tb.Clock.Now+int64(maxDelayedLoadTime)
		}
	}
}

// Of returns the size of the named queue in the retry service.
func (d *DelayedSizes) Of(name string) (messages, bytes int64) {
	if s := d.byQueue[name]; s != nil {
		return s.messages, s.bytes
	}
	return 0, 0
}

// IsLoading reports whether publishes should wait for the first round of polls.
func (d *DelayedSizes) IsLoading() bool {
	return d.loadingUntil != 0 && d.table.Clock.Now < d.loadingUntil
}

// Committed counts c if it completes a handover to or from the retry service.
func (d *DelayedSizes) Committed(c *ledger.Commit) {
	if d.byQueue == nil || !strings.HasPrefix(c.Peer, "retry-") {
		return
	}
	for _, e := range c.Entries {
		s, size := d.byQueue[e.Queue.Name], int64(e.Size)
		if s == nil {
			s = new(delayedSize)
			d.byQueue[e.Queue.Name] = s
		}
		if c.Kind == ledger.KindDone {
			s.messages, s.bytes, s.sent, s.sentBytes = s.messages+1, s.bytes+size, s.sent+1, s.sentBytes+size
		} else {
			s.messages, s.bytes, s.returned = s.messages-1, s.bytes-size, s.returned+1
		}
	}
}

// NextDeadline returns when the shard must tick next.
func (d *DelayedSizes) NextDeadline() int64 {
	next := clock.Never
	if d.IsLoading() {
		next = d.loadingUntil
	}
	if d.isPolling || len(d.byQueue) == 0 {
		return next
	}
	return min(next, d.nextPoll)
}

// Tick starts a poll if one is due.
func (d *DelayedSizes) Tick() {
	if d.isPolling || len(d.byQueue) == 0 || d.table.Clock.Now < d.nextPoll {
		return
	}
	if len(d.unpolled) == 0 {
		d.unpolled = slices.Collect(maps.Keys(d.byQueue))
	}
	names := d.unpolled[:min(len(d.unpolled), maxQueuesPerPoll)]
	for _, name := range names {
		s := d.byQueue[name]
		s.sent, s.sentBytes, s.returned = 0, 0, 0
	}
	d.isPolling = true
	d.table.Stores.Spawn(func() {
		ctx, cancel := context.WithTimeout(context.Background(), delayedPollTimeout)
		defer cancel()
		reply, err := d.count(ctx, wire.DelayedCountRequest{Queues: names})
		d.table.Stores.Post(func() { d.finishPoll(names, reply, err) })
	})
}

func (d *DelayedSizes) finishPoll(names []string, reply wire.DelayedCountReply, err error) {
	if d.isPolling = false; err != nil {
		d.nextPoll = d.table.Clock.Now + int64(delayedRetryInterval)
		return
	}
	for _, name := range names {
		d.correct(name, reply.Queues[name])
	}
	if d.unpolled = d.unpolled[len(names):]; len(d.unpolled) == 0 {
		d.unpolled, d.loadingUntil = nil, 0
		d.nextPoll = d.table.Clock.Now + int64(delayedPollInterval)*int64(1+len(d.byQueue)/maxQueuesPerPoll)
	}
}

// correct moves a queue's size into the range that a poll proves. A message in handover can be in both ledgers.
func (d *DelayedSizes) correct(name string, polled wire.DelayedCount) {
	s := d.byQueue[name]
	least := polled.Messages - polled.Returning - s.returned
	if q := d.table.Lookup(name); q != nil {
		least -= q.InHandover()
	}
	s.messages = min(max(s.messages, least), polled.Messages+s.sent)
	leastBytes := polled.Bytes - (polled.Messages-least)*(polled.Bytes/max(polled.Messages, 1)) // assumes the average size
	s.bytes = min(max(s.bytes, leastBytes), polled.Bytes+s.sentBytes)
	if s.messages == 0 && polled.Messages == 0 {
		delete(d.byQueue, name)
	}
}
