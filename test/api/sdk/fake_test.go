package sdk_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"go.uber.org/goleak"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// testTimeout makes a broken test fail instead of hanging.
const testTimeout = 3 * time.Minute

// fakeRouterTimeMs is the fake router's clock, decades behind the client's.
const fakeRouterTimeMs = 1_000_000

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeMesh implements the server side of the protocol, in place of the router and registry
// services. Tests use it to simulate faults such as lost replies, duplicate deliveries and
// deliveries from a router that no longer owns the queue.
type fakeMesh struct {
	t      testing.TB
	server *server.Server
	nc     *nats.Conn

	mu              sync.Mutex
	validate        func(h clientwire.RegisterRequest) *protocol.Error // returns the error for a registration, or nil
	takenIDs        []string                                           // Registration rejects these durable subscriber IDs as conflicts.
	registrations   chan clientwire.RegisterRequest
	deregistrations chan clientwire.DeregisterRequest
	keepalives      chan *nats.Msg
	publish         func(m *nats.Msg)

	revoked sync.Map // The keys are the delivery tokens that the fake reports as no longer valid.
	workers sync.Map // worker ids by subscription id

	deregistering sync.WaitGroup // delays the replies to deregistrations
}

func startFakeMesh(t testing.TB) *fakeMesh {
	t.Helper()
	s := &fakeMesh{
		t: t, registrations: make(chan clientwire.RegisterRequest, 1024), deregistrations: make(chan clientwire.DeregisterRequest, 64),
		keepalives: make(chan *nats.Msg, 1024),
	}
	s.publish = func(m *nats.Msg) {
		s.respond(m, protocol.PublishAck{Stream: "WAYBILL_builtin", MessageID: "m", Durability: protocol.DurabilityFsync})
	}
	s.listen()
	return s
}

// listen starts the NATS server and subscribes to the mesh's subjects.
func (s *fakeMesh) listen() {
	s.t.Helper()
	srv, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: -1, NoSigs: true, NoLog: true, MaxPayload: 8 << 20})
	if err != nil {
		s.t.Fatal(err)
	}
	srv.Start()
	if !srv.ReadyForConnections(testTimeout) {
		s.t.Fatal("NATS server did not start")
	}
	nc, err := nats.Connect(srv.ClientURL(), nats.Timeout(testTimeout))
	if err != nil {
		s.t.Fatal(err)
	}
	s.server, s.nc = srv, nc
	s.t.Cleanup(func() { nc.Close(); srv.Shutdown(); srv.WaitForShutdown() })
	s.on(clientwire.SubjectRegister, s.register)
	s.on(clientwire.SubjectRevalidate+"*", s.revalidate)
	s.on(clientwire.SubjectDeregister, func(m *nats.Msg) {
		var b clientwire.DeregisterRequest
		s.decode(m, &b)
		s.deregistrations <- b
		s.deregistering.Wait()
		s.respond(m, protocol.Empty{})
	})
	s.on(clientwire.SubjectKeepalive+"*", func(m *nats.Msg) { s.keepalives <- m })
	s.on(clientwire.SubjectShardInfo, func(m *nats.Msg) { s.respond(m, clientwire.ShardInfo{Shards: 1, TimeMs: fakeRouterTimeMs}) })
	s.on(clientwire.ShardSubject(0, clientwire.SubjectPublishQueue)+">", func(m *nats.Msg) { s.publishHandler()(m) })
	s.flush()
}

// cut closes all client connections except the fake's own.
func (s *fakeMesh) cut() {
	s.t.Helper()
	all, err := s.server.Connz(&server.ConnzOptions{})
	if err != nil {
		s.t.Fatal(err)
	}
	own, err := s.nc.GetClientID()
	if err != nil {
		s.t.Fatal(err)
	}
	for _, c := range all.Conns {
		if c.Cid != own {
			s.server.DisconnectClientByID(c.Cid)
		}
	}
}

func (s *fakeMesh) publishHandler() func(*nats.Msg) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.publish
}

// onPublish sets the handler for publishes.
func (s *fakeMesh) onPublish(f func(m *nats.Msg)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.publish = f
}

func (s *fakeMesh) on(subject string, h nats.MsgHandler) {
	s.t.Helper()
	if _, err := s.nc.Subscribe(subject, h); err != nil {
		s.t.Fatal(err)
	}
}

func (s *fakeMesh) flush() {
	s.t.Helper()
	if err := s.nc.FlushTimeout(testTimeout); err != nil {
		s.t.Fatal(err)
	}
}

func (s *fakeMesh) decode(m *nats.Msg, v any) {
	if err := json.Unmarshal(m.Data, v); err != nil {
		s.t.Errorf("%s: %v", m.Subject, err)
	}
}

func (s *fakeMesh) respond(m *nats.Msg, v any) {
	body, _ := json.Marshal(v)
	m.Respond(body)
}

func (s *fakeMesh) register(m *nats.Msg) {
	var h clientwire.RegisterRequest
	s.decode(m, &h)
	s.mu.Lock()
	validate := s.validate
	s.mu.Unlock()
	if validate != nil {
		if e := validate(h); e != nil {
			respondError(m, e)
			return
		}
	}
	reply := clientwire.RegisterReply{User: "local", KeepaliveMs: 200, Deliver: frameSubject(h.WorkerID, "*")}
	for _, spec := range h.Subscriptions {
		if slices.Contains(s.currentTakenIDs(), spec.ObserverID) {
			reply.Refused = append(reply.Refused, clientwire.RefusedSubscription{
				Ref: spec.Ref, Error: *protocol.Errorf(protocol.CodeObserverIDConflict, "another has %s", spec.ObserverID),
			})
			continue
		}
		s.workers.Store(h.WorkerID+spec.Ref, h.WorkerID)
		reply.Subscriptions = append(reply.Subscriptions, clientwire.RegisteredSubscription{
			Ref: spec.Ref, ID: h.WorkerID + spec.Ref, Name: spec.Route, Queue: "/queue/" + spec.Execution + "/" + spec.Route,
			Deliver: frameSubject(h.WorkerID, h.WorkerID+spec.Ref),
		})
	}
	s.respond(m, reply)
	s.registrations <- h
}

func respondError(m *nats.Msg, e *protocol.Error) {
	reply := nats.NewMsg(m.Reply)
	reply.Header.Set(protocol.HeaderServiceError, e.Message)
	reply.Header.Set(protocol.HeaderServiceErrorCode, strconv.Itoa(e.Code.Status()))
	reply.Data = protocol.MarshalErrorBody(e)
	m.RespondMsg(reply)
}

// setTakenIDs sets the observer ids that are rejected as conflicts.
func (s *fakeMesh) setTakenIDs(ids ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.takenIDs = ids
}

func (s *fakeMesh) currentTakenIDs() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.takenIDs
}

// setValidator sets the function that rejects registrations. A nil function accepts all.
func (s *fakeMesh) setValidator(f func(h clientwire.RegisterRequest) *protocol.Error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.validate = f
}

// delayRegistration delays registration replies until done completes.
func (s *fakeMesh) delayRegistration(done *sync.WaitGroup) {
	s.mu.Lock()
	defer s.mu.Unlock()
	validate := s.validate
	s.validate = func(h clientwire.RegisterRequest) *protocol.Error {
		done.Wait()
		if validate == nil {
			return nil
		}
		return validate(h)
	}
}

// disconnect removes the fake's subscriptions. The NATS server keeps running and reports no
// responders.
func (s *fakeMesh) disconnect() {
	s.t.Helper()
	closed := make(chan struct{})
	s.nc.SetClosedHandler(func(*nats.Conn) { close(closed) })
	if err := s.nc.Drain(); err != nil {
		s.t.Fatal(err)
	}
	receive(s.t, closed)
}

// outcomes subscribes to the outcomes (handler results) that clients send to a shard, which is a
// partition of the queues. It splits each frame (a batch of outcomes in one NATS message) into one
// message per outcome, in the protocol's unframed form.
func (s *fakeMesh) outcomes(shard string) chan *nats.Msg {
	s.t.Helper()
	outcomes := make(chan *nats.Msg, 4096)
	s.on(clientwire.SubjectOutcome+shard+".*", func(m *nats.Msg) {
		prefix, isFrame := strings.CutSuffix(m.Subject, "."+clientwire.OutcomeFrame)
		if !isFrame {
			outcomes <- m
			return
		}
		for o, err := range frame.Outcomes(m.Data) {
			if err != nil {
				s.t.Errorf("%s: %v", m.Subject, err)
				return
			}
			if o.Outcome == protocol.SignalHold || o.Outcome == protocol.SignalReady {
				continue // these depend on timing
			}
			outcomes <- &nats.Msg{Subject: prefix + "." + o.Token, Data: []byte(o.Text), Header: nats.Header{
				protocol.HeaderOutcome: {string(o.Outcome)}, protocol.HeaderRetryAfter: {strconv.FormatInt(o.RetryAfterMs, 10)},
			}}
		}
	})
	s.flush()
	return outcomes
}

// outcomeMessages subscribes to the messages on a shard's outcome subjects, without decoding frames.
func (s *fakeMesh) outcomeMessages(shard string) chan *nats.Msg {
	s.t.Helper()
	outcomes := make(chan *nats.Msg, 4096)
	if _, err := s.nc.ChanSubscribe(clientwire.SubjectOutcome+shard+".*", outcomes); err != nil {
		s.t.Fatal(err)
	}
	s.flush()
	return outcomes
}

// delivery is one message as a router sends it.
type delivery struct {
	shard, token string
	epoch        uint64
	attempt      int
	generation   uint32
	priority     uint8
	group        string
	timeout      time.Duration
	headers      map[string]string
	data         string
	reportsStart bool
}

// deliver sends d to w in a NATS message that contains no other delivery.
func (s *fakeMesh) deliver(w *client.Worker, d delivery) {
	s.t.Helper()
	worker, _ := s.workers.Load(w.ID())
	s.deliverFrame(worker.(string), w.ID(), d)
}

func (s *fakeMesh) connect(opts ...client.Option) *client.Client {
	s.t.Helper()
	c, err := client.Connect(s.t.Context(), s.server.ClientURL(), opts...)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { c.Close(context.Background()) })
	return c
}

func (s *fakeMesh) work(c *client.Client, h client.Handler, opts ...client.WorkOption) *client.Worker {
	s.t.Helper()
	w, err := c.Work(s.t.Context(), "run", "step", h, opts...)
	if err != nil {
		s.t.Fatal(err)
	}
	return w
}

// receive returns the next value from c, or fails the test after testTimeout.
func receive[T any](t testing.TB, c <-chan T) T {
	t.Helper()
	select {
	case v := <-c:
		return v
	case <-time.After(testTimeout):
		t.Fatal("timed out waiting on a channel")
		panic("unreachable")
	}
}

// receiveUntil returns the first value from c that matches wanted.
func receiveUntil[T any](t testing.TB, c <-chan T, wanted func(T) bool) T {
	t.Helper()
	for {
		if v := receive(t, c); wanted(v) {
			return v
		}
	}
}

// closeAndCollect closes c and returns the outcomes that the test has not received yet. Closing
// makes the client report an outcome for every delivery that was sent to it, so no outcome can
// arrive later.
func (s *fakeMesh) closeAndCollect(c *client.Client, outcomes <-chan *nats.Msg) (left []*nats.Msg) {
	s.t.Helper()
	s.flush()              // the server has forwarded all deliveries
	c.Close(s.t.Context()) // after an earlier Close, this returns that call's error
	s.flush()              // the fake has read all outcomes
	handled := make(chan struct{})
	if err := s.nc.Barrier(func() { close(handled) }); err != nil {
		s.t.Fatal(err)
	}
	receive(s.t, handled)
	for len(outcomes) > 0 {
		left = append(left, <-outcomes)
	}
	return left
}

// wantNone closes c and checks that it sent no further outcome.
func (s *fakeMesh) wantNone(c *client.Client, outcomes <-chan *nats.Msg) {
	s.t.Helper()
	for _, m := range s.closeAndCollect(c, outcomes) {
		s.t.Errorf("got %s %v %s, want no further outcome", m.Subject, m.Header, m.Data)
	}
}

func TestFakeMesh_CollectsOutcomesOfUnfinishedDeliveries(t *testing.T) {
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	c := s.connect(client.DrainTimeout(time.Millisecond))
	w := s.work(c, func(ctx context.Context, _ *client.Delivery) error {
		<-ctx.Done()
		return ctx.Err()
	})
	s.deliver(w, delivery{shard: "shard", token: "a"})
	if got := len(s.closeAndCollect(c, outcomes)); got != 1 {
		t.Errorf("got %d outcomes, want 1", got)
	}
}

func outcome(m *nats.Msg) protocol.Outcome {
	if v := m.Header.Get(protocol.HeaderOutcome); v != "" {
		return protocol.Outcome(v)
	}
	return protocol.Acknowledged
}

func wantOutcome(t *testing.T, m *nats.Msg, token string, want protocol.Outcome) {
	t.Helper()
	_, got, _ := clientwire.SplitOutcome(m.Subject)
	if got != token || outcome(m) != want {
		t.Fatalf("outcome of %s is %s (%s), want %s of %s", got, outcome(m), m.Data, want, token)
	}
}

func wantCode(t *testing.T, err error, code protocol.Code) {
	t.Helper()
	if protocol.CodeOf(err) != code {
		t.Fatalf("error %v, want code %s", err, code)
	}
}

func token(i int) string { return fmt.Sprintf("t%06d", i) }
