package harness

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness/sdkclient"
)

// Workload sends messages through standard queues, FIFO queues, a topic and a named queue, with
// retries, dead letters and redrives, and records what its clients observe.
//
// Publishes use the SDK's defaults: they have no deadline and no deduplication ID, and the
// workload never repeats one.
type Workload struct {
	t       testing.TB
	mesh    *Mesh
	clients []sdkclient.Client
	streams []*publishStream

	histories      map[sdkclient.Target]*history // by subscription
	redriveTimeout time.Duration

	mu        sync.Mutex
	tolerated []interval // the times during which publishes may fail
	failures  []failedPublish

	stopPublishers, stopOperator context.CancelFunc
	publishers, operator         sync.WaitGroup
}

// publishStream is one client's sequence of publishes to one destination.
type publishStream struct {
	name      string
	client    sdkclient.Client
	to        sdkclient.Target
	group     string
	histories []*history // one per subscription that receives the messages

	sent      atomic.Int64 // the number of the latest publish
	completed atomic.Int64 // the highest number that a handler has acknowledged; written under Workload.mu
	retried   atomic.Int64 // like completed, for messages that were acknowledged after a retry
	redriven  atomic.Int64 // like completed, for messages that were acknowledged after a redrive
}

type failedPublish struct {
	interval
	err error
}

const (
	scriptPeriod    = 40 // the outcomes of a stream's messages repeat after this many messages
	workloadQueues  = 3  // standard queues, and as many FIFO queues
	redriveInterval = 250 * time.Millisecond
	// maxBacklog is the number of messages by which a stream's publisher may be ahead of its handlers. On
	// an overloaded machine, the backlog of a FIFO group would otherwise grow for the whole test.
	maxBacklog = 8
)

// StartWorkload starts a Workload that publishes up to rate messages per second in total. It
// has one client per server in the mesh's URL. Each client publishes to every destination and handles
// every queue.
func StartWorkload(t testing.TB, m *Mesh, rate int) *Workload {
	t.Helper()
	return startWorkload(t, m, rate, strings.Count(m.URL, ",")+1, time.Second)
}

// StartBrokerWorkload is like StartWorkload for faults of a remote broker. Each of the clients publishes
// to its own group in every FIFO queue. The workload waits for each redrive, because abandoned requests
// would pile up in the router while the broker is slow.
func StartBrokerWorkload(t testing.TB, m *Mesh, rate, clients int) *Workload {
	t.Helper()
	return startWorkload(t, m, rate, clients, time.Minute)
}

func startWorkload(t testing.TB, m *Mesh, rate, clients int, redriveTimeout time.Duration) *Workload {
	t.Helper()
	w := &Workload{t: t, mesh: m, redriveTimeout: redriveTimeout, histories: make(map[sdkclient.Target]*history)}
	urls := strings.Split(m.URL, ",")
	for i := range clients {
		first := i % len(urls)
		c := sdkclient.Local{SDK: Connect(t, strings.Join(slices.Concat(urls[first:], urls[:first]), ","), client.NATS(nats.DontRandomize()))}
		w.clients = append(w.clients, c)
		w.addStreams(c, "client"+strconv.Itoa(i+1), "")
	}
	for i, c := range w.clients {
		w.subscribe(c, "", i == 0)
	}
	w.start(rate)
	return w
}

// StartMixedWorkload is like StartWorkload with one client per build, which runs that build's SDK in a
// child process. Each client handles its own queues and publishes to those of all clients, so that
// progress requires every pair of producer and worker to work.
func StartMixedWorkload(t testing.TB, m *Mesh, rate int, builds ...*Build) *Workload {
	t.Helper()
	w := &Workload{t: t, mesh: m, redriveTimeout: time.Second, histories: make(map[sdkclient.Target]*history)}
	if len(m.Brokers()) > 1 { // a remote broker besides builtin; see StartBrokerWorkload
		w.redriveTimeout = time.Minute
	}
	prefix := func(b *Build) string { return "sdk-" + strings.ReplaceAll(b.Version, ".", "-") + "-" }
	for _, producer := range builds {
		c := producer.connectSDK(t, m)
		w.clients = append(w.clients, c)
		for _, worker := range builds {
			w.addStreams(c, producer.Version, prefix(worker))
		}
	}
	for i, c := range w.clients {
		w.subscribe(c, prefix(builds[i]), true)
	}
	for i, s := range w.streams {
		s.sent.Store(int64(i * 7 % scriptPeriod)) // the streams take turns at failing, which shortens Exercise
	}
	w.start(rate)
	return w
}

func (w *Workload) start(rate int) {
	t := w.t
	publishing, stopPublishers := context.WithCancel(t.Context())
	operating, stopOperator := context.WithCancel(t.Context())
	w.stopPublishers, w.stopOperator = stopPublishers, stopOperator
	for _, s := range w.streams {
		w.publishers.Go(func() { w.publish(publishing, s, time.Second*time.Duration(len(w.streams))/time.Duration(rate)) })
	}
	w.operator.Go(func() { w.redrive(operating) })
	t.Cleanup(func() { w.publishers.Wait(); w.operator.Wait() }) // t.Context has ended by then
}

// queueTargets returns the standard queues, FIFO queues and function whose names begin with prefix.
func queueTargets(prefix string) (all []sdkclient.Target) {
	for i := range workloadQueues {
		all = append(all,
			sdkclient.Target{Kind: sdkclient.Standard, Name: prefix + "standard" + strconv.Itoa(i)},
			sdkclient.Target{Kind: sdkclient.FIFO, Name: prefix + "fifo" + strconv.Itoa(i)})
	}
	return append(all, sdkclient.Target{Kind: sdkclient.Jobs, Name: prefix + "jobs"})
}

// topicTargets returns the two subscriptions to the topic whose name begins with prefix.
func topicTargets(prefix string) (group, observer sdkclient.Target) {
	return sdkclient.Target{Kind: sdkclient.Group, Name: prefix + "topic"}, sdkclient.Target{Kind: sdkclient.Observer, Name: prefix + "topic"}
}

// addStreams adds a stream from the client to each destination whose name begins with prefix.
func (w *Workload) addStreams(c sdkclient.Client, name, prefix string) {
	add := func(subscriptions ...sdkclient.Target) {
		s := &publishStream{name: name + "/" + subscriptions[0].Name, client: c, to: subscriptions[0]}
		if s.to.Kind == sdkclient.FIFO {
			s.group = name
		}
		for _, subscription := range subscriptions {
			if w.histories[subscription] == nil {
				w.histories[subscription] = newHistory()
			}
			s.histories = append(s.histories, w.histories[subscription])
		}
		w.streams = append(w.streams, s)
	}
	for _, to := range queueTargets(prefix) {
		add(to)
	}
	add(topicTargets(prefix))
}

// subscribe makes the client handle the destinations whose names begin with prefix. Only one client can
// be the topic's observer.
func (w *Workload) subscribe(c sdkclient.Client, prefix string, isObserver bool) {
	w.t.Helper()
	group, observer := topicTargets(prefix)
	targets := append(queueTargets(prefix), group)
	if isObserver {
		targets = append(targets, observer)
	}
	for _, to := range targets {
		if err := c.Subscribe(w.t.Context(), to, w.handler(to)); err != nil {
			w.t.Fatalf("failed to subscribe to %v: %v", to, err)
		}
	}
}

// publish sends the stream's messages one at a time until stop ends. It lets the last one finish.
func (w *Workload) publish(stop context.Context, s *publishStream, every time.Duration) {
	for confirmed := int64(0); stop.Err() == nil; _ = pause(stop, every) {
		if confirmed-s.completed.Load() >= maxBacklog {
			continue
		}
		payload, began := fmt.Sprintf(`"%s %d"`, s.name, s.sent.Add(1)), time.Now() // a job's input must be JSON
		for _, h := range s.histories {
			h.begin(payload, s.group)
		}
		receipt, err := s.client.Publish(w.t.Context(), sdkclient.Message{To: s.to, Group: s.group, Data: []byte(payload)})
		for _, h := range s.histories {
			h.end(payload, receipt, err)
		}
		if err == nil {
			confirmed = s.sent.Load()
			continue
		}
		w.mu.Lock()
		w.failures = append(w.failures, failedPublish{interval{began, time.Now()}, fmt.Errorf("%s: %w", payload, err)})
		w.mu.Unlock()
	}
}

// handler returns the handler of a subscription. A message's number selects its outcomes, so a
// redelivery has the same outcome. Every message is acknowledged after at most one redrive.
func (w *Workload) handler(subscription sdkclient.Target) sdkclient.Handler {
	h := w.histories[subscription]
	return func(ctx context.Context, d *client.Delivery) protocol.Outcome {
		name, number, _ := strings.Cut(strings.Trim(string(d.Data), `"`), " ")
		n, _ := strconv.ParseInt(number, 10, 64) // the history reports a foreign payload
		outcome := protocol.Acknowledged
		switch {
		case n%10 == 2 && d.Attempt == 1, n%scriptPeriod == 4 && d.Generation == 0:
			outcome = protocol.Failed
		case n%scriptPeriod == 6 && d.Generation == 0:
			outcome = protocol.Rejected
		case n%10 == 8: // keeps some deliveries in flight when a fault begins
			if pause(ctx, 200*time.Millisecond) != nil {
				return protocol.Cancelled
			}
		}
		h.handled(d, outcome)
		if outcome == protocol.Acknowledged {
			w.acknowledged(name, n, d)
		}
		return outcome
	}
}

// acknowledged records the progress of the named stream after its message n was acknowledged.
func (w *Workload) acknowledged(stream string, n int64, d *client.Delivery) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.streams {
		if s.name != stream {
			continue
		}
		s.completed.Store(max(s.completed.Load(), n))
		if d.Attempt > 1 {
			s.retried.Store(max(s.retried.Load(), n))
		}
		if d.Generation > 0 {
			s.redriven.Store(max(s.redriven.Load(), n))
		}
	}
}

// redrive redrives all dead letters periodically until ctx ends.
func (w *Workload) redrive(ctx context.Context) {
	for pause(ctx, redriveInterval) == nil {
		_, err := requestWithin(w.mesh, w.redriveTimeout, admin.Redrive, admin.Selection{All: true})
		if err != nil && ctx.Err() == nil && !isUnavailable(err) {
			w.t.Errorf("redrive: %v", err)
		}
	}
}

// Progress waits until each client has published a new message to each destination and these
// messages have been acknowledged.
func (w *Workload) Progress() {
	w.t.Helper()
	sent := make([]int64, len(w.streams))
	for i, s := range w.streams {
		sent[i] = s.sent.Load()
	}
	var stalled []*publishStream
	if !poll(Timeout, func() bool {
		stalled = nil
		for i, s := range w.streams {
			if s.completed.Load() <= sent[i] {
				stalled = append(stalled, s)
			}
		}
		return stalled == nil
	}) {
		w.report("publish failed", w.unexpectedFailures())
		for _, s := range stalled {
			w.t.Logf("%s: %d sent, %d acknowledged; %s", s.name, s.sent.Load(), s.completed.Load(), s.histories[0].describeOldest(`"`+s.name+" "))
		}
		w.t.Fatalf("no progress for %v; the mesh holds %+v", Timeout, w.mesh.Queues(""))
	}
}

// Exercise is like Progress, but also waits until a new message has been retried and another has been
// dead-lettered and redriven. These messages pass through the retry and dlq services.
func (w *Workload) Exercise() {
	w.t.Helper()
	sent := make(map[*publishStream]int64)
	for _, s := range w.streams {
		if s.to.Kind != sdkclient.FIFO { // the router itself holds a FIFO message until its retry
			sent[s] = s.sent.Load()
		}
	}
	w.Progress()
	var retried, redriven bool
	if !poll(Timeout, func() bool {
		for s, n := range sent {
			retried, redriven = retried || s.retried.Load() > n, redriven || s.redriven.Load() > n
		}
		return retried && redriven
	}) {
		w.t.Fatalf("no progress for %v (retried: %t, redriven: %t); the mesh holds %+v", Timeout, retried, redriven, w.mesh.Queues(""))
	}
}

// TolerateErrors calls outage and waits for Progress. Publishes may fail with UNAVAILABLE or TIMEOUT
// during that time. At any other time, a failed publish fails the test.
func (w *Workload) TolerateErrors(outage func()) {
	w.t.Helper()
	begin := time.Now()
	outage()
	w.Progress()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.tolerated = append(w.tolerated, interval{begin, time.Now()})
}

// Finish stops publishing, waits until all messages are acknowledged and checks the history: no
// message is lost or stored twice, FIFO groups are in order, attempts count up without gaps, and no
// publish failed. It then requires that `waybill mesh reconcile` finds the mesh balanced.
func (w *Workload) Finish() {
	w.t.Helper()
	w.stopPublishers()
	w.publishers.Wait()
	// After a timeout, the history identifies the messages that are missing.
	if poll(Timeout, w.isComplete) {
		Await(w.t, "the mesh holds no messages", w.isDrained)
	}
	w.stopOperator()
	w.operator.Wait()
	var v AuditResult
	for subscription, h := range w.histories {
		w.report(fmt.Sprint(subscription), h.check(&v))
	}
	w.report("publish failed", w.unexpectedFailures())
	w.t.Logf("%+v; %d failed publishes", v, len(w.failures))
	if v.Redriven == 0 {
		w.t.Error("got no redriven message, want at least one")
	}
	w.mesh.Balanced()
	for _, c := range w.clients {
		c.Close(w.t.Context()) // at cleanup, the nodes may have been killed, and Close would wait for them
	}
}

func (w *Workload) isComplete() bool {
	for _, h := range w.histories {
		if h.pending() > 0 {
			return false
		}
	}
	return true
}

// isDrained reports whether the mesh has also delivered the messages that the history cannot know
// of: unconfirmed publishes and second copies.
func (w *Workload) isDrained() bool {
	queues := w.mesh.AwaitIdle("", Timeout)
	for _, q := range queues {
		if q.Dead > 0 {
			return false
		}
	}
	return true
}

func (w *Workload) unexpectedFailures() (all []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, f := range w.failures {
		overlaps := func(i interval) bool { return !i.end.Before(f.begin) && !i.begin.After(f.end) }
		if !isUnavailable(f.err) || !slices.ContainsFunc(w.tolerated, overlaps) {
			all = append(all, fmt.Sprintf("%s to %s: %v", f.begin.Format(time.TimeOnly), f.end.Format(time.TimeOnly), f.err))
		}
	}
	return all
}

func (w *Workload) report(subject string, violations []string) {
	w.t.Helper()
	const shown = 20
	if len(violations) > 0 {
		w.t.Errorf("%s: %d violations:\n%s", subject, len(violations), strings.Join(violations[:min(len(violations), shown)], "\n"))
	}
}
