//go:build sim

package sim

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// smallQuota is both the memory quota and the storage quota, in bytes.
	smallQuota = 4 << 20
	// A run's unfinished messages may take a quarter of the memory quota, at 512 bytes each, and half of the storage quota.
	maxRunMessages, maxRunBytes = smallQuota / 4 / 512, smallQuota / 2
	// failureDelay is the time after the last handler within which a blocked run must be reported as failed.
	failureDelay = 10 * time.Second
)

// trouble is what happens to the workStage of a run until the repair.
type trouble string

const (
	healthy    trouble = "healthy"
	rejecting  trouble = "rejecting"
	exhausting trouble = "exhausting" // every attempt fails
	snoozing   trouble = "snoozing"
	unserved   trouble = "unserved"
	paused     trouble = "paused"     // applies to the whole run
	unapproved trouble = "unapproved" // one more message waits for a signal
	// rejectingResults applies to the final stage, so that the run fails at its largest size.
	rejectingResults trouble = "rejecting results"
)

func (t trouble) failsRun() bool { return t == rejecting || t == exhausting || t == rejectingResults }

// shapedRun is an execution of a shape. The mutex of its tenants guards the fields from sizes on.
type shapedRun struct {
	shape

	id, application string
	trouble         trouble

	sizes           map[unit]int // of the messages that were sent; -1 once acknowledged
	backlog, weight gauge        // the number and bytes of the unfinished messages
	ends            []protocol.RunEnd
}

func (r *shapedRun) String() string { return fmt.Sprintf("%s (%s %s)", r.id, r.trouble, r.name) }

// tenants is a world with small quotas, in which applications execute runs beside a bystander that uses jobs and a topic.
type tenants struct {
	*world

	producer *client.Client
	workers  map[string]*client.Client // by application

	mu         sync.Mutex
	runs       []*shapedRun
	isRepaired bool
	lastWork   time.Time // when a handler last ended with another outcome than a snooze, or a fault ended
}

func startTenants(w *world) *tenants {
	w.each("router", (*instance).stop)
	w.limits.StorageBytes, w.memoryLimit = 3*smallQuota, 2*smallQuota
	w.start()
	s := &tenants{world: w, producer: w.connect(w.newHost("producer")), workers: map[string]*client.Client{}}
	_, err := s.producer.Define(w.Context(), endQueue)
	w.must(err)
	_, err = s.producer.Handle(w.Context(), protocol.DefaultNamespace, endQueue, s.recordEnd)
	w.must(err)
	s.startBystander()
	return s
}

// startBystander publishes a job and a topic message four times per second. The first refusal fails the test.
func (s *tenants) startBystander() {
	c := s.connect(s.newHost("bystander"))
	_, defineErr := c.Define(s.Context(), jobQueue)
	_, handleErr := c.Handle(s.Context(), protocol.DefaultNamespace, jobQueue, func(context.Context, []byte) ([]byte, error) { return nil, nil })
	_, observeErr := c.Observe(s.Context(), topic, func(context.Context, *client.Delivery) error { return nil }, client.ConsumerGroup(consumerGroups[0]))
	s.must(errors.Join(defineErr, handleErr, observeErr))
	var publishing sync.WaitGroup
	s.Cleanup(publishing.Wait)
	for _, to := range []client.Destination{namedQueue.to, sharedTopic.to} {
		publishing.Go(func() {
			for sleep(s.Context(), 250*time.Millisecond) {
				if _, err := c.Publish(s.Context(), to, fmt.Appendf(nil, "%-1024d", 1)); err != nil && !isTransient(err) && s.Context().Err() == nil {
					s.Errorf("the bystander got %v, want no refusal", err)
					return
				}
			}
		})
	}
}

// deploy starts the worker of an application, unless it is running.
func (s *tenants) deploy(application string) {
	if s.workers[application] != nil {
		return
	}
	stages := map[string]protocol.QueueOptions{}
	for stage := range stageSpeeds {
		stages["*/"+application+"."+stage] = protocol.QueueOptions{MaxRetries: 2, BackoffMs: 2000}
	}
	s.workers[application] = s.connect(s.newHost(application), client.Application(application, stages))
	for stage := range stageSpeeds {
		if stage != lateStage {
			s.serve(application, stage)
		}
	}
}

func (s *tenants) serve(application, stage string) {
	_, err := s.workers[application].WorkAll(s.Context(), application+"."+stage, s.handle, client.Concurrency(stageSpeeds[stage].slots))
	s.must(err)
}

// start starts n runs of a shape. It omits those that the mesh refuses for lack of room.
func (s *tenants) start(application string, n int, sh shape, t trouble) (started []*shapedRun) {
	s.deploy(application)
	for range n {
		s.mu.Lock()
		r := &shapedRun{shape: sh, id: strconv.Itoa(len(s.runs)), application: application, trouble: t, sizes: map[unit]int{}}
		s.runs = append(s.runs, r)
		s.mu.Unlock()
		_, err := s.producer.StartExecution(s.Context(), r.id, r.request())
		s.trace.addf("start of %v returned: %v", r, err)
		if protocol.CodeOf(err) == protocol.CodeQuotaExceeded {
			continue
		}
		if err == nil && t == paused {
			_, err = admin.PauseQueues(s.Context(), s.admin, wire.QueuePauseRequest{Execution: r.id})
		}
		s.must(err)
		started = append(started, r)
	}
	return started
}

func (r *shapedRun) request() client.Start {
	start := client.Start{
		Final: &client.Message{To: client.Queue(r.id, r.application+"."+sumStage), Data: []byte("-1")},
		OnEnd: &client.Message{To: client.Job(endQueue, protocol.DefaultNamespace, endQueue)},
	}
	for n := range r.inputs {
		start.Input = append(start.Input, client.Message{To: client.Queue(r.id, r.application+"."+r.first), Data: fmt.Appendf(nil, "%-*d", r.inputSize, n)})
	}
	return start
}

func (s *tenants) find(execution string) (r *shapedRun, isRepaired bool) {
	n, _ := strconv.Atoi(execution)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.runs[n], s.isRepaired
}

// handle is the handler of all stages.
func (s *tenants) handle(ctx context.Context, d *client.Delivery) error {
	r, isRepaired := s.find(d.Execution)
	_, stage, _ := strings.Cut(d.Route, ".")
	n, _ := strconv.Atoi(string(bytes.TrimSpace(d.Data)))
	isBroken := stage == workStage && !isRepaired
	if isBroken && r.trouble == snoozing {
		return client.Snooze(10 * time.Second)
	}
	if !sleep(ctx, stageSpeeds[stage].duration) {
		return ctx.Err()
	}
	s.touch(0)
	switch {
	case isBroken && r.trouble == rejecting, !isRepaired && n == -1 && r.trouble == rejectingResults:
		return client.Reject(errScripted)
	case isBroken && r.trouble == exhausting:
		return errScripted
	}
	out := &outbox{to: d, run: r, sent: map[unit]int{}}
	if r.trouble == unapproved && stage == r.first && n == 0 {
		out.err = d.EmitOn(client.Signal{Name: "approval"}, r.application+"."+sumStage, []byte("-2"))
	}
	if n >= 0 {
		d.SetResult(make([]byte, r.handle(out, stage, n)))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	r.acknowledge(unit{stage, n}, out.sent)
	return out.err
}

// touch records that the runs may have been able to progress until the given time from now.
func (s *tenants) touch(linger time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastWork = slices.MaxFunc([]time.Time{s.lastWork, time.Now().Add(linger)}, time.Time.Compare)
}

func (s *tenants) sinceLastWork() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Since(s.lastWork)
}

// acknowledge replaces a message in the backlog with its new follow-ups.
func (r *shapedRun) acknowledge(done unit, followUps map[unit]int) {
	if size, isKnown := r.sizes[done]; isKnown && size >= 0 {
		r.backlog.add(-1)
		r.weight.add(-size)
	}
	r.sizes[done] = -1
	for u, size := range followUps {
		if _, isKnown := r.sizes[u]; !isKnown {
			r.sizes[u] = size
			r.backlog.add(1)
			r.weight.add(size)
		}
	}
}

func (s *tenants) recordEnd(_ context.Context, payload []byte) ([]byte, error) {
	var end protocol.RunEnd
	err := json.Unmarshal(payload, &end)
	r, _ := s.find(end.ID)
	s.trace.addf("%v ended: %+v", r, end)
	s.mu.Lock()
	defer s.mu.Unlock()
	if delay := time.Since(s.lastWork); end.Outcome == protocol.ExecutionFailed && delay > failureDelay {
		s.Errorf("%v: got its failure %v after the last handler, want at most %v", r, delay, failureDelay)
	}
	if !slices.Contains(r.ends, end) {
		r.ends = append(r.ends, end)
	}
	return nil, err
}

// awaitEnd returns the run's outcome with the given sequence number. It fails the test if no handler runs for a minute.
func (s *tenants) awaitEnd(r *shapedRun, sequence int64) protocol.RunEnd {
	s.Helper()
	s.touch(0)
	for ; ; time.Sleep(250 * time.Millisecond) {
		s.mu.Lock()
		ends := r.ends
		s.mu.Unlock()
		if i := slices.IndexFunc(ends, func(e protocol.RunEnd) bool { return e.Sequence == sequence }); i >= 0 {
			return ends[i]
		}
		if s.sinceLastWork() > time.Minute {
			s.wantBounded(r)
			s.logUnfinished()
			s.Fatalf("%v: got no handler for a minute, want an outcome", r)
		}
	}
}

func (s *tenants) logUnfinished() {
	for _, r := range s.runs {
		if got, err := s.producer.ExecutionStatus(s.Context(), r.id); err == nil && got.State != protocol.ExecutionSucceeded {
			s.Logf("%v is %s, waits for %v, and holds %d bytes of memory and %d of storage: %+v %q",
				r, got.State, got.WaitsFor, got.MemoryBytes, got.StorageBytes, got.ExecutionCounts, got.Warnings)
		}
	}
}

// wantBounded checks the peak of a run's backlog. Payloads inside a remote broker take none of the quota.
func (s *tenants) wantBounded(r *shapedRun) {
	s.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	isRemote := s.config != nil
	if r.backlog.peak > maxRunMessages && (!isRemote || !r.isRecursive) || r.weight.peak > maxRunBytes && !isRemote {
		s.Errorf("%v: got a backlog of %d messages and %d bytes, want at most %d and %d", r, r.backlog.peak, r.weight.peak, maxRunMessages, maxRunBytes)
	}
}

// wantSuccess checks that the outcome with the given sequence number is a success with every message.
func (s *tenants) wantSuccess(r *shapedRun, sequence int64) {
	s.Helper()
	end := s.awaitEnd(r, sequence)
	if end.Reason == protocol.EndQuota && r.isRecursive && s.config != nil {
		s.cancel(r)
		return
	}
	s.wantBounded(r)
	want := int64(r.messages + 1)
	if r.trouble == unapproved {
		want++
	}
	if got := s.status(r); end.Outcome != protocol.ExecutionSucceeded || got.Acknowledged != want {
		s.Errorf("%v: got %+v with %d acknowledged messages, want a success with %d", r, end, got.Acknowledged, want)
	}
}

func (s *tenants) wantFailure(r *shapedRun, reason protocol.EndReason) {
	s.Helper()
	if end := s.awaitEnd(r, 1); end.Reason != reason || end.Cause == "" {
		s.Errorf("%v: got %+v, want a failure with the reason %s and a cause", r, end, reason)
	}
	s.wantBounded(r)
}

func (s *tenants) status(r *shapedRun) (status protocol.ExecutionStatus) {
	s.await("the status of "+r.id, func() (err error) {
		status, err = s.producer.ExecutionStatus(s.Context(), r.id)
		return err
	})
	return status
}

func (s *tenants) cancel(r *shapedRun) {
	_, err := s.producer.CancelExecution(s.Context(), r.id)
	s.must(err)
}

// wantWaiting checks that a run with a trouble that does not fail it is running, and reports what it waits for.
func (s *tenants) wantWaiting(r *shapedRun) {
	s.Helper()
	s.wantBounded(r)
	want := map[trouble]protocol.WaitReason{unserved: protocol.WaitWorker, paused: protocol.WaitPause, unapproved: protocol.WaitSignal}[r.trouble]
	if got := s.status(r); got.State != protocol.ExecutionRunning || want != "" && !slices.Contains(got.WaitsFor, want) {
		s.Errorf("%v: got the state %s (%s) and the waits %v, want a running execution that waits for %q", r, got.State, got.Cause, got.WaitsFor, want)
	}
}

// wantPromisesKept checks that the healthy runs succeed beside the troubled ones, that these fail or wait, and that they
// succeed after a repair.
func (s *tenants) wantPromisesKept(runs ...*shapedRun) {
	s.Helper()
	var troubled []*shapedRun
	for _, r := range runs {
		switch {
		case r.trouble == healthy:
			s.wantSuccess(r, 1)
			continue
		case r.trouble.failsRun():
			s.wantFailure(r, protocol.EndFailedItems)
		}
		troubled = append(troubled, r)
	}
	if slices.ContainsFunc(troubled, func(r *shapedRun) bool { return !r.trouble.failsRun() }) {
		time.Sleep(2 * failureDelay)
	}
	for _, r := range troubled {
		if !r.trouble.failsRun() {
			s.wantWaiting(r)
		}
	}
	if !s.Failed() {
		s.repair(troubled)
	}
}

// repair ends all troubles, and checks that the runs succeed after at most one redrive each.
func (s *tenants) repair(runs []*shapedRun) {
	s.Helper()
	s.mu.Lock()
	s.isRepaired = true
	s.mu.Unlock()
	for application := range s.workers {
		s.serve(application, lateStage)
	}
	for _, r := range runs {
		var err error
		switch {
		case r.trouble.failsRun():
			_, err = admin.Redrive(s.Context(), s.admin, admin.Selection{Sources: []admin.Source{{Execution: r.id}}})
		case r.trouble == paused:
			_, err = admin.ResumeQueues(s.Context(), s.admin, wire.QueuePauseRequest{Execution: r.id})
		case r.trouble == unapproved:
			_, err = s.producer.SignalExecution(s.Context(), r.id, "approval", nil)
		}
		s.must(err)
	}
	for _, r := range runs {
		s.wantSuccess(r, s.sequenceOfLastOutcome(r))
	}
}

// sequenceOfLastOutcome skips the failures of a run, which can recur while its redrive is in progress.
func (s *tenants) sequenceOfLastOutcome(r *shapedRun) int64 {
	sequence := int64(1)
	for r.trouble.failsRun() && s.awaitEnd(r, sequence).Reason == protocol.EndFailedItems {
		sequence++
	}
	return sequence
}
