//go:build !no_artemis

package artemis

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// sendGate keeps the refusal of one message from affecting others. Artemis refuses a message with an ERROR
// frame, which ends the connection and leaves all other frames in flight unconfirmed. The gate
// therefore lets only the frames of one group be in flight at a time. It keeps the order within each
// stream, and the streams take turns.
type sendGate struct {
	send     func(f *frame.Frame, done func(err error))
	inFlight atomic.Int64  // not guarded by mu, because send may call done before it returns
	idle     chan struct{} // signals that inFlight has reached zero

	mu      sync.Mutex
	group   any      // the group of the frames in flight
	turns   []stream // the keys of waiting
	waiting map[stream][]gatedFrame
}

// stream identifies writes that must stay in order.
type stream struct {
	destination string
	kind        driver.Kind
}

// gatedFrame is a frame with the callback for its result. Frames with equal groups may be in flight
// together.
type gatedFrame struct {
	frame *frame.Frame
	group any
	done  func(err error)
}

func newSendGate(send func(f *frame.Frame, done func(err error))) *sendGate {
	return &sendGate{send: send, idle: make(chan struct{}, 1), waiting: make(map[stream][]gatedFrame)}
}

// add sends f, or queues it until its turn.
func (g *sendGate) add(s stream, f gatedFrame) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.turns) == 0 && g.trySend(f) {
		return
	}
	if len(g.waiting[s]) == 0 {
		g.turns = append(g.turns, s)
	}
	g.waiting[s] = append(g.waiting[s], f)
}

// trySend sends f unless frames of another group are in flight. The caller holds g.mu.
func (g *sendGate) trySend(f gatedFrame) bool {
	if g.inFlight.Load() > 0 && f.group != g.group {
		return false
	}
	g.group = f.group
	g.inFlight.Add(1)
	g.send(f.frame, func(err error) {
		f.done(err)
		if g.inFlight.Add(-1) == 0 {
			driverutil.Signal(g.idle)
		}
	})
	return true
}

// fail fails all queued frames with err. Without it, each group would wait for its own failed attempt to
// reconnect.
func (g *sendGate) fail(err error) {
	g.mu.Lock()
	waiting := g.waiting
	g.turns, g.waiting = nil, make(map[stream][]gatedFrame)
	g.mu.Unlock()
	for _, frames := range waiting {
		for _, f := range frames {
			f.done(err)
		}
	}
}

// run sends the queued frames until ctx ends.
func (g *sendGate) run(ctx context.Context) {
	for {
		select {
		case <-g.idle:
			g.flush()
		case <-ctx.Done():
			return
		}
	}
}

// flush sends queued frames until the next one belongs to another group.
func (g *sendGate) flush() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for len(g.turns) > 0 {
		s := g.turns[0]
		frames, n := g.waiting[s], 0
		for n < len(frames) && g.trySend(frames[n]) {
			n++
		}
		if n == 0 {
			return
		}
		g.turns = g.turns[1:]
		if n == len(frames) {
			delete(g.waiting, s)
			continue
		}
		clear(frames[:n])
		g.turns, g.waiting[s] = append(g.turns, s), frames[n:]
	}
}
