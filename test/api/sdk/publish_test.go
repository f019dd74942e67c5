package sdk_test

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"go.opentelemetry.io/otel/codes"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	semconv "go.opentelemetry.io/otel/semconv/v1.43.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

var queue = client.Queue("run", "step")

func TestPublish_ReturnsReceipt(t *testing.T) {
	s := startFakeMesh(t)
	requests := make(chan *nats.Msg, 1)
	s.onPublish(func(m *nats.Msg) {
		requests <- m
		s.respond(m, protocol.PublishAck{Stream: "WAYBILL_builtin", Seq: 7, MessageID: "id", Broker: "builtin", Durability: "fsync", Listeners: 2, Duplicate: true})
	})
	ctx := trace.ContextWithSpanContext(t.Context(), trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{1}, SpanID: trace.SpanID{2}, TraceFlags: trace.FlagsSampled}))
	got, err := s.connect().Publish(ctx, queue, []byte{0, 255}, client.Header("X-Own", "ä b"), client.DedupID("d"))
	if err != nil {
		t.Fatal(err)
	}
	if want := (client.Receipt{Stream: "WAYBILL_builtin", Seq: 7, MessageID: "id", Broker: "builtin", Durability: "fsync", Listeners: 2, Duplicate: true, Handle: "queue.run.step.id"}); *got != want {
		t.Errorf("receipt %+v, want %+v", *got, want)
	}
	m := receive(t, requests)
	if m.Subject != "wb.v1.shard.0.queue.run.step" || string(m.Data) != "\x00\xff" || m.Header.Get("X-Own") != "ä b" || m.Header.Get("Nats-Msg-Id") != "d" {
		t.Errorf("published %s %v %q", m.Subject, m.Header, m.Data)
	}
	if parent := m.Header[protocol.HeaderTraceparent]; len(parent) != 1 || !strings.HasPrefix(parent[0], "00-0100") {
		t.Errorf("traceparent %q", parent)
	}
}

func TestPublish_PreservesErrorCode(t *testing.T) {
	s := startFakeMesh(t)
	s.onPublish(func(m *nats.Msg) { respondError(m, protocol.Errorf(protocol.CodeQuotaExceeded, "full")) })
	_, err := s.connect().Publish(t.Context(), queue, nil)
	wantCode(t, err, protocol.CodeQuotaExceeded)
}

func TestPublish_ValidatesBeforeSending(t *testing.T) {
	s := startFakeMesh(t)
	s.onPublish(func(m *nats.Msg) { t.Errorf("sent: %s %v", m.Subject, m.Header) })
	c := s.connect()
	publish := func(to client.Destination, opts ...client.PublishOption) error {
		_, err := c.Publish(t.Context(), to, nil, opts...)
		return err
	}
	for _, name := range []string{"", "*", ">", "a..b", "a b", "x.dlq"} {
		wantCode(t, publish(client.Queue("run", name)), protocol.CodeInvalidName)
		wantCode(t, publish(client.Queue(name, "step")), protocol.CodeInvalidName)
	}
	wantCode(t, publish(client.Destination{}), protocol.CodeInvalidArgs)
	wantCode(t, publish(queue, client.Header("NATS-Rollup", "all")), protocol.CodeReservedHeader)
	wantCode(t, publish(queue, client.Header("X-Delivery-Attempt", "3")), protocol.CodeReservedHeader)
	wantCode(t, publish(queue, client.Header("a:b", "x")), protocol.CodeInvalidArgs)
	wantCode(t, publish(queue, client.Header("a", "x\r\nb")), protocol.CodeInvalidArgs)
	wantCode(t, publish(queue, client.Header("a", " x")), protocol.CodeInvalidArgs)
	for _, mangled := range []string{"x\r\nb", "x\x00", " x", "x\t"} { // NATS would alter these values, so distinct ids could collide
		wantCode(t, publish(queue, client.DedupID(mangled)), protocol.CodeInvalidArgs)
		wantCode(t, publish(queue, client.MessageGroup(mangled)), protocol.CodeInvalidArgs)
		wantCode(t, publish(client.Job("q", "default", "f"), client.JobReceipt(mangled)), protocol.CodeInvalidArgs)
	}
	wantCode(t, publish(queue, client.DedupID(strings.Repeat("d", protocol.MaxDedupID+1))), protocol.CodeLimitExceeded)
	_, err := c.Publish(t.Context(), queue, make([]byte, 9<<20))
	wantCode(t, err, protocol.CodePayloadTooLarge)
}

func TestPublish_SendsNothingIfContextIsDone(t *testing.T) {
	s := startFakeMesh(t)
	s.onPublish(func(m *nats.Msg) {
		if string(m.Data) != "valid" {
			t.Errorf("sent: %s %v", m.Subject, m.Header)
		}
		s.respond(m, protocol.PublishAck{})
	})
	c := s.connect()
	p, err := c.NewPublisher()
	if err != nil {
		t.Fatal(err)
	}
	publishOne := func() {
		if _, err := c.Publish(t.Context(), queue, []byte("valid")); err != nil {
			t.Fatal(err)
		}
	}
	publishOne() // loads the shard count, so that later publishes do not wait for it
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	expired, stop := context.WithDeadline(t.Context(), time.Now().Add(-time.Second))
	defer stop()
	for range 32 { // a select chooses at random among its ready cases
		if _, err := c.Publish(canceled, queue, nil); !errors.Is(err, context.Canceled) {
			t.Fatalf("Publish: got %v, want %v", err, context.Canceled)
		}
		if _, err := c.PublishMany(canceled, []client.Message{{To: queue}}); !errors.Is(err, context.Canceled) {
			t.Fatalf("PublishMany: got %v, want %v", err, context.Canceled)
		}
		_, err := p.Publish(expired, client.Message{To: queue})
		wantCode(t, err, protocol.CodeTimeout)
	}
	publishOne() // its reply follows any earlier publish
}

func TestPublish_NoRouterErrorSuggestsCommand(t *testing.T) {
	t.Parallel()
	s := startFakeMesh(t)
	c := s.connect()
	s.disconnect()
	_, err := c.PublishMany(t.Context(), []client.Message{{To: queue}})
	wantCode(t, err, protocol.CodeUnavailable)
	if !strings.Contains(err.Error(), "waybill up") {
		t.Errorf("%v does not name the command", err)
	}
	_, err = c.Work(t.Context(), "run", "step", func(context.Context, *client.Delivery) error { return nil })
	wantCode(t, err, protocol.CodeUnavailable)
	_, err = client.Connect(t.Context(), "nats://127.0.0.1:0")
	wantCode(t, err, protocol.CodeUnavailable)
}

func TestPublish_TimesOutWithoutReply(t *testing.T) {
	s := startFakeMesh(t)
	s.onPublish(func(*nats.Msg) {})
	c := s.connect()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err := c.Publish(ctx, queue, nil)
	wantCode(t, err, protocol.CodeTimeout)
	p, err := c.NewPublisher(client.AckTimeout(50 * time.Millisecond))
	if err != nil {
		t.Fatal(err)
	}
	f, err := p.Publish(t.Context(), client.Message{To: queue})
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.Wait(t.Context())
	wantCode(t, err, protocol.CodeTimeout)
	wantCode(t, p.Flush(t.Context()), protocol.CodeTimeout)
	if err := p.Flush(t.Context()); err != nil {
		t.Fatalf("second Flush() = %v, want nil", err)
	}
}

// Transient errors and lost replies are retried transparently, with the same dedup id or slot and within
// one span.
func TestPublish_RetriesWithSameDedupID(t *testing.T) {
	s := startFakeMesh(t)
	spans := tracetest.NewSpanRecorder()
	c := s.connect(client.TracerProvider(sdk.NewTracerProvider(sdk.WithSpanProcessor(spans))))
	for name, first := range map[string]func(m *nats.Msg){
		"moving":    func(m *nats.Msg) { respondError(m, protocol.Errorf(protocol.CodeUnavailable, "moving")) },
		"lost":      func(*nats.Msg) { s.cut() },
		"no answer": func(*nats.Msg) {},
		"in doubt":  func(m *nats.Msg) { respondError(m, errInDoubt) },
	} {
		ids, parents := make(chan string, 100), make(chan string, 100)
		s.onPublish(func(m *nats.Msg) {
			ids <- identityOf(m)
			parents <- m.Header.Get(protocol.HeaderTraceparent)
			if len(ids) <= 1 {
				first(m)
				return
			}
			s.respond(m, protocol.PublishAck{MessageID: name, Duplicate: true})
		})
		for _, own := range []string{"", "mine"} {
			got, err := c.Publish(t.Context(), queue, nil, client.DedupID(own))
			if err != nil || got.MessageID != name || got.Duplicate != (own != "") {
				t.Fatalf("%s, %q: %+v %v", name, own, got, err)
			}
			id := <-ids
			if id == "" || own != "" && id != own {
				t.Errorf("%s, %q: unexpected dedup id %q on the first attempt", name, own, id)
			}
			for len(ids) > 0 {
				if again := <-ids; again != id {
					t.Errorf("%s, %q: published with %q and again with %q", name, own, id, again)
				}
			}
			ended := spans.Ended()
			spans.Reset()
			if len(ended) != 1 || ended[0].Status().Code == codes.Error || !slices.Contains(ended[0].Attributes(), semconv.MessagingMessageID(name)) {
				t.Fatalf("%s, %q: the spans are %v", name, own, ended)
			}
			for len(parents) > 0 {
				if parent := <-parents; !strings.Contains(parent, ended[0].SpanContext().SpanID().String()) {
					t.Errorf("%s, %q: got parent %q, want %v", name, own, parent, ended[0].SpanContext())
				}
			}
		}
	}
}

// identityOf returns the deduplication id or the publish slot of a publish.
func identityOf(m *nats.Msg) string {
	slot, _, _ := clientwire.CutPublishSlot(m.Reply)
	return m.Header.Get(protocol.HeaderDedup) + string(slot.Append(nil))
}

// The gateway calls PublishAs, which uses a new producer for each message.
func TestPublish_ReusesSlotAcrossProducersAndDestinations(t *testing.T) {
	s := startFakeMesh(t)
	s.onPublish(func(m *nats.Msg) { s.respond(m, protocol.PublishAck{MessageID: identityOf(m)}) })
	c := s.connect()
	var want clientwire.PublishSlot
	for i := range 3 {
		receipt, err := c.PublishAs(t.Context(), "alice", client.Message{To: client.Queue(token(i), "step")})
		if err != nil {
			t.Fatal(err)
		}
		got, _, _ := clientwire.CutPublishSlot(receipt.MessageID)
		want.Session, want.Number = cmp.Or(want.Session, got.Session), want.Number+1
		if got != want {
			t.Errorf("got slot %+v, want %+v", got, want)
		}
	}
}

var errInDoubt = protocol.Errorf(protocol.CodeTimeout, "connection lost before the reply")

// Once an attempt may have stored the message, the rejections of later attempts must not make Publish
// report that nothing was stored.
func TestPublish_InDoubtAttemptOverridesLaterRejection(t *testing.T) {
	s := startFakeMesh(t)
	c := s.connect()
	unavailable := protocol.Errorf(protocol.CodeUnavailable, "nothing was stored")
	for want, second := range map[protocol.Code]*protocol.Error{protocol.CodeTimeout: errInDoubt, protocol.CodeQuotaExceeded: unavailable} {
		replies := []*protocol.Error{unavailable, second, unavailable, protocol.Errorf(protocol.CodeQuotaExceeded, "the queue is full")}
		attempts := 0
		s.onPublish(func(m *nats.Msg) {
			respondError(m, replies[min(attempts, len(replies)-1)])
			attempts++
		})
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		_, err := c.Publish(ctx, queue, nil)
		cancel()
		wantCode(t, err, want)
	}
}

// TestPublish_DoesNotRetryPermanentError simulates a router that has reached its limit of
// publish slots and deduplication IDs. A publish with a slot is retried once without it. A
// publish with the caller's own ID is not retried.
func TestPublish_DoesNotRetryPermanentError(t *testing.T) {
	s := startFakeMesh(t)
	c := s.connect()
	var requests []string
	s.onPublish(func(m *nats.Msg) {
		requests = append(requests, identityOf(m))
		respondError(m, protocol.Errorf(protocol.CodeLimitExceeded, "too many ids"))
	})
	_, err := c.Publish(t.Context(), queue, nil)
	wantCode(t, err, protocol.CodeLimitExceeded)
	if len(requests) != 2 || requests[0] == "" || requests[1] != "" {
		t.Errorf("published with the ids %q", requests)
	}
	requests = nil
	_, err = c.Publish(t.Context(), queue, nil, client.DedupID("mine"))
	wantCode(t, err, protocol.CodeLimitExceeded)
	if len(requests) != 1 || requests[0] != "mine" {
		t.Errorf("published with the ids %q", requests)
	}
}

func TestPublishMany_KeepsOrderAndPerMessageErrors(t *testing.T) {
	s := startFakeMesh(t)
	var seq atomic.Uint64
	s.onPublish(func(m *nats.Msg) {
		if n := seq.Add(1); string(m.Data) == "bad" {
			respondError(m, protocol.Errorf(protocol.CodeConflict, "no"))
		} else {
			s.respond(m, protocol.PublishAck{Seq: n, MessageID: string(m.Data)})
		}
	})
	messages := make([]client.Message, 12_000)
	for i := range messages {
		messages[i] = client.Message{To: queue, Data: []byte(token(i))}
	}
	messages[6_000].Data = []byte("bad")
	messages[9_000].To = client.Queue("*", "step")
	results, err := s.connect().PublishMany(t.Context(), messages)
	wantCode(t, err, protocol.CodeConflict)
	sent := uint64(0)
	for i, r := range results {
		switch i {
		case 6_000:
			wantCode(t, r.Err, protocol.CodeConflict)
			sent++
		case 9_000:
			wantCode(t, r.Err, protocol.CodeInvalidName)
		default:
			sent++
			if r.Err != nil || r.Receipt.MessageID != token(i) || r.Receipt.Seq != sent {
				t.Fatalf("message %d: %+v %v", i, r.Receipt, r.Err)
			}
		}
	}
}

func TestPublisher_LimitsPendingPublishes(t *testing.T) {
	const window = 8
	s := startFakeMesh(t)
	held := make(chan *nats.Msg, 100)
	s.onPublish(func(m *nats.Msg) { held <- m })
	p, err := s.connect().NewPublisher(client.MaxPending(window))
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 100)
	publish := func(ctx context.Context) error {
		return p.PublishFunc(ctx, client.Message{To: queue}, func(_ *client.Receipt, err error) { done <- err })
	}
	for range window {
		if err := publish(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	wantCode(t, publish(ctx), protocol.CodeTimeout)
	first := receive(t, held)
	s.respond(first, protocol.PublishAck{})
	s.respond(first, protocol.PublishAck{}) // a duplicate reply is ignored
	if err := receive(t, done); err != nil {
		t.Fatal(err)
	}
	if err := publish(t.Context()); err != nil {
		t.Fatal(err)
	}
	flushed := make(chan error, 1)
	go func() { flushed <- p.Flush(t.Context()) }()
	for range window {
		select {
		case err := <-flushed:
			t.Fatalf("Flush returned before all publishes were confirmed: %v", err)
		default:
		}
		s.respond(receive(t, held), protocol.PublishAck{})
		receive(t, done)
	}
	if err := receive(t, flushed); err != nil {
		t.Fatal(err)
	}
}

func TestPublisher_DisconnectFailsOnlyPendingPublishes(t *testing.T) {
	s := startFakeMesh(t)
	held := make(chan *nats.Msg, 100)
	s.onPublish(func(m *nats.Msg) { held <- m })
	c := s.connect()
	p, err := c.NewPublisher()
	if err != nil {
		t.Fatal(err)
	}
	f, err := p.Publish(t.Context(), client.Message{To: queue})
	if err != nil {
		t.Fatal(err)
	}
	receive(t, held)
	s.onPublish(func(m *nats.Msg) { s.respond(m, protocol.PublishAck{MessageID: "later"}) })
	s.cut()
	_, err = f.Wait(t.Context())
	wantCode(t, err, protocol.CodeTimeout)
	got, err := c.Publish(t.Context(), queue, nil)
	if err != nil || got.MessageID != "later" {
		t.Fatalf("%v %v", got, err)
	}
}

// Without pending publishes, Flush and Close must not report possible loss, even if the context is
// already canceled.
func TestFlush_IgnoresCanceledContextWhenIdle(t *testing.T) {
	s := startFakeMesh(t)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	p, err := s.connect().NewPublisher()
	if err != nil {
		t.Fatal(err)
	}
	for range 64 {
		if err := p.Flush(ended); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.connect().Close(ended); err != nil {
		t.Error(err)
	}
}

func TestClientClose_LaterCallsFail(t *testing.T) {
	s := startFakeMesh(t)
	c := s.connect()
	p, err := c.NewPublisher()
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		if err := c.Close(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
	_, err = c.Publish(t.Context(), queue, nil)
	wantCode(t, err, protocol.CodeUnavailable)
	_, err = p.Publish(t.Context(), client.Message{To: queue})
	wantCode(t, err, protocol.CodeUnavailable)
	_, err = c.NewPublisher()
	wantCode(t, err, protocol.CodeUnavailable)
	_, err = c.Work(t.Context(), "run", "step", func(context.Context, *client.Delivery) error { return nil })
	wantCode(t, err, protocol.CodeUnavailable)
	_, err = c.Handle(t.Context(), "default", "f", func(context.Context, []byte) ([]byte, error) { return nil, nil })
	wantCode(t, err, protocol.CodeUnavailable)
	_, err = c.Call(t.Context(), "default", "f", nil)
	wantCode(t, err, protocol.CodeUnavailable)
}

func TestClientClose_UnblocksPublishers(t *testing.T) {
	for range 20 {
		s := startFakeMesh(t)
		c := s.connect()
		w := s.work(c, func(context.Context, *client.Delivery) error { return nil })
		ended := make(chan error, 4)
		for range cap(ended) {
			go func() {
				for {
					if _, err := c.Publish(t.Context(), queue, nil); err != nil {
						ended <- err
						return
					}
				}
			}()
		}
		for i := range 100 {
			s.deliver(w, delivery{shard: "shard", token: token(i)})
		}
		go w.Stop(context.Background())
		if err := c.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		for range cap(ended) {
			wantCode(t, receive(t, ended), protocol.CodeUnavailable)
		}
	}
}

func BenchmarkPublisher(b *testing.B) {
	s := startFakeMesh(b)
	ack := []byte(`{"stream":"WAYBILL_builtin","seq":123456,"message_id":"01931f6e-7b3a-7000-8000-000000000000","broker":"builtin","durability":"fsync","listeners":1}`)
	s.onPublish(func(m *nats.Msg) { m.Respond(ack) })
	c, err := client.Connect(b.Context(), s.server.ClientURL())
	if err != nil {
		b.Fatal(err)
	}
	defer c.Close(context.Background())
	p, err := c.NewPublisher()
	if err != nil {
		b.Fatal(err)
	}
	data := make([]byte, 128)
	b.ReportAllocs()
	for b.Loop() {
		if err := p.PublishFunc(b.Context(), client.Message{To: queue, Data: data}, func(*client.Receipt, error) {}); err != nil {
			b.Fatal(err)
		}
	}
	if err := p.Flush(b.Context()); err != nil {
		b.Fatal(err)
	}
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "msg/s")
}
