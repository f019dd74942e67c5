package drivertest

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

func (s *suite) properties() {
	info, health := s.driver.Info(), s.driver.Health()
	if info.ID != brokerID || info.Name == "" || info.Defaults.MaxRetries < 1 || info.Defaults.Concurrency < 1 {
		s.Errorf("got %+v, want the configured ID, a name and positive defaults", info)
	}
	if info.Capabilities.Delay == "" || info.Capabilities.Delay == driver.DelayFixed && info.Defaults.RetryDelay <= 0 {
		s.Errorf("got %+v, want a delay mode, and a retry delay if it is fixed", info)
	}
	s.must("Health after Open", errors.Join(health.PublishErr, health.QueryErr, s.conn.Unavailable()))
	levels := []string{protocol.DurabilityNone, protocol.DurabilityMemory, protocol.DurabilityInterval, protocol.DurabilityFsync, protocol.DurabilityReplicated}
	if got := s.driver.Durability(""); !slices.Contains(levels, got) {
		s.Errorf("got durability %q, want one of %q", got, levels)
	}
}

func (s *suite) pubSub() {
	arrived, confirmed := make(chan driver.Delivery, 8), make(chan struct{}, 1)
	s.conn.Subscribe(s.unique, func(d driver.Delivery) { arrived <- d }, func() { confirmed <- struct{}{} })
	defer s.conn.Unsubscribe(s.unique)
	next(s, "the confirmation of the subscription", confirmed)
	all := []*driver.Outgoing{newPublish("1"), newPublish("\xff")}
	for _, w := range all {
		w.Topic, w.Message.Headers = s.unique, Sample().Message.Headers
	}
	s.write(all...)
	for _, w := range all {
		s.wantSame(new(next(s, "a topic message", arrived)), w)
	}
}

func (s *suite) wantSame(got *driver.Delivery, want *driver.Outgoing) {
	s.Helper()
	if diff := Diff(got, want); diff != "" {
		s.Error(diff)
	}
}

// roundTrip checks that messages arrive unchanged and in order, and leave the queue when settled.
func (s *suite) roundTrip() {
	q := s.declare(scope.QueueName(s.unique, "route"), s.driver.Info().Capabilities.FIFO)
	all := make([]*driver.Outgoing, 20)
	for i := range all {
		sample, w := Sample(), q.publish(strings.Repeat("\x00\xff", i))
		w.Message.Headers, w.Message.Group, w.Message.Priority = sample.Message.Headers, sample.Message.Group, uint8(10*i)
		w.Segment, w.Meta.Spans, all[i] = sample.Segment, sample.Meta.Spans, w
	}
	s.write(all...)
	s.eventually(func() error {
		if n := s.conn.Backlog(); n != 0 {
			return fmt.Errorf("got a backlog of %d bytes after all confirmations, want 0", n)
		}
		return nil
	})
	q.wantDepth(int64(len(all)), 0, 0)
	c := q.consume(len(all))
	for _, w := range all {
		d := c.receive(string(w.Message.Body))
		s.wantSame(&d.Delivery, w)
		s.settle(d, true)
	}
	c.stop()
	q.wantDepth(0, 0, 0)
}

// prefetch checks that the driver fills the window and delivers nothing while it is zero. It does not
// check an upper limit, because some brokers measure their window in bytes.
func (s *suite) prefetch() {
	q := s.newQueue()
	s.write(q.publish("1"), q.publish("2"))
	c := q.consume(2)
	first, second := c.receive("1"), c.receive("2")
	s.settle(second, true)
	s.write(q.publish("3"))
	third := c.receive("3")
	c.setWindow(0)
	c.WaitIdle(s.ctx)
	s.settle(first, true)
	s.write(q.publish("4"))
	c.wantQuiet("while the window is zero")
	s.settle(third, true)
	c.setWindow(1)
	c.receive("4")
}

func (s *suite) requeue() {
	q := s.newQueue()
	w := q.publish("1")
	s.write(w)
	c := q.consume(1)
	d := c.receive("1")
	c.setWindow(0)
	d.session.Requeue(d.Tag)
	c.WaitIdle(s.ctx)
	c.setWindow(1)
	again := c.receive("1")
	s.wantSame(&again.Delivery, w)
}

// stop checks that a stopped consumer's unsettled deliveries return to the queue.
func (s *suite) stop() {
	q := s.newQueue()
	s.write(q.publish("settled"), q.publish("unsettled"))
	c := q.consume(2)
	s.settle(c.receive("settled"), true)
	d := c.receive("unsettled")
	c.stop()
	s.wantLost(c, d)
	if again := q.consume(2).receive("unsettled"); again.Message.ID != d.Message.ID {
		s.Errorf("got a redelivery with ID %s, want %s", again.Message.ID, d.Message.ID)
	}
}

func (s *suite) wantLost(c *consumer, d delivery) {
	s.Helper()
	if _, lost := c.lost.Load(d.session); !lost || !d.session.Closed() {
		s.Fatalf("got Lost called = %v and Closed = %v for an ended session, want both true", lost, d.session.Closed())
	}
	s.settle(d, false)
}

func (s *suite) topic() {
	bound, unbound := s.declare(scope.ObserverName(s.unique, "a"), false), s.declare(scope.GroupName(s.unique, "b"), false)
	publish := func(body string, to ...driver.Queue) {
		w := newPublish(body)
		w.Topic, w.To, w.KeepOrder = s.unique, to, true
		s.write(w)
	}
	if intact, err := bound.Verify(s.ctx, s.unique); !intact || err != nil {
		s.Errorf("Verify: got %v, %v, want true, nil", intact, err)
	}
	publish("both", bound.Queue, unbound.Queue)
	first, second := bound.consume(2), unbound.consume(2)
	s.settle(first.receive("both"), true)
	s.settle(second.receive("both"), true)
	second.SetTopic("")
	for range 2 {
		s.must("Unbind", unbound.Unbind(s.ctx, s.unique))
	}
	publish("one", bound.Queue)
	first.receive("one")
	second.wantQuiet("after Unbind")
}

func (s *suite) remove() {
	q := s.newQueue()
	s.write(q.publish("ready"))
	if s.driver.Info().Capabilities.DeadLetters {
		s.write(q.failed(driver.KindDeadLetter, "dead", 0))
	}
	s.must("Remove", q.Remove(s.ctx, nil))
	q.wantDepth(0, 0, 0)
}

// trim checks that the dead letters survive a Trim, and that a redrive creates the queue again.
func (s *suite) trim() {
	q := s.newQueue()
	trimmer, canTrim := q.Queue.(driver.Trimmer)
	if !canTrim {
		s.Skip("the driver does not implement driver.Trimmer")
	}
	dead := q.writeDeadLetters(1)
	s.write(q.publish("deleted with the queue"))
	for range 2 {
		s.must("Trim", trimmer.Trim(s.ctx, nil))
	}
	q.wantDepth(0, 0, 1)
	q.wantVisit(driver.Visit{}, driver.Redrive, false, dead...)
	q.consume(1).receive("0")
}

func (s *suite) unroutable() {
	q := s.newQueue()
	s.must("Remove", q.Remove(s.ctx, nil))
	if err := s.tryWrite(q.publish("dropped")); !errors.Is(err, driver.ErrUnroutable) {
		s.Errorf("writing to a deleted queue: got the error %v, want ErrUnroutable", err)
	}
}

func (s *suite) retry() {
	q := s.newQueue()
	c := q.consume(2)
	s.write(q.publish("first"))
	s.settle(c.receive("first"), true)
	w := q.failed(driver.KindRetry, "retry", time.Second)
	s.write(w)
	d := c.receive("retry")
	if early := time.Until(time.Unix(0, w.Meta.Due)); early > 0 {
		s.Errorf("got the retry %v before it was due", early)
	}
	s.wantSame(&d.Delivery, w)
}

func (s *suite) delayedDepth() {
	q := s.newQueue()
	s.write(q.publish("ready"), q.failed(driver.KindRetry, "delayed", time.Hour))
	q.wantDepth(1, 1, 0)
}

// wantStored checks the result of a browse.
func (s *suite) wantStored(q *queue, got []driver.StoredMessage, want ...*driver.Outgoing) {
	s.Helper()
	if len(got) != len(want) {
		s.Fatalf("got %d messages, want %d", len(got), len(want))
	}
	for i, w := range want {
		if m := got[i]; m.Message.ID != w.Message.ID || m.Meta.Attempt != w.Meta.Attempt || m.Meta.Queue != q.name || m.BrokerQueue == "" {
			s.Errorf("got message %s at attempt %d of queue %q in %q, want %s at attempt %d of queue %q", m.Message.ID, m.Meta.Attempt, m.Meta.Queue, m.BrokerQueue, w.Message.ID, w.Meta.Attempt, q.name)
		}
	}
}

// discardDelayed checks that the delayed messages of a queue can be discarded, and that the ready ones remain.
func (s *suite) discardDelayed() {
	q := s.newQueue()
	discarded := q.failed(driver.KindRetry, "discarded", time.Hour)
	s.write(q.publish("ready"), discarded)
	q.wantDepth(1, 1, 0)
	var reported []driver.CopyID
	report := func(id driver.CopyID) { reported = append(reported, id) }
	if n, err := s.driver.PurgeDelayed(s.ctx, q.name, q.delays, report); n != 1 || err != nil {
		s.Fatalf("discarding the delayed messages: got %d, %v, want 1, nil", n, err)
	}
	want := []driver.CopyID{{Queue: q.name, ID: discarded.Message.ID, Published: discarded.Message.PublishedAt, Generation: discarded.Meta.Generation, Copy: discarded.Copy}}
	if s.driver.Info().MaxTransit > 0 && !slices.Equal(reported, want) {
		s.Errorf("got discarded copies %v, want %v", reported, want)
	}
	q.wantDepth(1, 0, 0)
	q.consume(1).receive("ready")
}

// disconnect checks that consuming and publishing resume by themselves.
func (s *suite) disconnect(cut func(*testing.T)) {
	q := s.newQueue()
	s.write(q.publish("before"))
	c := q.consume(2)
	first := c.receive("before")
	cut(s.T)
	again := c.receive("before")
	if again.session != first.session { // some client libraries reconnect within a session
		s.wantLost(c, first)
	}
	s.settle(again, true)
	s.eventually(func() error {
		if err := cmp.Or(s.conn.Unavailable(), s.driver.Health().QueryErr); err != nil {
			return err
		}
		err := s.tryWrite(q.publish("after"))
		if err != nil && !errors.Is(err, driver.ErrNotWritten) && !errors.Is(err, driver.ErrUnconfirmed) {
			s.Fatalf("got %v from a write after a disconnect, want nil, ErrNotWritten or ErrUnconfirmed", err)
		}
		return err
	})
	c.receive("after")
}
