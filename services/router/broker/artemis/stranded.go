//go:build !no_artemis

package artemis

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// A message is stranded when the broker leaves it assigned to a disconnected consumer, which can
// happen if the connection drops during the delivery. The message counts as delivered and is not
// redelivered until the broker restarts. Each session therefore inherits the previous session's
// deliveries and dispatches from memory those that the broker does not redeliver.

const (
	// strandedAfter is how long to wait for a redelivery before querying the broker for the
	// message. strandedRecheck is the shorter wait for messages that were already found stranded.
	strandedAfter       = 3 * time.Second
	strandedRecheck     = 300 * time.Millisecond
	maxStrandedInterval = time.Minute
	strandedBatchSize   = 100 // messages located per check
)

// unsettled returns the deliveries that the next session should expect, in order. These are all
// deliveries if the connection was lost, and otherwise only the stranded and still expected ones.
func (x *session) unsettled(lost bool) []*heldDelivery {
	x.mu.Lock()
	defer x.mu.Unlock()
	left := slices.Collect(maps.Values(x.expected))
	for _, h := range x.deliveries {
		if (lost || h.stranded) && h.delivery.Own {
			left = append(left, h)
		}
	}
	slices.SortFunc(left, bySeq)
	return left
}

func bySeq(a, b *heldDelivery) int { return cmp.Compare(a.seq, b.seq) }

// expect records the deliveries left over from the previous session.
func (x *session) expect(left []*heldDelivery) {
	x.expected = make(map[string]*heldDelivery, len(left))
	for _, h := range left {
		x.lastSeq++
		x.expected[messageNumber(h.delivery.Tag)] = &heldDelivery{delivery: h.delivery, seq: x.lastSeq, stranded: h.stranded}
	}
}

// recoverStranded checks the expected messages until each has arrived, is known to be removed, or
// has been delivered from memory.
func (x *session) recoverStranded(ctx context.Context) {
	var before []*heldDelivery
	twice := false
	for wait := strandedRecheck; driverutil.Sleep(ctx, wait); wait = min(max(strandedAfter, 2*wait), maxStrandedInterval) {
		missing := x.missing()
		if len(missing) == 0 {
			return
		}
		fresh := slices.ContainsFunc(missing, func(h *heldDelivery) bool { return !h.stranded })
		if fresh && !slices.Equal(before, missing) {
			before, twice, wait = missing, false, 0
			continue
		}
		found, err := x.locate(ctx, missing)
		switch {
		case fresh && found == locationStranded && !twice: // check again, because the broker may be about to requeue them
			twice, wait = true, 0
		case err != nil:
			x.c.shard.b.Log.Debug("failed to locate messages delivered before the connection was lost", "queue", x.c.handle.address, "error", err)
		case found == locationRemoved:
			x.stopExpecting(missing)
		case found == locationStranded:
			if fresh {
				x.c.shard.b.Log.Warn("messages are stranded on a disconnected consumer; delivering them from memory", "queue", x.c.handle.address, "messages", len(missing))
			}
			x.deliverFromMemory(missing)
		}
	}
}

func (x *session) missing() []*heldDelivery {
	x.mu.Lock()
	defer x.mu.Unlock()
	all := slices.SortedFunc(maps.Values(x.expected), bySeq)
	return all[:min(len(all), strandedBatchSize)]
}

type location int

const (
	locationUnknown  location = iota // some may be in the queue or with another consumer
	locationRemoved                  // deleted, or the acknowledgment reached the broker before the connection was lost
	locationStranded                 // counted as delivered, but no consumer has them
)

// locate determines the location of messages that have not been redelivered.
func (x *session) locate(ctx context.Context, missing []*heldDelivery) (location, error) {
	b, address := x.c.shard.b, x.c.handle.address
	n, err := b.numbers(ctx, []request{barrierRequest(address)},
		request{resource: onQueue(address), operation: "countMessages", arguments: []any{withIDs(missing)}},
		request{resource: onQueue(address), attribute: deliveringCount},
		request{resource: onQueue(address), attribute: consumerCount},
	)
	if err != nil {
		return locationUnknown, err
	}
	waiting, delivered, consumers := n[0], n[1], n[2]
	known, subscriptions := x.accounted()
	orphaned := delivered - known
	switch {
	case waiting > 0 || consumers != subscriptions:
		return locationUnknown, nil
	case orphaned >= int64(len(missing)):
		return locationStranded, nil
	case orphaned <= 0:
		return locationRemoved, nil
	}
	return locationUnknown, nil
}

// withIDs returns a selector for the given messages, which must have been written by Waybill.
func withIDs(all []*heldDelivery) string {
	ids := make([]string, len(all))
	for i, h := range all {
		ids[i] = "'" + h.delivery.Message.ID.String() + "'"
	}
	return "hyphenated_props:" + protocol.HeaderMessageID + " IN (" + strings.Join(ids, ",") + ")"
}

// accounted returns how many of the broker's delivered messages the session can account for, and
// its number of subscriptions.
func (x *session) accounted() (messages, subscriptions int64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	return int64(len(x.deliveries)) + x.c.shard.b.settledStranded.count(x.c.handle.address), int64(len(x.subs))
}

// stopExpecting removes messages from the expected set.
func (x *session) stopExpecting(all []*heldDelivery) {
	x.mu.Lock()
	for _, h := range all {
		if number := messageNumber(h.delivery.Tag); x.expected[number] == h {
			delete(x.expected, number)
		}
	}
	x.dispatchAndUnlock(x.takeBatchLocked())
}

// deliverFromMemory dispatches stranded messages from the previous session's copies.
func (x *session) deliverFromMemory(all []*heldDelivery) {
	x.mu.Lock()
	for _, h := range all {
		number := messageNumber(h.delivery.Tag)
		if x.closed || x.expected[number] != h {
			continue
		}
		delete(x.expected, number)
		h.stranded = true
		x.deliveries[number] = h
		x.enqueueLocked(h.delivery)
	}
	x.dispatchAndUnlock(x.takeBatchLocked())
}

// settledStranded holds the stranded messages that were settled from memory. The broker redelivers
// them after a restart.
type settledStranded struct {
	mu  sync.Mutex
	all map[string]map[string]protocol.MessageID // by queue and broker message number
}

func (g *settledStranded) add(queue, number string, id protocol.MessageID) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.all == nil {
		g.all = make(map[string]map[string]protocol.MessageID)
	}
	if g.all[queue] == nil {
		g.all[queue] = make(map[string]protocol.MessageID)
	}
	g.all[queue][number] = id
}

// take reports whether a message is in the set, and removes it.
func (g *settledStranded) take(queue, number string, id protocol.MessageID) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	was, ok := g.all[queue][number]
	if ok {
		delete(g.all[queue], number)
	}
	return ok && was == id
}

func (g *settledStranded) count(queue string) int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return int64(len(g.all[queue]))
}

// deleteQueue removes the state of a deleted queue.
func (g *settledStranded) deleteQueue(queue string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.all, queue)
}

// strandedSample is a snapshot of a queue. Two equal samples show that the queue was idle between
// them.
type strandedSample struct {
	session  *session
	seq      uint64
	orphaned int64 // messages counted as delivered that no consumer has
}

// reportStranded warns about stranded messages that cannot be delivered from memory, because a
// program other than Waybill wrote them or the router that received them has stopped. It warns only
// if a queue's current sample equals its previous one in samples.
func (b *Broker) reportStranded(ctx context.Context, queues []string, samples map[string]strandedSample) error {
	requests := make([]request, 0, 2*len(queues))
	for _, q := range queues {
		requests = append(requests, request{resource: onQueue(q), attribute: deliveringCount}, request{resource: onQueue(q), attribute: consumerCount})
	}
	n, err := b.numbers(ctx, nil, requests...)
	if err != nil {
		return err
	}
	for i, q := range queues {
		delivered, consumers := n[2*i], n[2*i+1]
		now, subscriptions := strandedSample{orphaned: delivered - b.settledStranded.count(q)}, int64(0)
		if x := b.sessions.Get(q); x != nil {
			now.session, now.seq = x, x.currentSeq()
			known, all := x.accounted()
			now.orphaned, subscriptions = delivered-known, all
		}
		before := samples[q]
		delete(samples, q)
		if now.orphaned <= 0 || consumers != subscriptions {
			b.SetWarnings(b.Log, strandedSourcePrefix+q)
			continue
		}
		if samples[q] = now; now == before {
			b.SetWarnings(b.Log, strandedSourcePrefix+q, fmt.Sprintf("queue %s has %d stranded messages that count as delivered but have no consumer, which can follow a lost connection; restart the broker to redeliver them", q, now.orphaned))
		}
	}
	return nil
}

func (x *session) currentSeq() uint64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.lastSeq
}

const strandedSourcePrefix = "stranded in "
