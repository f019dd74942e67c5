//go:build integration

package artemis_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// stall imitates an Artemis that has registered a copy's duplicate id but has not enqueued the
// copy: it holds the first matching SEND, and confirms and drops a repeat with the same id.
type stall struct {
	held, resent chan struct{}
	first        *frame.Frame
	conn         *harness.TappedConn[*frame.Frame, *tappedConn] // the connection of the repeat
}

func stallFirstCopy(t *testing.T, tap *wiretap, match func(*frame.Frame) bool) *stall {
	t.Helper()
	s := &stall{held: make(chan struct{}), resent: make(chan struct{})}
	tap.Drop(func(c *harness.TappedConn[*frame.Frame, *tappedConn], f *frame.Frame) bool {
		if f == nil || f.Command != frame.SEND || s.conn != nil || !match(f) {
			return false
		}
		if s.first == nil {
			s.first = f
			close(s.held)
			return true
		}
		s.conn = c
		defer close(s.resent)
		if id := f.Header.Get("_AMQ_DUPL_ID"); id == "" || id != s.first.Header.Get("_AMQ_DUPL_ID") {
			return false
		}
		if err := c.Reply(frame.New(frame.RECEIPT, frame.ReceiptId, f.Header.Get(frame.Receipt))); err != nil {
			t.Error(err)
		}
		return true
	})
	return s
}

// cut drops the connections once the first copy is held, and waits for the repeat.
func (s *stall) cut(t *testing.T, tap *wiretap) {
	t.Helper()
	harness.Receive(t, "the first copy", s.held)
	tap.Cut()
	tap.Restore()
	harness.Receive(t, "the re-sent copy", s.resent)
}

func (s *stall) release(t *testing.T) {
	t.Helper()
	s.first.Header.Del(frame.Receipt)
	if err := s.conn.Send(s.first); err != nil {
		t.Fatal(err)
	}
}

// stalledRetryCopy checks that all 30 messages are handled while the first retry copy is still
// invisible, so that retiring the broker cannot abandon one, and that the late copy is dropped.
func stalledRetryCopy(t *testing.T, server *live.Artemis) {
	const messages = 30
	tap := newTap(t, server)
	p := newFixture(t, server, tap.url())
	s := stallFirstCopy(t, tap, func(f *frame.Frame) bool { return f.Header.Get(protocol.HeaderAttempt) == "2" })
	handled := make(chan string, 2*messages)
	p.handle("stalled", "retry", func(_ context.Context, d *client.Delivery) error {
		if d.Attempt == 1 {
			return errFails
		}
		handled <- d.ID
		return nil
	}, client.Backoff(50*time.Millisecond))
	p.publish(client.Queue("stalled", "retry"), "stalled")
	s.cut(t, tap)
	p.mesh.PublishNumbers(p.client, client.Queue("stalled", "retry"), messages-1)
	for seen := map[string]bool{}; len(seen) < messages; {
		seen[harness.Receive(t, "all 30 messages", handled)] = true
	}
	p.awaitDrained("stalled/retry")
	acknowledged := tap.notifyOn(func(f *frame.Frame) bool { return f.Command == frame.ACK })
	s.release(t)
	harness.Receive(t, "the late copy to be acknowledged", acknowledged)
	if len(handled) != 0 {
		t.Errorf("got %d duplicate deliveries, want 0", len(handled))
	}
}

// stalledDeadLetter checks that the original stays in its queue until the dead letter is visible.
func stalledDeadLetter(t *testing.T, server *live.Artemis) {
	tap := newTap(t, server)
	p := newFixture(t, server, tap.url())
	s := stallFirstCopy(t, tap, func(f *frame.Frame) bool { return strings.HasSuffix(f.Header.Get(frame.Destination), ".dlq") })
	p.handle("stalled", "dead", func(context.Context, *client.Delivery) error { return client.Reject(errFails) })
	p.publish(client.Queue("stalled", "dead"), "x")
	s.cut(t, tap)
	harness.Wait(t, time.Second) // the duration of the stall
	if got := server.Depth(t, "stalled/dead"); got != 1 {
		t.Errorf("got %d originals while the dead letter is invisible, want 1", got)
	}
	s.release(t)
	p.awaitSettled("stalled", "dead", 1)
}
