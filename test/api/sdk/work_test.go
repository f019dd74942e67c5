package sdk_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestHandler_ReturnValueDeterminesOutcome(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	handlers := map[string]func(context.Context) error{
		"nil":     func(context.Context) error { return nil },
		"error":   func(context.Context) error { return errors.New("no disk") },
		"reject":  func(context.Context) error { return fmt.Errorf("parse: %w", client.Reject(errors.New("no Go"))) },
		"reject0": func(context.Context) error { return client.Reject(nil) },
		"panic":   func(context.Context) error { panic("boom") },
		"after":   func(context.Context) error { return client.RetryAfter(errors.New("busy"), 1500*time.Microsecond) },
		"snooze":  func(context.Context) error { return client.Snooze(time.Millisecond) },
		"refuse":  func(context.Context) error { return client.Incompatible(errors.New("no field")) },
		"exit":    func(context.Context) error { runtime.Goexit(); return nil },
		"late":    func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
		"cancel":  func(context.Context) error { return context.Canceled }, // The handler returns this error although its context is not canceled.
	}
	w := s.work(s.connect(), func(ctx context.Context, d *client.Delivery) error { return handlers[string(d.Data)](ctx) })
	for name, want := range map[string]struct {
		outcome protocol.Outcome
		text    string
	}{
		"nil":     {protocol.Acknowledged, ""},
		"error":   {protocol.Failed, "no disk"},
		"reject":  {protocol.Rejected, "parse: no Go"},
		"reject0": {protocol.Rejected, "rejected"},
		"panic":   {protocol.Failed, "panic: boom" + clientwire.StackSeparator + "goroutine"},
		"exit":    {protocol.Failed, "Goexit"},
		"after":   {protocol.Failed, "busy"},
		"snooze":  {protocol.Snoozed, "snoozed for 1ms"},
		"refuse":  {protocol.Incompatible, "no field"},
		"late":    {protocol.Timeout, "timeout_ms"},
		"cancel":  {protocol.Failed, "context canceled"},
	} {
		limit := testTimeout
		if name == "late" {
			limit = 300 * time.Millisecond
		}
		s.deliver(w, delivery{shard: "shard", token: name, data: name, timeout: limit})
		if name == "late" {
			wantOutcome(t, receive(t, outcomes), name, protocol.SignalOverdue)
		}
		got := receive(t, outcomes)
		wantOutcome(t, got, name, want.outcome)
		if !strings.Contains(string(got.Data), want.text) {
			t.Errorf("%s: error text %q, want %q in it", name, got.Data, want.text)
		}
		if after := got.Header.Get(protocol.HeaderRetryAfter); after != strconv.Itoa(map[string]int{"after": 2, "snooze": 1}[name]) {
			t.Errorf("%s: unexpected retry-after of %q ms", name, after)
		}
	}
}

// TestDelivery_HasNoSettleMethods checks that Delivery has no method to acknowledge or reject a
// message. Only the handler's return value determines the outcome, so an outcome cannot be reported
// early or twice.
func TestDelivery_HasNoSettleMethods(t *testing.T) {
	var methods []string
	for method := range reflect.TypeFor[*client.Delivery]().Methods() {
		methods = append(methods, method.Name)
	}
	want := []string{
		"After", "Emit", "EmitOn", "EmittedBytes", "ExpiresAt", "FollowUps", "HasResults", "Header", "Headers", "JoinRoute", "KeepsResult",
		"Labels", "LogFields", "Progress", "Publish", "ResultCount", "Results", "SetProgress", "SetResult", "SetResultError", "SetState",
		"Signal", "Skipped", "State",
	}
	if !slices.Equal(methods, want) {
		t.Errorf("a delivery has the methods %v, want %v", methods, want)
	}
}

func TestHandler_LongErrorIsTruncatedAtRune(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	w := s.work(s.connect(), func(context.Context, *client.Delivery) error {
		return errors.New("x" + strings.Repeat("ä", protocol.MaxErrorText) + "\xff")
	})
	s.deliver(w, delivery{shard: "shard", token: "t"})
	got := string(receive(t, outcomes).Data)
	if len(got) > protocol.MaxErrorText || len(got) < protocol.MaxErrorText-1 || strings.ToValidUTF8(got, "") != got {
		t.Fatalf("%d bytes, ends %q", len(got), got[len(got)-4:])
	}
}

func TestDelivery_ExposesMetadata(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	type view struct {
		client.Delivery
		headers map[string]string
		trace   trace.SpanContext
	}
	views := make(chan view, 1)
	w := s.work(s.connect(), func(ctx context.Context, d *client.Delivery) error {
		views <- view{
			client.Delivery{ID: d.ID, Execution: d.Execution, Route: d.Route, Attempt: d.Attempt, MaxRetries: d.MaxRetries, Generation: d.Generation, Data: d.Data},
			d.Headers(), trace.SpanContextFromContext(ctx),
		}
		return nil
	})
	s.deliver(w, delivery{shard: "shard", token: "t", attempt: 2, generation: 4, data: "\x00\xff", headers: map[string]string{
		"X-Own": "ä b", "x-correlation-id": "c",
		protocol.HeaderTraceparent: "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
	}})
	receive(t, outcomes)
	got := receive(t, views)
	want := client.Delivery{ID: protocol.MessageID{1}.String(), Execution: "run", Route: "step", Attempt: 2, MaxRetries: 3, Generation: 4, Data: []byte("\x00\xff")}
	if fmt.Sprint(&got.Delivery) != fmt.Sprint(&want) {
		t.Errorf("delivery %+v, want %+v", &got.Delivery, &want)
	}
	if len(got.headers) != 3 || got.headers["X-Own"] != "ä b" || got.headers["x-correlation-id"] != "c" {
		t.Errorf("headers %v", got.headers)
	}
	if got.trace.TraceID().String() != "0af7651916cd43dd8448eb211c80319c" || !got.trace.IsRemote() {
		t.Errorf("trace %v", got.trace)
	}
}

func TestConcurrency_ReachesButNeverExceedsLimit(t *testing.T) {
	const limit, jobs = 5, 200
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	var running, peak atomic.Int32
	var all sync.WaitGroup // blocks until limit handlers run, so lower concurrency would hang
	all.Add(limit)
	w := s.work(s.connect(), func(_ context.Context, d *client.Delivery) error {
		peak.Store(max(peak.Load(), running.Add(1)))
		defer running.Add(-1)
		if string(d.Data) == "first" {
			all.Done()
			all.Wait()
		}
		return nil
	}, client.Concurrency(limit))
	for i := range jobs {
		data := ""
		if i < limit {
			data = "first"
		}
		s.deliver(w, delivery{shard: "shard", token: token(i), data: data})
	}
	for range jobs {
		receive(t, outcomes)
	}
	if peak.Load() != limit {
		t.Fatalf("got a peak concurrency of %d, want %d", peak.Load(), limit)
	}
}

func TestConcurrency_TimedOutHandlerKeepsSlot(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	begun, release := make(chan struct{}, 1), make(chan struct{})
	w := s.work(s.connect(), func(_ context.Context, d *client.Delivery) error {
		if string(d.Data) == "stuck" {
			begun <- struct{}{}
			<-release
		}
		return nil
	}, client.Concurrency(1))
	s.deliver(w, delivery{shard: "shard", token: "a", data: "stuck", timeout: time.Second})
	receive(t, begun)
	wantOutcome(t, receive(t, outcomes), "a", protocol.SignalOverdue)
	s.deliver(w, delivery{shard: "shard", token: "b", timeout: testTimeout})
	wantOutcome(t, receive(t, outcomes), "b", protocol.Declined)
	close(release)
	wantOutcome(t, receive(t, outcomes), "a", protocol.Timeout)
	s.deliver(w, delivery{shard: "shard", token: "b", timeout: testTimeout})
	wantOutcome(t, receive(t, outcomes), "b", protocol.Acknowledged)
}

func TestDelivery_DeclinedRunsOnRedelivery(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	begun := make(chan string, 10)
	release := make(chan struct{})
	w := s.work(s.connect(), func(_ context.Context, d *client.Delivery) error {
		begun <- string(d.Data)
		<-release
		return nil
	}, client.Concurrency(1))
	s.deliver(w, delivery{shard: "shard", token: "a", data: "a"})
	receive(t, begun)
	s.deliver(w, delivery{shard: "shard", token: "b", data: "b", timeout: time.Millisecond})
	wantOutcome(t, receive(t, outcomes), "b", protocol.Declined)
	close(release)
	wantOutcome(t, receive(t, outcomes), "a", protocol.Acknowledged)
	s.deliver(w, delivery{shard: "shard", token: "b", data: "again"})
	if got := receive(t, begun); got != "again" {
		t.Fatalf("got a run of %q, want \"again\"", got)
	}
	wantOutcome(t, receive(t, outcomes), "b", protocol.Acknowledged)
}

func TestDelivery_DuplicateRunsOnce(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	var runs atomic.Int32
	release := make(chan struct{})
	w := s.work(s.connect(), func(context.Context, *client.Delivery) error {
		runs.Add(1)
		<-release
		return errors.New("no disk")
	})
	d := delivery{shard: "shard", token: "t"}
	s.deliver(w, d)
	s.deliver(w, d) // ignored while the handler runs
	close(release)
	wantOutcome(t, receive(t, outcomes), "t", protocol.Failed)
	s.deliver(w, d) // a duplicate after completion gets the same outcome
	again := receive(t, outcomes)
	wantOutcome(t, again, "t", protocol.Failed)
	if runs.Load() != 1 || string(again.Data) != "no disk" {
		t.Fatalf("got %d runs and outcome text %q, want 1 and \"no disk\"", runs.Load(), again.Data)
	}
}

func TestDelivery_StaleEpochIsIgnored(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("*")
	c := s.connect()
	w := s.work(c, func(context.Context, *client.Delivery) error { return nil })
	s.deliver(w, delivery{shard: "shard", token: "a", epoch: 7})
	s.deliver(w, delivery{shard: "shard", token: "b", epoch: 6})
	s.deliver(w, delivery{shard: "other", token: "c", epoch: 1})
	s.deliver(w, delivery{shard: "shard", token: "d", epoch: 8})
	got := map[string]bool{}
	for range 3 {
		_, token, _ := clientwire.SplitOutcome(receive(t, outcomes).Subject)
		got[token] = true
	}
	if !got["a"] || !got["c"] || !got["d"] {
		t.Fatalf("outcomes of %v", got)
	}
	s.wantNone(c, outcomes)
}

func TestInFlightReport_ListsRunningAndCompleted(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("*")
	release, begun := make(chan struct{}), make(chan struct{}, 2)
	c := s.connect()
	w := s.work(c, func(_ context.Context, d *client.Delivery) error {
		if string(d.Data) == "long" {
			begun <- struct{}{}
			<-release
		}
		return errors.New("no disk")
	})
	h := receiveUntil(t, s.registrations, func(clientwire.RegisterRequest) bool { return true })
	s.deliver(w, delivery{shard: "shard", token: "ended"})
	receive(t, outcomes)
	s.deliver(w, delivery{shard: "shard", token: "runs", data: "long"})
	s.deliver(w, delivery{shard: "other", token: "elsewhere", data: "long"})
	receive(t, begun)
	receive(t, begun)
	q, _ := json.Marshal(clientwire.InFlightRequest{Shard: "shard", Epoch: 3})
	reply, err := s.nc.Request(clientwire.WorkerSubject(h.WorkerID, clientwire.VerbInFlight), q, testTimeout)
	if err != nil {
		t.Fatal(err)
	}
	want := `{"running":["runs"],"completed":[{"token":"ended","outcome":"failed","error":"no disk"}]}`
	if string(reply.Data) != want {
		t.Fatalf("got in-flight report %s, want %s", reply.Data, want)
	}
	// The in-flight request came from the router that owns the shard (a partition of the queues) at
	// epoch 3. The epoch increases with each new owner, so the worker now ignores deliveries with a
	// lower epoch.
	s.deliver(w, delivery{shard: "shard", token: "old", epoch: 2})
	if _, err := s.nc.Request(clientwire.WorkerSubject(h.WorkerID, clientwire.VerbProbe), nil, testTimeout); err != nil {
		t.Fatal(err)
	}
	close(release)
	receive(t, outcomes)
	receive(t, outcomes)
	s.wantNone(c, outcomes)
}

func TestKeepalive_UnknownWorkerRegistersAgain(t *testing.T) {
	s := startFakeMesh(t)
	s.work(s.connect(client.Name("me")), func(context.Context, *client.Delivery) error { return nil }, client.Name("mine"), client.MaxRetries(5), client.Backoff(time.Minute), client.Timeout(time.Hour))
	first := receive(t, s.registrations)
	keepalive := receive(t, s.keepalives)
	s.respond(keepalive, clientwire.KeepaliveReply{Known: true})
	s.respond(receive(t, s.keepalives), clientwire.KeepaliveReply{Known: false})
	second := receive(t, s.registrations)
	if second.WorkerID != first.WorkerID || len(first.WorkerID) != 22 || second.Revision <= first.Revision || second.Name != "me" {
		t.Fatalf("first %+v, second %+v", first, second)
	}
	spec := second.Subscriptions[0]
	if spec.Concurrency != nil || spec.MaxRetries != 5 || spec.BackoffMs != 60_000 || spec.TimeoutMs != 3_600_000 || spec.Name != "mine" {
		t.Fatalf("subscription %+v", spec)
	}
}

func TestRegister_RejectionKeepsOtherSubscriptions(t *testing.T) {
	s := startFakeMesh(t)
	c := s.connect()
	handler := func(context.Context, *client.Delivery) error { return nil }
	s.work(c, handler)
	receive(t, s.registrations)
	s.setValidator(func(clientwire.RegisterRequest) *protocol.Error {
		return protocol.Errorf(protocol.CodeConflict, "no more")
	})
	_, err := c.Work(t.Context(), "run", "other", handler)
	wantCode(t, err, protocol.CodeConflict)
	s.setValidator(nil)
	h := receive(t, s.registrations) // the client registers again automatically
	if len(h.Subscriptions) != 1 || h.Subscriptions[0].Route != "step" {
		t.Fatalf("declared %+v", h.Subscriptions)
	}
}

func TestWork_ValidatesBeforeRegistering(t *testing.T) {
	s := startFakeMesh(t)
	c := s.connect()
	handler := func(context.Context, *client.Delivery) error { return nil }
	for _, execution := range []string{"", "*", ">", "a.b", "a b", strings.Repeat("x", 65)} {
		_, err := c.Work(t.Context(), execution, "step", handler)
		wantCode(t, err, protocol.CodeInvalidName)
	}
	for _, opt := range []client.WorkOption{client.Concurrency(-1), client.MaxRetries(0), client.Backoff(0), client.BackoffMax(0), client.Timeout(time.Microsecond), client.Name(""),
		client.OnDeadLetter(""), client.OnDeadLetter("explode"), client.MaxPriority(0), client.MaxPriority(256)} {
		_, err := c.Work(t.Context(), "run", "step", handler, opt)
		wantCode(t, err, protocol.CodeInvalidArgs)
	}
	_, err := c.Work(t.Context(), "run", "step", nil)
	wantCode(t, err, protocol.CodeInvalidArgs)
	if len(s.registrations) != 0 {
		t.Fatal("invalid options reached the registry")
	}
}

func TestHandler_WarnsAt80PercentOfTimeout(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	logs := make(lines, 64)
	c := s.connect(client.Logger(slog.New(slog.NewTextHandler(logs, nil))))
	w := s.work(c, func(ctx context.Context, d *client.Delivery) error {
		if string(d.Data) == "slow" {
			receiveUntil(t, logs, func(line string) bool {
				return strings.Contains(line, "80%") && strings.Contains(line, "timeout_ms") && strings.Contains(line, d.ID)
			})
			return nil
		}
		return ctx.Err()
	})
	s.deliver(w, delivery{shard: "shard", token: "quick", timeout: time.Hour})
	wantOutcome(t, receive(t, outcomes), "quick", protocol.Acknowledged)
	s.deliver(w, delivery{shard: "shard", token: "slow", data: "slow", timeout: 2 * time.Second})
	wantOutcome(t, receive(t, outcomes), "slow", protocol.Acknowledged)
}

// lines is an io.Writer that sends each log line to a channel.
type lines chan string

func (l lines) Write(p []byte) (int, error) {
	select {
	case l <- string(p):
	default:
	}
	return len(p), nil
}

func TestStop_DrainsRunningAndRequeuesPending(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	release, begun := make(chan struct{}), make(chan struct{}, 1)
	w := s.work(s.connect(), func(ctx context.Context, _ *client.Delivery) error {
		begun <- struct{}{}
		<-release
		return ctx.Err() // The error is nil, because the context is not canceled within the drain timeout.
	}, client.Concurrency(1))
	s.deliver(w, delivery{shard: "shard", token: "a"})
	receive(t, begun)
	s.deliver(w, delivery{shard: "shard", token: "b"})
	s.flush()
	probe(t, s)
	stopped := make(chan error, 1)
	go func() { stopped <- w.Stop(context.Background()) }()
	draining := receiveUntil(t, s.registrations, func(h clientwire.RegisterRequest) bool { return h.Subscriptions[0].Draining })
	wantOutcome(t, receive(t, outcomes), "b", protocol.Declined)
	s.deliver(w, delivery{shard: "shard", token: "c"}) // This simulates a delivery sent before the router learned that the worker is draining.
	wantOutcome(t, receive(t, outcomes), "c", protocol.Declined)
	close(release)
	wantOutcome(t, receive(t, outcomes), "a", protocol.Acknowledged)
	if err := receive(t, stopped); err != nil {
		t.Fatal(err)
	}
	gone := receive(t, s.registrations)
	if len(gone.Subscriptions) != 0 || gone.Revision <= draining.Revision {
		t.Fatalf("declared %+v", gone)
	}
	if err := w.Stop(context.Background()); err != nil {
		t.Fatal(err)
	}
}

// TestDelivery_RequeuedRunsOnRedelivery checks that the client does not treat a requeued message as
// a duplicate. The message returns with the same delivery token, possibly to another worker of the
// same client.
func TestDelivery_RequeuedRunsOnRedelivery(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	c := s.connect(client.DrainTimeout(0))
	begun := make(chan struct{}, 1)
	w := s.work(c, func(ctx context.Context, _ *client.Delivery) error {
		begun <- struct{}{}
		<-ctx.Done()
		return ctx.Err()
	})
	s.deliver(w, delivery{shard: "shard", token: "t"})
	receive(t, begun)
	if err := w.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	wantOutcome(t, receive(t, outcomes), "t", protocol.Cancelled)
	w = s.work(c, func(context.Context, *client.Delivery) error { return nil })
	s.deliver(w, delivery{shard: "shard", token: "t"})
	wantOutcome(t, receive(t, outcomes), "t", protocol.Acknowledged)
	s.deliver(w, delivery{shard: "shard", token: "t"})
	wantOutcome(t, receive(t, outcomes), "t", protocol.Acknowledged)
	h := receiveUntil(t, s.registrations, func(clientwire.RegisterRequest) bool { return true })
	q, _ := json.Marshal(clientwire.InFlightRequest{Shard: "shard", Epoch: 1})
	reply, err := s.nc.Request(clientwire.WorkerSubject(h.WorkerID, clientwire.VerbInFlight), q, testTimeout)
	if err != nil {
		t.Fatal(err)
	}
	if want := `{"completed":[{"token":"t","outcome":"acknowledged"}]}`; string(reply.Data) != want {
		t.Fatalf("got in-flight report %s, want %s", reply.Data, want)
	}
}

// probe waits until the client has received all earlier messages.
func probe(t *testing.T, s *fakeMesh) {
	t.Helper()
	keepalive := receive(t, s.keepalives)
	id := strings.TrimPrefix(keepalive.Subject, clientwire.SubjectKeepalive)
	if _, err := s.nc.Request(clientwire.WorkerSubject(id, clientwire.VerbProbe), nil, testTimeout); err != nil {
		t.Fatal(err)
	}
}

func TestDrainTimeout_CancelsAndRequeuesHandlers(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	begun, stuck := make(chan struct{}, 4), make(chan struct{})
	c := s.connect(client.DrainTimeout(50 * time.Millisecond))
	w := s.work(c, func(ctx context.Context, d *client.Delivery) error {
		begun <- struct{}{}
		<-ctx.Done()
		switch string(d.Data) {
		case "heeds":
			return fmt.Errorf("copying: %w", ctx.Err())
		case "finishes":
			return nil
		case "fails":
			return errors.New("no disk")
		default:
			<-stuck
			return errors.New("too late")
		}
	})
	for _, d := range []string{"heeds", "finishes", "fails", "ignores"} {
		s.deliver(w, delivery{shard: "shard", token: d, data: d})
		receive(t, begun)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	err := c.Close(ctx)
	wantCode(t, err, protocol.CodeTimeout)
	got := map[string]protocol.Outcome{}
	for range 4 {
		m := receive(t, outcomes)
		_, token, _ := clientwire.SplitOutcome(m.Subject)
		got[token] = outcome(m)
	}
	want := map[string]protocol.Outcome{"heeds": protocol.Cancelled, "finishes": protocol.Acknowledged, "fails": protocol.Cancelled, "ignores": protocol.Cancelled}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Fatalf("outcomes %v, want %v", got, want)
	}
	if h := receive(t, s.deregistrations); h.WorkerID == "" {
		t.Fatal("deregistration has no worker id")
	}
	close(stuck)
	s.wantNone(c, outcomes)
}

func TestOutcomes_ResentAfterReconnect(t *testing.T) {
	s := startFakeMesh(t)
	c := s.connect()
	outcomes := s.outcomes("shard")
	begun, release := make(chan struct{}, 1), make(chan struct{})
	w := s.work(c, func(context.Context, *client.Delivery) error {
		begun <- struct{}{}
		<-release
		return client.Reject(errors.New("no Go"))
	})
	s.deliver(w, delivery{shard: "shard", token: "t"})
	receive(t, begun)
	s.cut()
	close(release)
	wantOutcome(t, receive(t, outcomes), "t", protocol.Rejected)
	h := receiveUntil(t, s.registrations, func(h clientwire.RegisterRequest) bool { return h.Revision > 1 })
	if len(h.Subscriptions) != 1 {
		t.Fatalf("declared %+v", h)
	}
	if err := w.Ready(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// workAll calls Client.Work for all routes concurrently and returns the errors by route. The fake
// registry withholds its replies until every goroutine has started.
func (s *fakeMesh) workAll(c *client.Client, routes []string) map[string]error {
	var all, begun sync.WaitGroup
	begun.Add(len(routes))
	s.delayRegistration(&begun)
	var mu sync.Mutex
	errs := make(map[string]error)
	for _, route := range routes {
		all.Go(func() {
			begun.Done()
			_, err := c.Work(s.t.Context(), "run", route, func(context.Context, *client.Delivery) error { return nil })
			mu.Lock()
			defer mu.Unlock()
			errs[route] = err
		})
	}
	all.Wait()
	return errs
}

func routes(n int) []string {
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprintf("r%d", i)
	}
	return all
}

func TestRegister_BatchesConcurrentRoutes(t *testing.T) {
	s := startFakeMesh(t)
	const n = 300
	for route, err := range s.workAll(s.connect(), routes(n)) {
		if err != nil {
			t.Errorf("%s: %v", route, err)
		}
	}
	// The fake records a registration after its reply, so the last one may arrive after Work has returned.
	count := 0
	receiveUntil(t, s.registrations, func(h clientwire.RegisterRequest) bool {
		count++
		return len(h.Subscriptions) == n
	})
	if count >= n/2 {
		t.Errorf("got %d registrations for %d routes, want fewer than %d", count, n, n/2)
	}
}

func TestRegister_RejectedRouteFailsAlone(t *testing.T) {
	s := startFakeMesh(t)
	s.setValidator(func(h clientwire.RegisterRequest) *protocol.Error {
		for _, spec := range h.Subscriptions {
			if spec.Route == "r7" {
				return protocol.Errorf(protocol.CodeConflict, "not this one")
			}
		}
		return nil
	})
	for route, err := range s.workAll(s.connect(), routes(20)) {
		if route == "r7" {
			wantCode(t, err, protocol.CodeConflict)
		} else if err != nil {
			t.Errorf("%s: %v", route, err)
		}
	}
}
