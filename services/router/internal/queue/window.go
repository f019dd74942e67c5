package queue

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

const (
	// deliveryOverhead is added to the size of each delivery, so that a window also limits the number
	// of small ones.
	deliveryOverhead = 512
	// wastePeriod is how long a delivery that no worker completed still counts toward a window.
	wastePeriod = time.Second
	// windowLogInterval is the minimum time between two log lines about one full window.
	windowLogInterval = time.Minute
)

// window limits the bytes that a shard has in flight to all workers of one user. All deliveries and
// publish receipts of a router share one NATS connection. Without a window, one large message to
// thousands of subscribers would put gigabytes ahead of every other user's traffic.
//
// A nil window has no limit.
type window struct {
	table   *Table
	user    string
	bytes   int64
	waiting []*Consumer // refused since the last release, in that order
	nextLog int64
	// wasted is the part of bytes that Waste has added. It is released at wastedUntil.
	wasted, wastedUntil int64
}

// windowOf returns the window of a worker's user, or nil if the worker has no user.
func (tb *Table) windowOf(w *workers.Worker) *window {
	user, _ := clientwire.SplitWorker(w.ID)
	if user == protocol.LocalUser {
		return nil
	}
	if tb.windows[user] == nil {
		tb.windows[user] = &window{table: tb, user: user}
	}
	return tb.windows[user]
}

// admits reports whether c may receive another delivery, which can exceed the limit by its own size.
// If not, c's queue is dispatched again when a delivery of the same user ends.
func (w *window) admits(c *Consumer) bool {
	if w == nil {
		return true
	}
	limit := c.Worker.WindowBytes.Load()
	if limit == 0 || w.bytes < limit {
		return true
	}
	if !c.awaitsWindow {
		c.awaitsWindow = true
		w.waiting = append(w.waiting, c)
	}
	if now := w.table.Clock.Now; now >= w.nextLog {
		w.nextLog = now + int64(windowLogInterval)
		w.table.Log.Warn("deliveries are waiting because their user has reached its limit in_flight_mib; raise it with `waybill user limits`",
			"user", w.user, "queue", c.Source.Name, "in_flight_mib", limit>>20)
	}
	return false
}

// forget removes a consumer that has unsubscribed from the waiting ones.
func (w *window) forget(c *Consumer) {
	if c.awaitsWindow {
		c.awaitsWindow = false
		w.waiting = slices.DeleteFunc(w.waiting, func(other *Consumer) bool { return other == c })
	}
}

// isHalfFull reports whether c's user has at least half of its limit in flight.
func (w *window) isHalfFull(c *Consumer) bool {
	if w == nil {
		return false
	}
	limit := c.Worker.WindowBytes.Load()
	return limit > 0 && 2*w.bytes >= limit
}

// Waste counts a delivery of e toward the user's window for up to wastePeriod after it has ended. It
// is for deliveries that were requeued or timed out. Those can end without the worker reading them,
// so a router would otherwise repeat them as fast as it can send.
func (c *Consumer) Waste(e *broker.Entry) {
	w := c.window
	if w == nil {
		return
	}
	if w.wasted == 0 {
		w.wastedUntil = w.table.Clock.Now + int64(wastePeriod)
		w.table.wasting = append(w.table.wasting, w)
	}
	size := int64(e.Size) + deliveryOverhead
	w.bytes, w.wasted = w.bytes+size, w.wasted+size
}

// releaseWaste releases the wasted bytes whose period has ended.
func (tb *Table) releaseWaste() {
	for len(tb.wasting) > 0 && tb.wasting[0].wastedUntil <= tb.Clock.Now {
		w := tb.wasting[0]
		w.release(w.wasted)
		w.wasted, tb.wasting = 0, tb.wasting[1:]
	}
}

func (w *window) release(size int64) {
	w.bytes -= size
	for _, waiting := range w.waiting {
		waiting.awaitsWindow = false
		w.table.MarkDispatchable(waiting.Source)
	}
	clear(w.waiting)
	w.waiting = w.waiting[:0]
}
