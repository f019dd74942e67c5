//go:build integration

package artemis_test

import (
	"io"
	"maps"
	"net/url"
	"slices"
	"testing"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// wire reads and writes STOMP; a heart-beat is no frame.
var wire = harness.Wire[*frame.Frame]{
	Reader: func(from io.Reader) func() (*frame.Frame, error) { return frame.NewReader(from).Read },
	Writer: func(to io.Writer) func(*frame.Frame) error { return frame.NewWriter(to).Write },
}

// wiretap hears what is said between a mesh and Artemis.
type wiretap struct {
	*harness.Wiretap[*frame.Frame, *call]

	target  *url.URL
	forgets bool                    // the frames that it has heard
	waiting func(*frame.Frame) bool // what somebody wants to hear
	told    chan struct{}
}

// call is one connection.
type call struct {
	tap    *wiretap
	frames []*frame.Frame    // the client's and the broker's, as they came
	open   map[string]string // subscriptions of deliveries by the id that acknowledges them
	stale  []string          // what the broker answers with an ERROR
	left   bool              // the client has said that it goes
}

// Hear implements harness.Ear.
func (c *call) Hear(f *frame.Frame) {
	if f == nil {
		return
	}
	if !c.tap.forgets {
		c.frames = append(c.frames, f)
	}
	if c.tap.waiting != nil && c.tap.waiting(f) {
		close(c.tap.told)
		c.tap.waiting = nil
	}
	if c.left && f.Command != frame.RECEIPT && f.Command != frame.MESSAGE {
		c.stale = append(c.stale, f.Command+" after it had taken leave")
	}
	switch f.Command {
	case frame.MESSAGE:
		c.open[f.Header.Get(frame.Ack)] = f.Header.Get(frame.Subscription)
	case frame.ACK:
		id := f.Header.Get(frame.Id)
		if c.open[id] == "" {
			c.stale = append(c.stale, "ACK of "+id)
		}
		delete(c.open, id)
	case frame.DISCONNECT:
		c.left = true
	}
}

// Stale implements harness.Ear.
func (c *call) Stale() []string { return c.stale }

func newTap(t *testing.T, server *live.Artemis) *wiretap {
	t.Helper()
	target, err := url.Parse(server.URL())
	if err != nil {
		t.Fatal(err)
	}
	p := &wiretap{target: target}
	p.Wiretap = harness.NewWiretap(t, target.Host, wire, func() *call { return &call{tap: p, open: map[string]string{}} })
	return p
}

// url is that of the broker, through the tap.
func (p *wiretap) url() string {
	at := *p.target
	at.Host = p.Address()
	return at.String()
}

// locked has f done while nothing passes.
func (p *wiretap) locked(f func()) { p.Calls(func([]*harness.Call[*frame.Frame, *call]) { f() }) }

// reissue has the broker take back what it has delivered from a queue, and deliver
// it again to the same subscription.
func (p *wiretap) reissue(t *testing.T, destination string) {
	t.Helper()
	c, subscribe := p.subscription(destination)
	if c == nil {
		t.Fatalf("nobody is subscribed to %s", destination)
	}
	for _, f := range []*frame.Frame{frame.New(frame.UNSUBSCRIBE, frame.Id, subscribe.Header.Get(frame.Id)), subscribe} {
		if err := c.Send(f); err != nil {
			t.Fatal(err)
		}
	}
}

// subscription is the newest to a queue, of which nothing may be acknowledged any
// more.
func (p *wiretap) subscription(destination string) (at *harness.Call[*frame.Frame, *call], subscribe *frame.Frame) {
	p.Calls(func(all []*harness.Call[*frame.Frame, *call]) {
		for _, c := range all {
			for _, f := range c.Ear.frames {
				if f.Command == frame.SUBSCRIBE && f.Header.Get(frame.Destination) == destination {
					at, subscribe = c, f
				}
			}
		}
		if at != nil {
			id := subscribe.Header.Get(frame.Id)
			maps.DeleteFunc(at.Ear.open, func(_, subscription string) bool { return subscription == id })
		}
	})
	return at, subscribe
}

// stop keeps back the next of such messages on its way to the broker, or its receipt,
// and says so.
func (p *wiretap) stop(command string, which func(*frame.Frame) bool) <-chan struct{} {
	stopped := make(chan struct{})
	var sender *harness.Call[*frame.Frame, *call]
	receipt, done := "", false
	p.Hold(func(c *harness.Call[*frame.Frame, *call], f *frame.Frame) bool {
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

// forget has the tap not keep frames.
func (p *wiretap) forget() { p.locked(func() { p.forgets = true }) }

// heard is closed when the next such frame comes by.
func (p *wiretap) heard(which func(*frame.Frame) bool) <-chan struct{} {
	told := make(chan struct{})
	p.locked(func() { p.waiting, p.told = which, told })
	return told
}

// frames are those of these commands, of all connections.
func (p *wiretap) frames(commands ...string) (found []*frame.Frame) {
	p.Calls(func(all []*harness.Call[*frame.Frame, *call]) {
		for _, c := range all {
			for _, f := range c.Ear.frames {
				if slices.Contains(commands, f.Command) {
					found = append(found, f)
				}
			}
		}
	})
	return found
}

// torn is how many connections ended of which the mesh has not taken leave.
func (p *wiretap) torn() (n int) {
	p.Calls(func(all []*harness.Call[*frame.Frame, *call]) {
		for _, c := range all {
			if c.Ended && !c.Ear.left {
				n++
			}
		}
	})
	return n
}
