package brokertest

import (
	"encoding/json"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// worker is a minimal worker built on the wire protocol alone. It registers, sends keepalives,
// responds to liveness probes, reports its running deliveries on request, and replies to
// deliveries.
type worker struct {
	s    *suite
	nc   *nats.Conn
	id   string
	name string

	deliveries chan delivery

	mu        sync.Mutex
	revision  uint64
	subs      map[string]bool // deliver subjects
	specs     []clientwire.SubscriptionSpec
	functions []clientwire.DeclaredFunction // the functions whose jobs it runs
	running   map[string]bool               // by delivery token
	finished  map[string]*nats.Msg          // the first reply, by delivery token
	ids       map[string]string
	warnings  []string
	stopped   chan struct{}
	stop      func()

	acceptsFrames bool // see suite.timedWorker
}

// delivery is one message received by a worker.
type delivery struct {
	*nats.Msg
	w       *worker
	arrived time.Time
}

func (s *suite) worker(specs ...clientwire.SubscriptionSpec) *worker {
	s.Helper()
	w := s.unregistered()
	w.register(specs...)
	return w
}

// on returns a subscription to a route of the test's execution, with a 1 ms backoff.
func (s *suite) on(route string) clientwire.SubscriptionSpec {
	return clientwire.SubscriptionSpec{Ref: route, Execution: s.execution, Route: route, BackoffMs: 1}
}

// unregistered returns a connected worker that has not registered yet.
func (s *suite) unregistered() *worker {
	s.Helper()
	w := &worker{
		s: s, nc: s.connect(s.consumer), id: nuid.Next(), name: s.Name(),
		deliveries: make(chan delivery, 4096),
		subs:       make(map[string]bool), running: make(map[string]bool), finished: make(map[string]*nats.Msg),
		ids:     make(map[string]string),
		stopped: make(chan struct{}),
	}
	w.stop = sync.OnceFunc(func() { close(w.stopped) })
	w.subscribe(w.subject(clientwire.VerbProbe), func(m *nats.Msg) { w.respond(m, nil) })
	w.subscribe(w.subject(clientwire.VerbInFlight), w.reportInFlight)
	var beating sync.WaitGroup
	beating.Go(w.runKeepalive)
	s.Cleanup(func() {
		w.stop()
		beating.Wait()
	})
	return w
}

// subject returns the subject on which the worker serves a verb.
func (w *worker) subject(verb string) string {
	return clientwire.WorkerSubject(clientwire.QualifyWorker(w.s.consumer.name, w.id), verb)
}

func (w *worker) subscribe(subject string, h nats.MsgHandler) {
	w.s.Helper()
	if _, err := w.nc.Subscribe(subject, h); err != nil {
		w.s.Fatalf("subscribing to %s: %v", subject, err)
	}
}

func (w *worker) respond(m *nats.Msg, response []byte) {
	if err := m.Respond(response); err != nil {
		w.s.Logf("failed to respond: %v", err)
	}
}

// register declares the worker's subscriptions and subscribes to their delivery subjects.
func (w *worker) register(specs ...clientwire.SubscriptionSpec) {
	w.s.Helper()
	w.mu.Lock()
	w.specs = specs
	w.revision++
	req := w.registration()
	w.mu.Unlock()
	r := registryRequest[clientwire.RegisterReply](w.s, clientwire.SubjectRegister, req)
	w.warnings = r.Warnings
	for _, sub := range r.Subscriptions {
		w.listen(sub)
	}
	for _, f := range r.Functions {
		w.listen(clientwire.RegisteredSubscription{Ref: f.ID, Deliver: f.Deliver})
	}
	if err := w.nc.Flush(); err != nil {
		w.s.Fatalf("subscribing: %v", err)
	}
}

// hasFixedDelay reports whether the broker's default backoff is its own constant delay.
func (s *suite) hasFixedDelay() bool { return s.Capabilities.Delay == driver.DelayFixed }

// registration returns the worker's registration request. The caller must hold w.mu.
func (w *worker) registration() clientwire.RegisterRequest {
	return clientwire.RegisterRequest{
		WorkerID: w.id, Name: w.name, Revision: w.revision, Subscriptions: w.specs, Functions: w.functions, Jobs: len(w.functions) > 0,
		Frames: w.acceptsFrames, EnforcesTimeouts: w.acceptsFrames,
	}
}

// tryRegister sends a registration and returns its error. It retries UNAVAILABLE.
func (w *worker) tryRegister(specs ...clientwire.SubscriptionSpec) (refused *protocol.Error) {
	w.s.Helper()
	req := clientwire.RegisterRequest{WorkerID: w.id, Name: w.name, Revision: 1, Subscriptions: specs}
	w.s.eventually("a reply to the registration", func() bool {
		_, err := request[clientwire.RegisterReply](w.s, clientwire.SubjectRegister, req)
		refused = protocol.AsError(err)
		return protocol.CodeOf(err) != protocol.CodeUnavailable
	})
	return refused
}

func (w *worker) listen(sub clientwire.RegisteredSubscription) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ids[sub.Ref] = sub.ID
	if !w.subs[sub.Deliver] {
		w.subs[sub.Deliver] = true
		w.subscribe(sub.Deliver, w.onDelivery)
	}
}

// onDelivery passes a new delivery to the test and ignores one that is already running. For a
// finished delivery it resends the outcome, which may have been lost.
func (w *worker) onDelivery(m *nats.Msg) {
	w.mu.Lock()
	_, token, ok := clientwire.SplitOutcome(m.Reply)
	previous, runs := w.finished[token], w.running[token]
	if previous == nil {
		w.running[token] = true
	}
	w.mu.Unlock()
	switch {
	case !ok:
		w.s.Errorf("invalid reply subject %q in a delivery", m.Reply)
	case previous != nil:
		w.sendReply(previous)
	case !runs:
		w.deliveries <- delivery{Msg: m, w: w, arrived: time.Now()}
	}
}

func (w *worker) reportInFlight(m *nats.Msg) {
	w.mu.Lock()
	var c clientwire.InFlightReport
	for token := range w.running {
		c.Running = append(c.Running, token)
	}
	w.mu.Unlock()
	body, err := json.Marshal(c)
	if err != nil {
		w.s.Errorf("failed to encode in-flight report: %v", err)
		return
	}
	w.respond(m, body)
}

// runKeepalive sends a keepalive every second until the worker stops.
func (w *worker) runKeepalive() {
	t := time.NewTicker(time.Second)
	defer t.Stop()
	inbox := w.nc.NewInbox()
	if _, err := w.nc.Subscribe(inbox, w.onKeepaliveReply); err != nil {
		return // the connection is already closed
	}
	for {
		select {
		case <-t.C:
			w.keepalive(inbox)
		case <-w.stopped:
			return
		}
	}
}

func (w *worker) keepalive(inbox string) {
	w.mu.Lock()
	body, err := json.Marshal(clientwire.Keepalive{Revision: w.revision, InFlight: len(w.running)})
	w.mu.Unlock()
	if err == nil && w.nc.IsConnected() {
		_ = w.nc.PublishRequest(w.s.consumer.subject(clientwire.SubjectKeepalive+w.id), inbox, body) // on failure, the next keepalive serves as the retry
	}
}

// onKeepaliveReply registers again if the registry does not know the worker.
func (w *worker) onKeepaliveReply(m *nats.Msg) {
	var r clientwire.KeepaliveReply
	if m.Header.Get(protocol.HeaderStatus) != "" || json.Unmarshal(m.Data, &r) != nil || r.Known {
		return
	}
	w.mu.Lock()
	body, err := json.Marshal(w.registration())
	w.mu.Unlock()
	if err == nil {
		_ = w.nc.Publish(w.s.consumer.subject(clientwire.SubjectRegister), body) // the next keepalive triggers a retry
	}
}

// next waits for the next delivery.
func (w *worker) next() delivery {
	w.s.Helper()
	return w.s.next(w.deliveries)
}

func (s *suite) next(deliveries <-chan delivery) delivery {
	s.Helper()
	select {
	case d := <-deliveries:
		return d
	case <-time.After(testTimeout):
		s.Fatalf("waited %v for a delivery", testTimeout)
		return delivery{}
	}
}

// forwardTo sends every delivery to all, which several workers may share.
func (w *worker) forwardTo(all chan<- delivery) {
	w.consume(func(d delivery) { all <- d })
}

// kill simulates a crash: it closes the connection without deregistering or replying.
func (w *worker) kill() {
	w.stop()
	w.nc.Close()
}

// crash is like kill, but first deregisters the worker, so that the test need not wait for its liveness timeout.
func (w *worker) crash() {
	w.s.Helper()
	w.deregister()
	w.kill()
}

// deregister withdraws the worker's registration.
func (w *worker) deregister() {
	w.s.Helper()
	w.stop()
	w.mu.Lock()
	req := clientwire.DeregisterRequest{WorkerID: w.id, Revision: w.revision} // the reply to a late keepalive must not restore it
	w.mu.Unlock()
	registryRequest[protocol.Empty](w.s, clientwire.SubjectDeregister, req)
}

// leave deregisters the only consumer of queue and waits until the router has removed it. The registry
// waits only briefly for that, so a test that needs an undisturbed backlog cannot rely on deregister.
func (w *worker) leave(queue string) {
	w.s.Helper()
	w.deregister()
	w.s.eventually("the subscriber to leave", func() bool { return w.s.queueNamed(queue).Consumers == 0 })
}

// each replies to every delivery with the outcome that f returns, until the test ends.
func (w *worker) each(f func(d delivery) protocol.Outcome) {
	w.consume(func(d delivery) { d.end(f(d)) })
}

// consume calls take for every delivery until the test ends.
func (w *worker) consume(take func(d delivery)) {
	var working sync.WaitGroup
	working.Go(func() {
		for {
			select {
			case d := <-w.deliveries:
				take(d)
			case <-w.stopped:
				return
			}
		}
	})
	w.s.Cleanup(func() {
		w.stop()
		working.Wait()
	})
}

func (d delivery) attempt() int {
	n, err := strconv.Atoi(d.Header.Get(protocol.HeaderAttempt))
	if err != nil {
		d.w.s.Errorf("invalid attempt header %q in a delivery", d.Header.Get(protocol.HeaderAttempt))
	}
	return n
}

func (d delivery) id() string { return d.Header.Get(protocol.HeaderMessageID) }

// end replies with an outcome.
func (d delivery) end(o protocol.Outcome) { d.endWith(o, "") }

func (d delivery) endWith(o protocol.Outcome, text string) {
	m := &nats.Msg{Subject: d.Reply, Data: []byte(text), Header: nats.Header{}}
	m.Header.Set(protocol.HeaderOutcome, string(o))
	d.reply(m)
}

// reply sends an arbitrary reply message.
func (d delivery) reply(m *nats.Msg) {
	d.w.mu.Lock()
	_, token, _ := clientwire.SplitOutcome(d.Reply)
	delete(d.w.running, token)
	m.Subject = d.Reply
	if d.w.finished[token] == nil {
		d.w.finished[token] = m
	}
	d.w.mu.Unlock()
	d.w.sendReply(m)
}

func (w *worker) sendReply(reply *nats.Msg) {
	if err := w.nc.PublishMsg(reply); err != nil {
		w.s.Logf("replying: %v", err)
	}
}

// nextAfterRestart returns the next delivery that is still valid after a restart. On a slow
// machine, the old router may deliver a retry before it stops. If the broker's deliveries do not
// survive a failover, the new router repeats that delivery. The function then skips deliveries from
// the old router, which have the same epoch as the argument earlier.
func (w *worker) nextAfterRestart(earlier delivery) delivery {
	w.s.Helper()
	for {
		d := w.next()
		if w.s.Capabilities.SurvivesFailover || d.Header.Get(protocol.HeaderEpoch) != earlier.Header.Get(protocol.HeaderEpoch) {
			return d
		}
	}
}
