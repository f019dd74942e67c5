package client

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// coalescerFixture is a Publisher whose connection records the messages.
type coalescerFixture struct {
	*Publisher

	t       *testing.T
	isIdle  bool
	sent    []*nats.Msg
	results map[uint64]protocol.Code // by call number
}

func newCoalescerFixture(t *testing.T) *coalescerFixture {
	t.Helper()
	const slots = 1000
	f := &coalescerFixture{t: t, results: map[uint64]protocol.Code{}}
	f.Publisher = &Publisher{c: &Client{shards: &shardCache{}, log: slog.New(slog.DiscardHandler)}, calls: make([]atomic.Pointer[call], slots), freeSlots: make(chan int, slots)}
	f.c.sender = f.Publisher
	f.coalescer = newCoalescer(func(m *nats.Msg) error {
		f.sent = append(f.sent, &nats.Msg{Subject: m.Subject, Reply: m.Reply, Data: slices.Clone(m.Data)})
		return nil
	}, func() bool { return !f.isIdle })
	return f
}

// add publishes body. The destination is the first letter of the subject.
func (f *coalescerFixture) add(producer, subject, body string) *call {
	f.t.Helper()
	n := f.last.Add(1)
	c := &call{slot: int(n), number: n, destination: subject[:1], done: func(_ *Receipt, err error) { f.results[n] = protocol.CodeOf(err) }}
	f.calls[n].Store(c)
	reply := c.replySubject(clientwire.PublishStamp{Producer: "inbox." + producer, ExpiresMs: 1}, clientwire.PublishSlot{}, false)
	if err := f.coalescer.send(c, &nats.Msg{Subject: subject, Reply: reply, Data: []byte(body)}); err != nil {
		f.t.Fatal(err)
	}
	return c
}

// summary lists the subject and first payload bytes of each sent message, with frames in brackets.
func (f *coalescerFixture) summary() (all []string) {
	for _, m := range f.sent {
		text := string(m.Data[:1])
		if _, isFrame := frame.ProducerOf(m.Reply); isFrame {
			var bodies []byte
			for p := range frame.Publishes(m.Data) {
				bodies = append(bodies, p.Body[0])
			}
			text = "[" + string(bodies) + "]"
		}
		all = append(all, m.Subject+":"+text)
	}
	return all
}

func TestCoalescer_KeepsOrderOfDestination(t *testing.T) {
	t.Parallel()
	f := newCoalescerFixture(t)
	f.add("p", "a", "1")
	f.add("p", "b", "x")
	f.add("p", "a", "2")
	f.add("p", "a", "3"+strings.Repeat(" ", maxCoalescedSize))
	f.add("p", "a", "4")
	f.add("p", "a2", "5") // a job of another namespace
	f.add("q", "a2", "6")
	f.isIdle = true
	f.add("q", "a2", "7")
	f.coalescer.flush()
	if got, want := f.summary(), []string{"a:[12]", "a:3", "a:[4]", "a2:[5]", "a2:[6]", "a2:7", "b:[x]"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestCoalescer_LimitsFrameSize(t *testing.T) {
	t.Parallel()
	f := newCoalescerFixture(t)
	for range 100 {
		f.add("p", "a", strings.Repeat("x", 1000))
	}
	f.coalescer.flush()
	for _, m := range f.sent {
		if len(m.Data) > frame.MaxPublishesSize {
			t.Errorf("got a frame of %d bytes, want at most %d", len(m.Data), frame.MaxPublishesSize)
		}
	}
	if got := strings.Count(strings.Join(f.summary(), ""), "x"); got != 100 || len(f.sent) != 4 {
		t.Errorf("got %d publishes in %d frames, want 100 in 4", got, len(f.sent))
	}
}

func TestCoalescer_SendsWithoutTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, quit := newCoalescerFixture(t), make(chan struct{})
		var running sync.WaitGroup
		running.Go(func() { f.coalescer.run(quit) })
		f.add("p", "a", "1")
		synctest.Wait()
		if got, want := f.summary(), []string{"a:[1]"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		close(quit)
		running.Wait()
	})
}

func TestPublisher_AppliesFrameRepliesToTheirCalls(t *testing.T) {
	t.Parallel()
	f := newCoalescerFixture(t)
	for _, subject := range []string{"a", "a", "b", "b"} {
		f.add("p", subject, "x")
		if f.last.Load()%2 == 0 {
			f.coalescer.flush()
		}
	}
	f.receive(&nats.Msg{Subject: f.sent[0].Reply, Header: nats.Header{protocol.HeaderStatus: {protocol.StatusNoResponders}}})
	receipts := frame.AppendReceipt(nil, "4-4", []byte(`{"seq":1}`))
	f.receive(&nats.Msg{Subject: "inbox.p.receipts", Data: frame.AppendReceipt(receipts, "3-2", []byte(`{"seq":1}`))})
	if got, want := fmt.Sprint(f.results), "map[1:UNAVAILABLE 2:UNAVAILABLE 4:]"; got != want {
		t.Errorf("got results %s, want %s", got, want)
	}
}

// The refusal of an earlier attempt must not be taken as the result of a later one.
func TestPublisher_IgnoresRefusalOfEarlierFrame(t *testing.T) {
	t.Parallel()
	f := newCoalescerFixture(t)
	c := f.add("p", "a", "x")
	f.coalescer.flush()
	if err := f.coalescer.send(c, &nats.Msg{Subject: "a", Reply: "inbox.p.2-0-1.1-1"}); err != nil {
		t.Fatal(err)
	}
	f.receive(&nats.Msg{Subject: f.sent[0].Reply, Header: nats.Header{protocol.HeaderStatus: {protocol.StatusNoResponders}}})
	if len(f.results) != 0 {
		t.Errorf("got results %v, want none", f.results)
	}
}

func TestPublisher_StopsUsingFramesThatARouterRejects(t *testing.T) {
	t.Parallel()
	f := newCoalescerFixture(t)
	f.add("p", "a", "x")
	f.coalescer.flush()
	f.receive(&nats.Msg{Subject: f.sent[0].Reply, Data: protocol.MarshalErrorBody(protocol.AsError(protocol.Errorf(protocol.CodeInvalidArgs, "invalid reply subject")))})
	if got := f.results[1]; got != protocol.CodeUnavailable || !f.framesRefused.Load() {
		t.Errorf("got %q, frames disabled: %t, want UNAVAILABLE, which is retried, and true", got, f.framesRefused.Load())
	}
}
