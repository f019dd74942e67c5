//go:build !no_artemis

package artemis

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Artemis can remove a disconnected consumer before it has requeued that consumer's messages, so the next
// consumer may receive newer messages first. A session of a FIFO queue therefore expects the previous session's
// deliveries, and dispatches nothing until each has been redelivered or has left the queue.

const (
	// redeliveryWait is how long to wait for a redelivery before querying the broker for the message. The
	// interval doubles up to maxRedeliveryWait.
	redeliveryWait    = 3 * time.Second
	maxRedeliveryWait = time.Minute
	missingBatchSize  = 100 // messages per query
)

// unsettled returns the deliveries that the next session of a FIFO queue should expect, in order. These are
// the deliveries that are still expected and, if the connection was lost, the session's own.
func (x *session) unsettled(lost bool) []*heldDelivery {
	x.mu.Lock()
	defer x.mu.Unlock()
	left := slices.Collect(maps.Values(x.expected))
	for _, h := range x.deliveries {
		if lost && x.fifo && h.delivery.Own {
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
		x.expected[messageNumber(h.delivery.Tag)] = &heldDelivery{delivery: h.delivery, seq: x.lastSeq}
	}
}

// awaitRedeliveries returns when each expected message has arrived or is known to be removed, or when ctx ends.
func (x *session) awaitRedeliveries(ctx context.Context) {
	delays := driverutil.NewBackoff(redeliveryWait, maxRedeliveryWait)
	for before := x.missing(); len(before) > 0 && driverutil.Sleep(ctx, delays.NextBackOff()); {
		if missing := x.missing(); !slices.Equal(before, missing) {
			before = missing
			delays.Reset()
			continue
		}
		removed, err := x.areRemoved(ctx, before)
		if err != nil {
			x.c.shard.b.Log.Debug("failed to locate messages delivered before the connection was lost", "queue", x.c.handle.address, "error", err)
		}
		if removed {
			x.stopExpecting(before)
			before = x.missing()
			delays.Reset()
		}
	}
}

// missing returns the oldest expected messages.
func (x *session) missing() []*heldDelivery {
	x.mu.Lock()
	defer x.mu.Unlock()
	all := slices.SortedFunc(maps.Values(x.expected), bySeq)
	return all[:min(len(all), missingBatchSize)]
}

// areRemoved reports whether none of the messages is in the queue or can be with another consumer.
func (x *session) areRemoved(ctx context.Context, missing []*heldDelivery) (bool, error) {
	b, address := x.c.shard.b, x.c.handle.address
	n, err := b.numbers(ctx, []request{barrierRequest(address)},
		request{resource: onQueue(address), operation: "countMessages", arguments: []any{withIDs(missing)}},
		request{resource: onQueue(address), attribute: deliveringCount},
		request{resource: onQueue(address), attribute: consumerCount},
	)
	if err != nil {
		return false, err
	}
	ready, delivered, consumers := n[0], n[1], n[2]
	held, subscriptions := x.accounted()
	return ready == 0 && consumers == subscriptions && delivered <= held, nil
}

// withIDs returns a selector for the given messages, which must have been written by Waybill.
func withIDs(all []*heldDelivery) string {
	ids := make([]string, len(all))
	for i, h := range all {
		ids[i] = "'" + h.delivery.Message.ID.String() + "'"
	}
	return "hyphenated_props:" + protocol.HeaderMessageID + " IN (" + strings.Join(ids, ",") + ")"
}

// accounted returns the session's numbers of unsettled deliveries and of subscriptions.
func (x *session) accounted() (messages, subscriptions int64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	return int64(len(x.deliveries) + len(x.screen.waiting) + len(x.screen.kept)), int64(len(x.subs))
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
