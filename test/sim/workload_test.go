//go:build sim

package sim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/test/sim/model"
)

const (
	maxAttempts    = 3
	backoff        = 500 * time.Millisecond
	handlerTimeout = 30 * time.Minute
	longestRun     = 30 * time.Second // of a random script, which then runs at most twice
	requestTimeout = 30 * time.Second
	tenantLimit    = 2 // the group_concurrency of tenantQueue
	// aftermath is how long a failed request or an ended fault may still take effect.
	aftermath = 30 * time.Second

	mainExecution = "main" // is never closed
	topic         = "events"
	jobQueue      = "jobs"
	endQueue      = "ends"  // the named queue and function of the on_end jobs
	fifoStage     = "store" // follows the stages, and receives only follow-ups
)

// The rules that need a running mesh, in addition to those of package model.
const (
	notEnded   model.Rule = "a closed execution did not end"
	notDrained model.Rule = "a queue did not drain"
	leftBehind model.Rule = "an ended pipeline left state behind"
	unbalanced model.Rule = "the mesh's counters do not match its messages"
)

var (
	consumerGroups = []string{"audit", "billing"}
	// stages are the routes of the executions other than mainExecution.
	stages = []string{"parse", "index"}

	standardQueue = route(mainExecution, "standard")
	fifoQueue     = destination{to: client.Queue(mainExecution, "fifo"), execution: mainExecution, queues: []string{scope.ScopedName(mainExecution, "fifo")}, fifo: true}
	// scratchQueue takes the operations that delete whole queues, which would hide losses in the others.
	scratchQueue = route(mainExecution, "scratch")
	tenantQueue  = route(mainExecution, "tenants")
	namedQueue   = destination{to: client.Job(jobQueue, protocol.DefaultNamespace, jobQueue), queues: []string{scope.JobsQueue(jobQueue)}, fifo: true}
	sharedTopic  = destination{to: client.Topic(topic), queues: []string{groupQueue(consumerGroups[0]), groupQueue(consumerGroups[1])}}
	destinations = []destination{standardQueue, fifoQueue, scratchQueue, namedQueue, sharedTopic, tenantQueue}
)

// destination is the target of a publish.
type destination struct {
	to        client.Destination
	execution string
	queues    []string // the full names of the queues that receive the message
	fifo      bool
}

func route(execution, name string) destination {
	return destination{to: client.Queue(execution, name), execution: execution, queues: []string{scope.ScopedName(execution, name)}}
}

func groupQueue(group string) string {
	name, _ := scope.Ledger{}.Format(scope.GroupName(topic, group)) // the names are valid constants
	return name
}

// script is a payload. It determines how handlers treat the message until it is redriven.
type script struct {
	Serial   uint64        `json:"n"`
	Group    string        `json:"group,omitempty"`
	Tenant   string        `json:"tenant,omitempty"`
	Delay    time.Duration `json:"delay,omitempty"`
	Duration time.Duration `json:"duration,omitempty"` // of each run
	Failures int           `json:"failures,omitempty"`
	Reject   bool          `json:"reject,omitempty"`   // after the failures
	Portable bool          `json:"portable,omitempty"` // no worker refuses it as incompatible

	Emits     int    `json:"emits,omitempty"`     // follow-ups from each run, whatever its outcome
	Publishes bool   `json:"publishes,omitempty"` // each run also publishes a message immediately
	Healthy   bool   `json:"healthy,omitempty"`   // no descendant becomes a dead letter
	Path      string `json:"path,omitempty"`      // distinguishes the follow-ups that descend from one Serial
}

func (s script) outcome(d *client.Delivery) (protocol.Outcome, error) {
	switch {
	case d.Generation == 0 && d.Attempt <= s.Failures:
		return protocol.Failed, errScripted
	case d.Generation == 0 && s.Reject:
		return protocol.Rejected, client.Reject(errScripted)
	}
	return protocol.Acknowledged, nil
}

var errScripted = errors.New("scripted failure")

func randomScript(r *rand.Rand, d destination) script {
	s := script{Failures: pick(r, 0, 0, 0, 0, 1, 1, 2, maxAttempts), Reject: r.IntN(10) == 0, Duration: upTo(r, 20*time.Millisecond)}
	if r.IntN(12) == 0 {
		s.Duration, s.Failures = upTo(r, longestRun), min(s.Failures, 1)
	}
	if d.queues[0] == tenantQueue.queues[0] {
		s.Tenant, s.Duration = pick(r, "a", "a", "b"), s.Duration+upTo(r, 2*time.Second)
	}
	if d.fifo {
		s.Group = pick(r, "a", "b", "c")
	} else if d.execution != "" && r.IntN(6) == 0 {
		s.Delay = upTo(r, 10*time.Second)
	}
	return s
}

func pick[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

func upTo(r *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(r.Int64N(int64(limit)))
}

// workload is an application on a world: a producer, an operator and workers. It records their history.
type workload struct {
	*world

	clientHost *host // of the producer and the operator
	producer   *client.Client
	operator   *nats.Conn
	workers    []*worker      // in order of deployment
	executions []string       // those that must end
	serial     atomic.Uint64  // of the latest script
	pending    sync.WaitGroup // the requests and faults in progress
	tasks      *taskLog       // nil unless the workers are distant
	budgets    map[string]int // the max_failed of the routes of plans
	fanOuts    int            // calls of startFanOut

	mu        sync.Mutex
	history   model.History
	messages  map[[2]string]*model.Message // by queue and payload
	pipelines map[string]*pipeline         // by execution
}

func startWorkload(w *world, workers int) *workload {
	l := &workload{
		world: w, clientHost: w.newHost("client"), messages: map[[2]string]*model.Message{}, pipelines: map[string]*pipeline{},
		history: model.History{MaxAttempts: maxAttempts, Backoff: backoff, GroupConcurrency: tenantLimit, Remote: w.config != nil, Outcomes: map[string]protocol.ExecutionState{}},
	}
	l.producer, l.operator = w.connect(l.clientHost), w.connectAdmin(l.clientHost)
	w.Cleanup(l.pending.Wait)
	_, err := l.producer.Define(w.Context(), jobQueue, keepResults, client.GroupField("group"), client.MaxRetries(maxAttempts), client.Backoff(backoff), client.Timeout(handlerTimeout))
	w.must(err)
	_, err = l.producer.Define(w.Context(), endQueue, client.Backoff(backoff), client.Timeout(handlerTimeout))
	w.must(err)
	l.budgets = map[string]int{mapRoute: pick(l.random, 0, 1, 2, 100), reduceRoute: pick(l.random, 0, 1, 100), orderedRoute: pick(l.random, 0, 1, 100)}
	for range workers {
		l.deploy()
	}
	l.pending.Wait()
	return l
}

func (l *workload) locked(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
}

// prepare returns the record and the options of a message that is about to be sent.
func prepare(d destination, s script) (m model.Message, opts []client.PublishOption) {
	payload, _ := json.Marshal(s)
	m = model.Message{Payload: string(payload), Execution: d.execution, Group: s.Group, Tenant: s.Tenant, Publish: model.Since(time.Now())}
	if s.Delay > 0 {
		m.Due = time.Now().Add(s.Delay).Truncate(time.Millisecond)
		opts = append(opts, client.DeliverAt(m.Due))
	}
	if s.Group != "" && d.execution != "" {
		opts = append(opts, client.MessageGroup(s.Group))
	}
	return m, opts
}

// expect adds a copy of m to the history of each of d's queues, unless an earlier run has emitted it.
func (l *workload) expect(d destination, m model.Message) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, m.Queue = range d.queues {
		if key := [2]string{m.Queue, m.Payload}; l.messages[key] == nil {
			l.messages[key] = new(m)
			l.history.Messages = append(l.history.Messages, l.messages[key])
		}
	}
}

// publish publishes a message from the producer and records the result.
func (l *workload) publish(d destination, s script) (id string) {
	return l.publishFrom(l.Context(), l.producer, nil, d, s)
}

// publishFrom is like publish for any client. If parent is set, ctx is the context of its handler.
func (l *workload) publishFrom(ctx context.Context, c *client.Client, parent *model.Message, d destination, s script) (id string) {
	s.Serial = l.serial.Add(1)
	m, opts := prepare(d, s)
	if parent != nil {
		m.Source, m.Parent = model.Handler, parent
	}
	l.expect(d, m)
	receipt, err := c.Publish(ctx, d.to, []byte(m.Payload), opts...)
	code := protocol.CodeOf(err)
	switch {
	case err == nil:
		id = receipt.MessageID
	case ctx.Err() != nil:
		code = protocol.CodeTimeout // the result is unknown
	case !isTransient(err) && (code != protocol.CodeExecutionClosed || d.execution == mainExecution):
		l.Errorf("publishing to %s: %v", d.queues, err)
	}
	for _, queue := range d.queues {
		l.update(queue, []byte(m.Payload), func(m *model.Message) {
			if m.Publish.End, m.ID, m.Code = time.Now(), id, code; id != "" && parent == nil && keepsResults(queue) {
				l.pending.Go(func() { l.follow(m, id) })
			}
		})
	}
	return id
}

func isTransient(err error) bool {
	return slices.Contains([]protocol.Code{protocol.CodeUnavailable, protocol.CodeTimeout}, protocol.CodeOf(err))
}

// publishRandom starts a publish with a random script.
func (l *workload) publishRandom(r *rand.Rand, d destination) {
	s := randomScript(r, d)
	l.pending.Go(func() { l.publish(d, s) })
}

// withTraffic publishes about four messages per second while f runs.
func (l *workload) withTraffic(f func()) {
	ctx, stop := context.WithCancel(l.Context())
	defer stop()
	r := rand.New(rand.NewPCG(l.random.Uint64(), 0))
	l.pending.Go(func() {
		for sleep(ctx, upTo(r, 500*time.Millisecond)) {
			l.publishRandom(r, pick(r, destinations...))
		}
	})
	f()
}

// record adds an event that may have taken effect from start until the time linger from now.
func (l *workload) record(kind model.Kind, target string, start time.Time, linger time.Duration) {
	e := &model.Event{Kind: kind, Target: target, Start: start, End: time.Now().Add(linger), Confirmed: linger == 0}
	l.locked(func() { l.history.Events = append(l.history.Events, e) })
}

// request sends an administrative request and records it. As the documentation advises, it repeats the
// request after UNAVAILABLE or TIMEOUT.
func request[Q, R any](l *workload, kind model.Kind, target string, send func(context.Context, *nats.Conn, Q) (R, error), q Q) (err error) {
	for range 10 {
		start := time.Now()
		ctx, cancel := context.WithTimeout(l.Context(), requestTimeout)
		_, err = send(ctx, l.operator, q)
		cancel()
		l.trace.addf("%s %s returned after %v: %v", kind, target, time.Since(start).Round(time.Millisecond), err)
		if err == nil {
			l.record(kind, target, start, 0)
		} else {
			l.record(kind, target, start, aftermath)
		}
		if !isTransient(err) || !sleep(l.Context(), time.Second) {
			break
		}
	}
	refusals := []protocol.Code{protocol.CodeNotFound, protocol.CodeConflict}
	if (kind == model.Cancel || kind == model.Release) && l.history.Remote {
		refusals = append(refusals, protocol.CodeUnsupported)
	}
	if err != nil && !isTransient(err) && !slices.Contains(refusals, protocol.CodeOf(err)) {
		l.Errorf("%s %s: %v", kind, target, err)
	}
	return err
}

// finish waits for the mesh to recover and drain, and returns the violations of the whole run.
func (l *workload) finish() (violations []model.Violation) {
	l.pending.Wait()
	l.start()
	if l.tasks != nil {
		l.tasks.wantFinished(l.producer)
		l.tasks.wantBacklogWithin(maxStalledBacklog)
		l.tasks.wantRateKept(routeRate)
	}
	violations = l.finishPipelines()
	for _, execution := range l.executions {
		if err := poll(func() error { return l.checkEnded(execution) }); err != nil {
			violations = append(violations, model.Violation{Rule: notEnded, Detail: err.Error()})
		}
	}
	paused, err := admin.PausedQueues(meshtest.Context(l), l.admin)
	l.must(err)
	for _, queue := range paused { // a pause that timed out can take effect after the resume
		l.must(l.resume(queue))
	}
	if err := l.awaitDrained(); err != nil {
		violations = append(violations, model.Violation{Rule: notDrained, Detail: err.Error()})
	}
	if err := poll(l.checkBalanced); err != nil {
		violations = append(violations, model.Violation{Rule: unbalanced, Detail: err.Error()})
	}
	l.collectDeadLetters()
	l.collectResults()
	l.locked(func() { violations = append(violations, l.history.Check()...) })
	if len(l.pipelines) > 0 && len(violations) == 0 {
		violations = l.checkPipelinesDeleted()
	}
	return violations
}

// awaitDrained polls checkDrained. The scripts of one FIFO group can take longer than a poll, so it polls again
// if the backlog is still advancing. Only a message's first run counts, so endless redeliveries still fail.
func (l *workload) awaitDrained() error {
	const longestScript = 2 * (longestRun + backoff)
	startedRecently := func(m *model.Message) bool { return len(m.Runs) > 0 && time.Since(m.Runs[0].Start) < longestScript }
	for {
		err := poll(l.checkDrained)
		var advancing bool
		l.locked(func() { advancing = slices.ContainsFunc(l.history.Messages, startedRecently) })
		if err == nil || !advancing {
			return err
		}
	}
}

// checkDrained returns an error unless the queues are empty for longer than the remote broker can hide messages.
func (l *workload) checkDrained() error {
	quiet := time.Second
	if l.history.Remote {
		quiet = longestFault
	}
	for end := time.Now().Add(quiet); !time.Now().After(end); time.Sleep(quiet / 4) {
		queues, err := l.queues()
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(queues, isBusy); i >= 0 {
			return fmt.Errorf("%+v", queues[i])
		}
	}
	return nil
}

func isBusy(q wire.QueueInfo) bool {
	return q.Ready != 0 || q.InFlight != 0 || q.Delayed != 0 || q.InHandover != 0 || q.PartialReason != ""
}

// checkBalanced accepts an inconclusive result, which a router crash causes on a remote broker.
func (l *workload) checkBalanced() error {
	r, err := admin.Reconcile(meshtest.Context(l), l.admin)
	if err == nil && (len(r.Gaps) > 0 || len(r.Unchecked) > 0 || r.Missing > 0) {
		r.Brokers = slices.DeleteFunc(r.Brokers, func(b admin.BrokerBalance) bool { return b.Missing == 0 })
		err = fmt.Errorf("gaps %+v, unchecked shards %v, %d missing from %+v", r.Gaps, r.Unchecked, r.Missing, r.Brokers)
	}
	return err
}

func (l *workload) collectDeadLetters() {
	page, err := admin.DeadLetters(meshtest.Context(l), l.admin, admin.DeadLetterQuery{Payloads: 1 << 30})
	l.must(err)
	for _, d := range page.DeadLetters {
		if l.pipelines[d.Execution] == nil {
			l.update(d.Queue, d.Payload, func(m *model.Message) { m.DeadLetters = append(m.DeadLetters, d) })
		} else if _, item := l.findItem(d.Execution, d.Route, d.Payload); item != nil {
			item.DeadLetters = append(item.DeadLetters, d)
		}
	}
}

// update changes the history of a message. It fails the test if the message was misrouted or corrupted.
func (l *workload) update(queue string, payload []byte, change func(*model.Message)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if m := l.messages[[2]string{queue, string(payload)}]; m != nil {
		change(m)
	} else {
		l.Errorf("%s has the message %q, which was never published to it", queue, payload)
	}
}
