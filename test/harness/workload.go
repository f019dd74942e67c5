package harness

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/admin"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Workload sends messages through standard queues, FIFO queues, a topic and a named queue, with
// retries, dead letters and redrives, and records what its clients observe.
//
// It has one client per NATS server. Each client publishes to every destination and handles every
// queue. Publishes use the SDK's defaults: they have no deadline and no deduplication ID, and the
// workload never repeats one.
type Workload struct {
	t       testing.TB
	mesh    *Mesh
	clients []*client.Client
	streams []*publishStream

	histories map[string]*history // by subscription

	mu        sync.Mutex
	tolerated []interval // the times during which publishes may fail
	failures  []failedPublish

	stopPublishers, stopOperator context.CancelFunc
	publishers, operator         sync.WaitGroup
}

// publishStream is one client's sequence of publishes to one destination.
type publishStream struct {
	name      string
	client    *client.Client
	to        client.Destination
	group     string
	histories []*history // one per subscription that receives the messages

	sent      atomic.Int64 // the number of the latest publish
	completed atomic.Int64 // the highest number that a handler has acknowledged; written under Workload.mu
}

type failedPublish struct {
	interval
	err error
}

const (
	workloadExecution = "workload"
	workloadTopic     = "workload"
	workloadQueues    = 3 // standard queues, and as many FIFO queues
	redriveInterval   = 250 * time.Millisecond
	// maxBacklog is the number of messages by which a stream's publisher may be ahead of its handlers. On
	// an overloaded machine, the backlog of a FIFO group would otherwise grow for the whole test.
	maxBacklog = 8
)

// StartWorkload starts a Workload that publishes up to rate messages per second in total. It
// connects to each server in the mesh's URL.
func StartWorkload(t testing.TB, m *Mesh, rate int) *Workload {
	t.Helper()
	w := &Workload{t: t, mesh: m, histories: make(map[string]*history)}
	urls := strings.Split(m.URL, ",")
	for i := range urls {
		c := Connect(t, strings.Join(slices.Concat(urls[i:], urls[:i]), ","), client.NATS(nats.DontRandomize()))
		w.clients = append(w.clients, c)
		w.addStreams(c, "client"+strconv.Itoa(i+1))
	}
	for _, c := range w.clients {
		w.subscribe(c)
	}
	publishing, stopPublishers := context.WithCancel(t.Context())
	operating, stopOperator := context.WithCancel(t.Context())
	w.stopPublishers, w.stopOperator = stopPublishers, stopOperator
	for _, s := range w.streams {
		w.publishers.Go(func() { w.publish(publishing, s, time.Second*time.Duration(len(w.streams))/time.Duration(rate)) })
	}
	w.operator.Go(func() { w.redrive(operating) })
	t.Cleanup(func() { w.publishers.Wait(); w.operator.Wait() }) // t.Context has ended by then
	return w
}

func standardRoute(i int) string { return "standard" + strconv.Itoa(i) }
func fifoRoute(i int) string     { return "fifo" + strconv.Itoa(i) }

func (w *Workload) addStreams(c *client.Client, name string) {
	add := func(to client.Destination, group string, subscriptions ...string) {
		s := &publishStream{name: name + "/" + subscriptions[0], client: c, to: to, group: group}
		for _, subscription := range subscriptions {
			if w.histories[subscription] == nil {
				w.histories[subscription] = newHistory()
			}
			s.histories = append(s.histories, w.histories[subscription])
		}
		w.streams = append(w.streams, s)
	}
	for i := range workloadQueues {
		add(client.Queue(workloadExecution, standardRoute(i)), "", standardRoute(i))
		add(client.Queue(workloadExecution, fifoRoute(i)), name, fifoRoute(i))
	}
	add(client.Topic(workloadTopic), "", "group", "observer")
	add(client.Job("default", "default", "workload"), "", "jobs")
}

func (w *Workload) subscribe(c *client.Client) {
	w.t.Helper()
	ctx, backoff := w.t.Context(), client.Backoff(20*time.Millisecond)
	for i := range workloadQueues {
		Work(w.t, c, workloadExecution, standardRoute(i), w.handler(standardRoute(i)), backoff)
		// A blocked group keeps its order across a redrive.
		Work(w.t, c, workloadExecution, fifoRoute(i), w.handler(fifoRoute(i)), backoff, client.FIFO(), client.OnDeadLetter(protocol.DeadLetterBlock))
	}
	_, err := c.Observe(ctx, workloadTopic, w.handler("group"), backoff, client.ConsumerGroup("group"), client.RetainForever())
	if err == nil && c == w.clients[0] {
		_, err = c.Observe(ctx, workloadTopic, w.handler("observer"), backoff, client.ObserverID("observer"), client.RetainForever())
	}
	if err == nil {
		job := w.handler("jobs")
		_, err = c.Handle(ctx, "default", "workload", func(ctx context.Context, _ []byte) ([]byte, error) {
			return nil, job(ctx, client.JobFromContext(ctx))
		})
	}
	if err != nil {
		w.t.Fatal(err)
	}
}

// publish sends the stream's messages one at a time until stop ends. It lets the last one finish.
func (w *Workload) publish(stop context.Context, s *publishStream, every time.Duration) {
	var opts []client.PublishOption
	if s.group != "" {
		opts = append(opts, client.MessageGroup(s.group))
	}
	for confirmed := int64(0); stop.Err() == nil; _ = pause(stop, every) {
		if confirmed-s.completed.Load() >= maxBacklog {
			continue
		}
		payload, began := fmt.Sprintf(`"%s %d"`, s.name, s.sent.Add(1)), time.Now() // a job's input must be JSON
		for _, h := range s.histories {
			h.begin(payload, s.group)
		}
		receipt, err := s.client.Publish(w.t.Context(), s.to, []byte(payload), opts...)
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

var errScripted = errors.New("scripted failure")

// handler returns the handler of a subscription. A message's number selects its outcomes, so a
// redelivery has the same outcome. Every message is acknowledged after at most one redrive.
func (w *Workload) handler(subscription string) client.Handler {
	h := w.histories[subscription]
	return func(ctx context.Context, d *client.Delivery) error {
		name, number, _ := strings.Cut(strings.Trim(string(d.Data), `"`), " ")
		n, _ := strconv.ParseInt(number, 10, 64) // the history reports a foreign payload
		switch {
		case n%10 == 2 && d.Attempt == 1, n%40 == 4 && d.Generation == 0:
			h.handled(d, protocol.Failed)
			return errScripted
		case n%40 == 6 && d.Generation == 0:
			h.handled(d, protocol.Rejected)
			return client.Reject(errScripted)
		case n%10 == 8: // keeps some deliveries in flight when a fault begins
			if err := pause(ctx, 200*time.Millisecond); err != nil {
				return err
			}
		}
		h.handled(d, protocol.Acknowledged)
		w.mu.Lock()
		defer w.mu.Unlock()
		for _, s := range w.streams {
			if s.name == name && n > s.completed.Load() {
				s.completed.Store(n)
			}
		}
		return nil
	}
}

// redrive redrives all dead letters periodically until ctx ends.
func (w *Workload) redrive(ctx context.Context) {
	for pause(ctx, redriveInterval) == nil {
		_, err := requestWithin(w.mesh, time.Second, w.mesh.admin.Redrive, admin.Selection{All: true})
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
// publish failed. It then requires that `waybill reconcile` finds the mesh balanced.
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
		w.report(subscription, h.check(&v))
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
