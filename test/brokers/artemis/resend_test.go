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
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// stall imitates an Artemis that has recorded a message's duplicate-detection id but has not yet
// enqueued the message. The message is a copy that the mesh sends to retry or dead-letter the
// original. The stall withholds the first matching SEND. If the mesh resends it with the same id,
// the stall confirms and drops the repeat.
type stall struct {
	held, resent chan struct{}
	first        *frame.Frame
	conn         *harness.TappedConn[*frame.Frame, *tappedConn] // the connection that carried the repeated SEND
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

// cut drops the connections once the first SEND is withheld, and waits for the mesh to resend it.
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

// stalledRetryCopy checks that all 30 messages are handled while the copy sent to retry the first
// one is still withheld from the queue. Otherwise, removing the seemingly empty broker could
// abandon that message. When the withheld copy finally arrives, it must be dropped as a duplicate.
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

// stalledDeadLetter checks that a rejected message stays in its queue until its copy appears in the
// dead-letter queue.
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
