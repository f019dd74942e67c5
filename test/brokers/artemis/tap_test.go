//go:build integration

package artemis_test

import (
	"fmt"
	"io"
	"maps"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// frameCodec reads and writes STOMP frames. A heartbeat is a nil frame.
var frameCodec = harness.Codec[*frame.Frame]{
	Reader: func(from io.Reader) func() (*frame.Frame, error) { return frame.NewReader(from).Read },
	Writer: func(to io.Writer) func(*frame.Frame) error { return frame.NewWriter(to).Write },
}

// wiretap records the frames between a mesh and Artemis.
type wiretap struct {
	*harness.Wiretap[*frame.Frame, *tappedConn]

	target        *url.URL
	discardFrames bool                    // do not record frames
	match         func(*frame.Frame) bool // the matched channel is closed when this returns true for a frame
	matched       chan struct{}
}

// proxiedConn is one connection through the wiretap.
type proxiedConn = harness.TappedConn[*frame.Frame, *tappedConn]

// tappedConn is the state of one connection through the wiretap.
type tappedConn struct {
	tap          *wiretap
	frames       []*frame.Frame    // both directions, in arrival order
	open         map[string]string // subscription of each unacknowledged delivery, by message-id
	stale        []string          // frames that the broker would reject with an ERROR
	connected    bool              // the broker has sent CONNECTED
	rejected     bool              // the broker has sent ERROR
	disconnected bool              // the client has sent DISCONNECT
}

// OnFrame records a frame, tracks unacknowledged deliveries and notes frames that the broker would
// reject.
func (c *tappedConn) OnFrame(f *frame.Frame) {
	if f == nil {
		return
	}
	if !c.tap.discardFrames {
		c.frames = append(c.frames, f)
	}
	if c.tap.match != nil && c.tap.match(f) {
		close(c.tap.matched)
		c.tap.match = nil
	}
	if c.disconnected && f.Command != frame.RECEIPT && f.Command != frame.MESSAGE {
		c.stale = append(c.stale, f.Command+" after DISCONNECT")
	}
	switch f.Command {
	case frame.CONNECTED:
		c.connected = true
	case frame.ERROR:
		c.rejected = true
	case frame.MESSAGE:
		c.open[f.Header.Get(frame.MessageId)] = f.Header.Get(frame.Subscription)
	case frame.ACK:
		id := f.Header.Get(frame.MessageId)
		if c.open[id] != f.Header.Get(frame.Subscription) {
			c.stale = append(c.stale, "ACK of "+id)
		}
		delete(c.open, id)
	case frame.DISCONNECT:
		c.disconnected = true
	}
}

// Violations describes the frames that the broker would reject with an ERROR.
func (c *tappedConn) Violations() []string { return c.stale }

func newTap(t *testing.T, server *live.Artemis) *wiretap {
	t.Helper()
	target, err := url.Parse(server.URL())
	if err != nil {
		t.Fatal(err)
	}
	p := &wiretap{target: target}
	p.Wiretap = harness.NewWiretap(t, target.Host, frameCodec, func() *tappedConn { return &tappedConn{tap: p, open: map[string]string{}} })
	return p
}

// url returns the broker URL that leads through the wiretap.
func (p *wiretap) url() string {
	at := *p.target
	at.Host = p.Address()
	return at.String()
}

// locked runs f while no frame is forwarded.
func (p *wiretap) locked(f func()) {
	p.WithConns(func([]*proxiedConn) { f() })
}

// forceRedelivery makes the broker redeliver a queue's unacknowledged messages to the same
// subscription.
func (p *wiretap) forceRedelivery(t *testing.T, destination string) {
	t.Helper()
	c, subscribe := p.subscription(destination)
	if c == nil {
		t.Fatalf("no subscription to %s", destination)
	}
	for _, f := range []*frame.Frame{frame.New(frame.UNSUBSCRIBE, frame.Id, subscribe.Header.Get(frame.Id)), subscribe} {
		if err := c.Send(f); err != nil {
			t.Fatal(err)
		}
	}
}

// subscription returns the newest subscription to a queue. It marks the subscription's
// unacknowledged deliveries as stale, so that acknowledging one counts as a violation.
func (p *wiretap) subscription(destination string) (at *proxiedConn, subscribe *frame.Frame) {
	p.WithConns(func(all []*proxiedConn) {
		for _, c := range all {
			for _, f := range c.Hook.frames {
				if f.Command == frame.SUBSCRIBE && f.Header.Get(frame.Destination) == destination {
					at, subscribe = c, f
				}
			}
		}
		if at != nil {
			id := subscribe.Header.Get(frame.Id)
			maps.DeleteFunc(at.Hook.open, func(_, subscription string) bool { return subscription == id })
		}
	})
	return at, subscribe
}

// forceClose makes the broker send an ERROR frame on every established connection, by acknowledging an
// unknown message on each. It returns when the mesh has closed those connections.
func (p *wiretap) forceClose(t *testing.T) {
	t.Helper()
	var established []*proxiedConn
	p.WithConns(func(all []*proxiedConn) {
		for _, c := range all {
			if !c.Ended && c.Hook.connected {
				established = append(established, c)
			}
		}
	})
	for _, c := range established {
		if err := c.Send(frame.New(frame.ACK, frame.Subscription, "0", frame.MessageId, "0,0")); err != nil {
			t.Logf("the connection has already ended: %v", err)
		}
	}
	harness.Await(t, "the connections to end", func() (ended bool) {
		p.locked(func() {
			ended = !slices.ContainsFunc(established, func(c *proxiedConn) bool { return !c.Ended })
		})
		return ended
	})
}

// holdNext withholds the next SEND frame that matches the predicate or, if command is RECEIPT, the
// receipt for that SEND. The returned channel is closed when the frame is withheld.
func (p *wiretap) holdNext(command string, which func(*frame.Frame) bool) <-chan struct{} {
	stopped := make(chan struct{})
	var sender *proxiedConn
	receipt, done := "", false
	p.Drop(func(c *proxiedConn, f *frame.Frame) bool {
		if f == nil || done {
			return false
		}
		if f.Command == frame.SEND && which(f) {
			sender, receipt = c, f.Header.Get(frame.Receipt)
		}
		if f.Command != command || c != sender || f.Header.Get(frame.Receipt)+f.Header.Get(frame.ReceiptId) != receipt {
			return false
		}
		close(stopped)
		done = true
		return true
	})
	return stopped
}

func (p *wiretap) stopRecording() { p.locked(func() { p.discardFrames = true }) }

// notifyOn returns a channel that is closed when the next matching frame passes.
func (p *wiretap) notifyOn(which func(*frame.Frame) bool) <-chan struct{} {
	result := make(chan struct{})
	p.locked(func() { p.match, p.matched = which, result })
	return result
}

// frames returns the recorded frames of all connections that have one of the given commands.
func (p *wiretap) frames(commands ...string) (found []*frame.Frame) {
	p.WithConns(func(all []*proxiedConn) {
		for _, c := range all {
			for _, f := range c.Hook.frames {
				if slices.Contains(commands, f.Command) {
					found = append(found, f)
				}
			}
		}
	})
	return found
}

// awaitDeliveries waits until the broker has sent n messages of a queue in total, including redeliveries.
func (p *wiretap) awaitDeliveries(t *testing.T, queue string, n int) {
	t.Helper()
	isOther := func(f *frame.Frame) bool { return !strings.HasSuffix(f.Header.Get(frame.Destination), queue) }
	harness.Await(t, fmt.Sprint(n, " deliveries of ", queue), func() bool { return len(slices.DeleteFunc(p.frames(frame.MESSAGE), isOther)) >= n })
}

// interruptedConns returns the number of connections that the broker ended with an ERROR frame while
// they had an unacknowledged delivery.
func (p *wiretap) interruptedConns() (n int) {
	p.WithConns(func(all []*proxiedConn) {
		for _, c := range all {
			if c.Hook.rejected && len(c.Hook.open) > 0 {
				n++
			}
		}
	})
	return n
}

// abortedConns returns the number of connections that ended without a DISCONNECT.
func (p *wiretap) abortedConns() (n int) {
	p.WithConns(func(all []*proxiedConn) {
		for _, c := range all {
			if c.Ended && !c.Hook.disconnected {
				n++
			}
		}
	})
	return n
}
