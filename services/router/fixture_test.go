package router_test

import (
	"context"
	"encoding/json"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router"
)

const (
	testTimeout  = 3 * time.Minute // only detects hangs; no test measures time with it
	pollInterval = 5 * time.Millisecond
)

// fixture runs NATS with fakes of the router's dependencies: a registry, a retry decision endpoint,
// and retry and DLQ ledgers (message logs) that record handovers, the messages that the router
// transfers to them.
type fixture struct {
	*testing.T
	url string
	nc  *nats.Conn
	log *slog.Logger

	mu               sync.Mutex
	config           wire.StoredConfig
	revision         uint64
	workers          map[string]wire.Worker
	settings         *wire.Settings                      // nil if the registry sends no settings
	registryFailures int                                 // number of registry requests that will fail
	decide           func(wire.DecideItem) wire.Decision // nil simulates an unresponsive retry service
	received         map[string][]message.Meta           // handovers by service: "retry" or "dlq"
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := newFixtureWithoutSinks(t)
	f.startSink("retry")
	f.startSink("dlq")
	return f
}

// newFixtureWithoutSinks returns a fixture without retry and DLQ ledgers.
func newFixtureWithoutSinks(t *testing.T) *fixture { return newFixtureWithMaxPayload(t, 0) }

// newFixtureWithMaxPayload returns a fixture without retry and DLQ ledgers whose NATS has the given
// max_payload. Zero selects the default.
func newFixtureWithMaxPayload(t *testing.T, maxPayload int32) *fixture {
	t.Helper()
	f := &fixture{
		T: t, workers: make(map[string]wire.Worker), received: make(map[string][]message.Meta),
		log: slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})),
	}
	f.decide = retryImmediately
	ctx := f.timeoutContext()
	server, err := natsserver.Start(ctx, natsserver.Options{DataDir: t.TempDir(), Port: -1, SyncInterval: time.Minute, MaxPayload: maxPayload, Logger: f.log})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.must(server.Stop(context.Background())) })
	f.url = server.URL()
	f.nc = f.connect()
	f.serve(wire.OpWorkers.Subject, f.listWorkers)
	f.config.Placement.Adapter = "builtin"
	f.serve(wire.OpConfig.Subject, func([]byte) any {
		f.mu.Lock()
		defer f.mu.Unlock()
		return f.config
	})
	f.serve(wire.OpDefinitions.Subject, func([]byte) any { return wire.DefinitionsPage{} })
	f.serve(wire.OpDecide.Subject, f.handleDecide)
	return f
}

// retryImmediately decides like the retry service, but without any backoff.
func retryImmediately(i wire.DecideItem) wire.Decision {
	d := wire.Decision{Attempt: i.Attempt, WorkerLost: i.WorkerLost, Incomplete: i.Incomplete}
	switch i.Outcome {
	case protocol.Failed, protocol.Timeout:
		d.Action, d.Attempt, d.Due = wire.ActionRetryAt, i.Attempt+1, i.At
		if int(i.Attempt) >= i.MaxRetries {
			d.Action, d.Attempt, d.Reason = wire.ActionDeadLetter, i.Attempt, protocol.ReasonFailed
		}
	case protocol.Rejected:
		d.Action, d.Reason = wire.ActionDeadLetter, protocol.ReasonRejected
	case protocol.WorkerLost:
		d.Action, d.WorkerLost = wire.ActionReturn, i.WorkerLost+1
	default:
		d.Action, d.Incomplete = wire.ActionReturn, i.Incomplete+1
	}
	return d
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) timeoutContext() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	f.Cleanup(cancel)
	return ctx
}

func (f *fixture) connect() *nats.Conn {
	f.Helper()
	nc, err := nats.Connect(f.url, nats.Timeout(testTimeout))
	f.must(err)
	f.Cleanup(nc.Close)
	return nc
}

// serve replies to requests with h's result as JSON. It sends no reply if the result is nil.
func (f *fixture) serve(subject string, h func(body []byte) any) {
	f.Helper()
	_, err := f.nc.Subscribe(subject, func(m *nats.Msg) {
		reply := h(m.Data)
		if reply == nil {
			return
		}
		body, err := json.Marshal(reply)
		if err == nil {
			err = m.Respond(body)
		}
		if err != nil {
			f.Error(err)
		}
	})
	f.must(err)
}

func (f *fixture) listWorkers([]byte) any {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.registryFailures > 0 {
		f.registryFailures--
		return json.RawMessage(protocol.MarshalErrorBody(protocol.Errorf(protocol.CodeUnavailable, "not now")))
	}
	page := wire.WorkersPage{Settings: f.settings}
	for _, w := range f.workers {
		page.Workers = append(page.Workers, w)
	}
	return page
}

func (f *fixture) handleDecide(body []byte) any {
	f.mu.Lock()
	defer f.mu.Unlock()
	var q wire.DecideRequest
	if err := json.Unmarshal(body, &q); err != nil || f.decide == nil {
		return nil
	}
	var r wire.DecideReply
	for _, i := range q.Items {
		r.Items = append(r.Items, f.decide(i))
	}
	return r
}

// setDecider replaces the fake retry service's decision function.
func (f *fixture) setDecider(decide func(wire.DecideItem) wire.Decision) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.decide = decide
}

// sink is a fake retry or DLQ shard that records the messages transferred to it.
type sink struct {
	f       *fixture
	service string
}

func (s *sink) Opened(*ledger.Ledger) {}
func (s *sink) Handle([]struct{})     {}
func (s *sink) Committed(c *ledger.Commit) {
	if c.Kind != ledger.KindAccept {
		return
	}
	s.f.mu.Lock()
	defer s.f.mu.Unlock()
	for _, e := range c.Entries {
		s.f.received[s.service] = append(s.f.received[s.service], message.Meta{
			Queue: e.Queue.Name, Attempt: e.Attempt, Generation: e.Generation, WorkerLost: uint32(e.Failures().WorkerLost), Incomplete: uint32(e.Failures().Incomplete), Due: e.Due,
		})
	}
}
func (s *sink) Loaded(*ledger.Entry, *message.Message, message.Meta, error) {}
func (s *sink) Incoming(*message.Message, *message.Meta) error              { return nil }
func (s *sink) Tick(time.Time) time.Time                                    { return time.Time{} }
func (s *sink) Closed(error, []any)                                         {}

// startSink runs the ledgers of a fake retry or DLQ service.
func (f *fixture) startSink(service string) {
	f.Helper()
	conn, err := mesh.Connect(f.timeoutContext(), mesh.ConnectOptions{URL: f.url, Name: service, NoBuffer: true})
	f.must(err)
	f.Cleanup(conn.Close)
	k := lease.NewManager(lease.Options{
		Conn: conn, Service: service, Ledgers: 2, Instance: service + "-a", Logger: f.log,
		Open: func(ctx context.Context, name string) (lease.Handle, error) {
			return ledger.Open[struct{}](ctx, ledger.Options{
				Conn: conn, Stream: shardmap.StreamOf(name, 2), Name: name, Logger: f.log,
			}, &sink{f: f, service: service})
		},
	})
	f.must(k.Start(f.timeoutContext()))
	f.Cleanup(func() { f.must(k.Stop(context.Background())) })
}

func (f *fixture) receivedBy(service string) []message.Meta {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]message.Meta(nil), f.received[service]...)
}

// configure changes the configuration that the fake registry serves.
func (f *fixture) configure(change func(*wire.StoredConfig)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(&f.config)
}

// startRouter starts a router with four shards.
func (f *fixture) startRouter(name string, change func(*router.Options)) *router.Service {
	f.Helper()
	o := router.Options{
		Mesh: mesh.ConnectOptions{URL: f.url}, Instance: name, Shards: 4, Logger: f.log, DrainTimeout: time.Second,
	}
	if change != nil {
		change(&o)
	}
	s, err := router.New(o)
	f.must(err)
	f.must(s.Start(f.timeoutContext()))
	f.Cleanup(func() { f.must(s.Stop(context.Background())) })
	return s
}

// fakeWorker is a worker that speaks the wire protocol directly.
type fakeWorker struct {
	f          *fixture
	nc         *nats.Conn
	record     wire.Worker
	deliveries chan *nats.Msg

	mu       sync.Mutex
	report   *clientwire.InFlightReport // nil means that in-flight requests get no reply
	finished map[string]bool            // by token; set only by runDeduplicating
}

// startWorker registers a worker with one subscription.
func (f *fixture) startWorker(queue string, change func(*wire.Subscription)) *fakeWorker {
	f.Helper()
	p := &fakeWorker{f: f, nc: f.connect(), deliveries: make(chan *nats.Msg, 10000), report: &clientwire.InFlightReport{}}
	id := nuid.Next()
	sub := wire.Subscription{
		ID: id + "-1", Worker: id, Queue: queue, Deliver: wire.DeliverSubject("local", id+"-1"),
		Concurrency: 10, MaxRetries: 3, TimeoutMs: testTimeout.Milliseconds(),
	}
	if change != nil {
		change(&sub)
	}
	sub.Stored = wire.StoredOptions{UpdatedAt: time.Now(), QueueOptions: sub.Shared()}
	p.record = wire.Worker{ID: id, Name: "program", Since: time.Now(), Subscriptions: []wire.Subscription{sub}}
	p.subscribe(sub.Deliver, func(m *nats.Msg) { p.deliveries <- m })
	p.subscribe(clientwire.WorkerSubject(id, clientwire.VerbProbe), func(m *nats.Msg) { f.check(m.Respond(nil)) })
	p.subscribe(clientwire.WorkerSubject(id, clientwire.VerbInFlight), p.handleInFlightRequest)
	f.must(p.nc.Flush())
	f.announceWorker(p.record)
	return p
}

func (f *fixture) check(err error) {
	if err != nil {
		f.Error(err)
	}
}

func (p *fakeWorker) subscribe(subject string, h nats.MsgHandler) {
	p.f.Helper()
	_, err := p.nc.Subscribe(subject, h)
	p.f.must(err)
}

func (p *fakeWorker) handleInFlightRequest(m *nats.Msg) {
	p.mu.Lock()
	defer p.mu.Unlock()
	claims := p.report
	if p.finished != nil {
		claims = p.buildReport()
	}
	if claims == nil {
		return
	}
	body, err := json.Marshal(claims)
	p.f.check(err)
	p.f.check(m.Respond(body))
}

// setReport replaces the list of running and completed deliveries that the worker reports to the
// router.
func (p *fakeWorker) setReport(c *clientwire.InFlightReport) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.report = c
}

// announceWorker updates the fake registry with w and publishes the change event.
func (f *fixture) announceWorker(w wire.Worker) {
	f.Helper()
	f.mu.Lock()
	f.revision++
	w.KVRevision = f.revision
	f.workers[w.ID] = w
	if w.Removed {
		delete(f.workers, w.ID)
	}
	settings := f.settings
	f.mu.Unlock()
	body, err := json.Marshal(wire.WorkerChanged{Worker: w, Settings: settings})
	f.must(err)
	f.must(f.nc.Publish(wire.SubjectWorkerChanged, body))
}

// updateSettings changes the mesh settings and publishes the change event.
func (f *fixture) updateSettings(change func(*wire.Settings)) {
	f.Helper()
	f.mu.Lock()
	settings := wire.DefaultSettings()
	if f.settings != nil {
		settings = *f.settings
	}
	change(&settings)
	settings.Revision++
	f.settings = &settings
	f.mu.Unlock()
	body, err := json.Marshal(settings)
	f.must(err)
	f.must(f.nc.Publish(wire.SubjectSettingsChanged, body))
}

func (p *fakeWorker) deregister() {
	p.f.Helper()
	p.record.Removed = true
	p.f.announceWorker(p.record)
}

func (p *fakeWorker) next() *nats.Msg {
	p.f.Helper()
	deadline := time.NewTimer(testTimeout)
	defer deadline.Stop()
	select {
	case m := <-p.deliveries:
		return m
	case <-deadline.C:
		p.f.Fatal("no delivery")
		return nil
	}
}

func (p *fakeWorker) reply(m *nats.Msg, o protocol.Outcome) {
	p.f.Helper()
	p.f.must(p.nc.PublishMsg(&nats.Msg{Subject: m.Reply, Header: nats.Header{protocol.HeaderOutcome: {string(o)}}}))
}

// runDeduplicating behaves like a conforming worker: it runs each delivery at most once,
// acknowledges it, and reports running and completed deliveries.
func (p *fakeWorker) runDeduplicating(run func(m *nats.Msg)) {
	p.mu.Lock()
	p.finished = map[string]bool{}
	p.mu.Unlock()
	p.ackAfter(func(m *nats.Msg) {
		_, token, _ := clientwire.SplitOutcome(m.Reply)
		p.mu.Lock()
		finished := p.finished[token]
		p.finished[token] = finished
		p.mu.Unlock()
		if !finished {
			run(m)
		}
		p.mu.Lock()
		p.finished[token] = true
		p.mu.Unlock()
	})
}

// buildReport returns the in-flight report for runDeduplicating.
func (p *fakeWorker) buildReport() *clientwire.InFlightReport {
	c := &clientwire.InFlightReport{}
	for token, finished := range p.finished {
		if finished {
			c.Completed = append(c.Completed, clientwire.CompletedDelivery{Token: token, Outcome: protocol.Acknowledged})
			continue
		}
		c.Running = append(c.Running, token)
	}
	return c
}

func (p *fakeWorker) acknowledgeAll() { p.ackAfter(func(*nats.Msg) {}) }

// ackAfter acknowledges each delivery after calling run.
func (p *fakeWorker) ackAfter(run func(m *nats.Msg)) {
	p.handleAll(func(m *nats.Msg) protocol.Outcome {
		run(m)
		return protocol.Acknowledged
	})
}

// handleAll replies to each delivery with the outcome that run returns.
func (p *fakeWorker) handleAll(run func(m *nats.Msg) protocol.Outcome) {
	var working sync.WaitGroup
	stop := make(chan struct{})
	working.Go(func() {
		for {
			select {
			case m := <-p.deliveries:
				o := run(m)
				p.f.check(p.nc.PublishMsg(&nats.Msg{Subject: m.Reply, Header: nats.Header{protocol.HeaderOutcome: {string(o)}}}))
			case <-stop:
				return
			}
		}
	})
	p.f.Cleanup(func() {
		close(stop)
		working.Wait()
	})
}

func (f *fixture) publish(route string) (protocol.PublishAck, *protocol.Error) {
	f.Helper()
	m, err := f.nc.RequestWithContext(f.timeoutContext(), clientwire.PublishQueueSubject(splitRoute(route)), []byte("payload"))
	f.must(err)
	if refused := protocol.ParseErrorBody(m.Data); refused != nil {
		return protocol.PublishAck{}, refused
	}
	var ack protocol.PublishAck
	f.must(json.Unmarshal(m.Data, &ack))
	return ack, nil
}

func (f *fixture) mustPublish(route string) protocol.PublishAck {
	f.Helper()
	ack, refused := f.publish(route)
	if refused != nil {
		f.Fatal(refused)
	}
	return ack
}

// splitRoute parses "<execution>/<route>", or the name of a route in the execution e1.
func splitRoute(name string) (execution, route string) {
	if execution, route, ok := strings.Cut(name, "/"); ok {
		return execution, route
	}
	return "e1", name
}

// spreadRoute returns a route in the i-th execution. Such routes spread over the shards.
func spreadRoute(i int) string { return "e" + strconv.Itoa(i) + "/r" }

func queueOf(route string) string { return scope.ScopedName(splitRoute(route)) }

// queue returns the routers' info about a route's queue.
func (f *fixture) queue(route string) wire.QueueInfo {
	f.Helper()
	pages, err := meshtest.Gather[wire.QueuesPage](f.timeoutContext(), f.nc, wire.OpQueues.Subject, wire.QueuesRequest{Queue: queueOf(route)}, 100*time.Millisecond)
	f.must(err)
	for _, page := range pages {
		for _, q := range page.Queues {
			return q
		}
	}
	return wire.QueueInfo{}
}

func (f *fixture) await(what string, condition func() bool) {
	f.Helper()
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	deadline := time.NewTimer(testTimeout)
	defer deadline.Stop()
	for !condition() {
		select {
		case <-ticker.C:
		case <-deadline.C:
			f.Fatalf("timed out after %v waiting for %s", testTimeout, what)
		}
	}
}

// awaitEmpty waits until a route's queue has no messages that are ready, in flight or being
// transferred to another service.
func (f *fixture) awaitEmpty(route string) wire.QueueInfo {
	f.Helper()
	var q wire.QueueInfo
	f.await("an empty queue", func() bool {
		q = f.queue(route)
		return q.Queue != "" && q.Ready+q.InFlight+q.InHandover == 0
	})
	return q
}

// withOneShard makes the router store all queues in one stream.
func withOneShard(o *router.Options) { o.Shards = 1 }
