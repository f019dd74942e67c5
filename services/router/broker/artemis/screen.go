//go:build !no_artemis

package artemis

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// screen withholds a session's messages from the shard until their bodies are known to be unchanged, and keeps their
// order. The session's mutex guards it.
type screen struct {
	waiting []arrival
	isBusy  bool            // screenArrivals has messages, so new ones must wait behind them
	kept    map[string]bool // numbers of the messages that the session leaves unacknowledged
	first   error           // describes the first kept message
	size    int64           // bytes of the kept messages that arrived as frames
	full    error           // reports that the kept messages use up the session's window
	skipped error           // see checkSkipped
	failure error           // the reason that the last listing failed
	unseen  map[string]bool // numbers of the listed messages that had no frame at the last audit
	audited time.Time
	wake    chan struct{}
}

// arrival is a received message and the result of inspectFrame.
type arrival struct {
	held      *heldDelivery
	frame     *frame.Frame
	reason    string
	needsType bool
}

// hold reports whether the screen has taken a message. Otherwise the message can be dispatched at once.
func (s *screen) hold(a arrival) bool {
	if !s.isBusy && a.reason == "" && !a.needsType {
		return false
	}
	s.waiting, s.isBusy = append(s.waiting, a), true
	driverutil.Signal(s.wake)
	return true
}

// keep records a message that cannot be delivered.
func (s *screen) keep(queue, number, reason string) {
	if len(s.kept) == 0 {
		s.kept, s.first = make(map[string]bool), unreadableError(queue, number, reason)
	}
	s.kept[number] = true
}

// err returns the reason that the screen withholds messages indefinitely, or nil.
func (s *screen) err() error {
	if s.failure == nil && len(s.kept) > 0 {
		return cmp.Or(s.full, s.first)
	}
	return cmp.Or(s.failure, s.skipped)
}

const (
	// A listing includes every unsettled message, so the next one waits listingRest times as long as the last one
	// took, up to maxListingRest.
	listingRest    = 2
	maxListingRest = time.Second
	// maxKept is the number of kept messages for which a session extends its window. It limits the size of a listing.
	maxKept = 1000
	// auditInterval limits how often a busy queue is searched for messages that the broker could not convert.
	auditInterval = 30 * time.Second
)

// screenArrivals dispatches or keeps the screen's messages until ctx ends.
func (x *session) screenArrivals(ctx context.Context) {
	for next := time.Now(); ctx.Err() == nil; {
		x.mu.Lock()
		n := len(x.screen.waiting)
		needsTypes := slices.ContainsFunc(x.screen.waiting, func(a arrival) bool { return a.needsType })
		x.screen.isBusy = n > 0
		x.mu.Unlock()
		switch {
		case n == 0:
			select {
			case <-x.screen.wake:
			case <-ctx.Done():
			}
		case !needsTypes:
			x.release(n, nil, nil)
		case time.Until(next) > 0:
			driverutil.Sleep(ctx, time.Until(next))
		default:
			start := time.Now()
			types, err := x.c.shard.b.bodyTypes(ctx, x.c.handle.address)
			rest := min(listingRest*time.Since(start), maxListingRest)
			if ctx.Err() != nil {
				return
			}
			if err != nil {
				rest, err = maxListingRest, fmt.Errorf("external messages in queue %s are not delivered, because their body types cannot be read: %w; "+
					"if that persists, check the management permissions, or pause the queue and remove its oldest external messages", x.c.handle.address, err)
			}
			next = time.Now().Add(rest)
			x.release(n, types, err)
		}
	}
}

// release dispatches or keeps the first n waiting messages. types and err are the result of a listing that began after
// they arrived. After an error, the messages that need a type keep waiting, and in a FIFO queue so do all later ones.
func (x *session) release(n int, types map[string]string, err error) {
	x.mu.Lock()
	if x.closed {
		x.screen.waiting = nil
		x.mu.Unlock()
		return
	}
	var left []arrival
	before := x.screen.err()
	for _, a := range x.screen.waiting[:n] {
		number := brokerID(a.frame)
		bodyType, isListed := types[number]
		switch {
		case err != nil && (a.needsType || x.fifo && len(left) > 0):
			left = append(left, a)
			continue
		case a.needsType && !isListed: // the broker has taken the message back
			continue
		case a.needsType:
			a.reason = inspectType(a.frame, bodyType)
		}
		if a.reason == "" {
			x.acceptLocked(a.held)
			continue
		}
		x.screen.keep(x.c.handle.address, number, a.reason)
		x.extendWindow(a.held.size)
	}
	if rules := x.skipped.with(nonFiniteRules(left)...); len(rules) > len(x.skipped) && len(x.renew) == 0 {
		x.renew <- rules
	}
	x.screen.waiting, x.screen.failure = slices.Concat(left, x.screen.waiting[n:]), err
	if now := x.screen.err(); !errors.Is(now, before) {
		x.c.shard.b.reportUnreadable(x.c.handle.address, now)
	}
	x.adjust()
	x.dispatchAndUnlock(x.takeBatchLocked())
}

// extendWindow makes up for a kept message of the given size, or reports that it cannot. x.mu must be held.
func (x *session) extendWindow(size int64) {
	s := &x.screen
	s.size += 2 * size // twice, because the size is an estimate
	switch {
	case !x.fifo && len(s.kept) <= maxKept:
		x.credit = max(0, x.credit-2*size)
	case s.full == nil && (!x.fifo || s.size >= fifoWindowBytes):
		s.full = fmt.Errorf("queue %s has so many undeliverable messages that they can stop all later ones: %w", x.c.handle.address, s.first)
	}
}

// audit finds the messages that the broker has assigned to the session but could not convert to a frame. These are the
// ones without a frame in two audits. The queue must have no other consumers.
func (x *session) audit(ctx context.Context, isIdle bool) error {
	if !isIdle && time.Since(x.screen.audited) < auditInterval {
		return nil
	}
	x.screen.audited = time.Now() // only the caller's goroutine uses it
	listed, err := x.c.shard.b.bodyTypes(ctx, x.c.handle.address)
	if err != nil {
		return err
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, a := range x.screen.waiting {
		delete(listed, brokerID(a.frame))
	}
	unseen := make(map[string]bool)
	for number := range listed {
		switch {
		case x.deliveries[number] != nil:
		case x.screen.unseen[number]:
			x.screen.keep(x.c.handle.address, number, "compressed or of a type that Artemis cannot convert to STOMP")
		default:
			unseen[number] = true
		}
	}
	x.screen.unseen = unseen
	return nil
}

// screenErr returns the reason that the session withholds messages indefinitely, or nil.
func (x *session) screenErr() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.screen.err()
}

// reportUnreadable sets the warning about a queue's undeliverable messages, or clears it if err is nil.
func (b *Broker) reportUnreadable(queue string, err error) {
	var warnings []string
	if err != nil {
		warnings = []string{err.Error()}
	}
	b.SetWarnings(b.Log, "unreadable in "+queue, warnings...)
}
