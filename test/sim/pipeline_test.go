//go:build sim

package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/test/sim/model"
)

const pipelinePrefix = "pipeline-"

var pipelineOperations = []operation{
	{"start", []string{clientwire.SubjectExecutionStart, commitTraffic}, (*workload).startResentPipeline},
	{"rerun", []string{`"rerun_of"`}, (*workload).startRerun},
	{"join", []string{clientwire.HeaderAfter, clientwire.HeaderResults}, (*workload).startUnattendedPipeline},
	{"read results", []string{clientwire.SubjectExecutionResults, `"results":`}, (*workload).startUnattendedPipeline},
	{"fail items", []string{wire.OpDecide.Subject, wire.SubjectHandover}, withOperator((*pipeline).redrive)},
	{"skip", []string{clientwire.SubjectExecutionSkip, wire.SubjectDLQShard}, withOperator((*pipeline).skipOne, (*pipeline).skipAll, (*pipeline).discard)},
	{"skip and redrive", []string{clientwire.SubjectExecutionSkip, wire.OpDLQRedrive.Subject, wire.SubjectHandover}, withOperator((*pipeline).raceSkipAndRedrive)},
	{"remove items", []string{wire.OpQueuePurge.Subject, wire.OpCancel.Subject, wire.SubjectRetryShard}, withOperator((*pipeline).purge, (*pipeline).cancelItem, (*pipeline).skipOne)},
	{"cancel pipeline", []string{clientwire.SubjectExecutionCancel, commitTraffic}, withOperator((*pipeline).cancel, (*pipeline).redrive, (*pipeline).skipAll)},
	{"signal", []string{clientwire.SubjectExecutionSignal, clientwire.HeaderSignal}, (*workload).startWaitingPipeline},
	{"report end", []string{endJobTraffic}, withOperator((*pipeline).redrive, (*pipeline).skipAll)},
	{"deadline", []string{`"deadline"`, wire.SubjectHandover}, (*workload).startPipelineWithDeadline},
	{"interrupt handlers", []string{clientwire.SubjectExecutionCancel, cancelSignalTraffic, endJobTraffic}, (*workload).startInterruptedPipeline},
	{"fail during wait", []string{wire.SubjectHandover, clientwire.SubjectExecutionSignal, endJobTraffic}, (*workload).startPipelineWithFailedRequest},
}

// migratingOperations also change the broker of running pipelines.
var migratingOperations = append([]operation{
	{"migrate pipeline", []string{wire.OpPrepare.Subject, wire.SubjectConfigChanged}, (*workload).startMigratingPipeline},
}, pipelineOperations...)

func TestPipelines_KeepGuaranteesAcrossFaults(t *testing.T) {
	crashes := []fault{crashFault, meshCrashFault}
	for name, c := range namedVariants(map[string]struct {
		backend    backend
		operations []operation
		faults     []fault
	}{
		"builtin":       {builtinBroker, pipelineOperations, crashes},
		"remote":        {remoteBroker, pipelineOperations, crashes},
		"broker faults": {remoteBroker, pipelineOperations, brokerFaults},
		"mixed":         {mixedBrokers, pipelineOperations, slices.Concat(crashes, brokerFaults)},
		"migrating":     {mixedBrokers, migratingOperations, crashes},
	}, "builtin", "mixed", "migrating") {
		t.Run(name, func(t *testing.T) {
			simulate(t, testseed.Seed(t), c.backend, func(w *world) {
				l := startWorkload(w, 2)
				for _, op := range c.operations {
					op.start(l)
				}
				for _, f := range c.faults {
					time.Sleep(upTo(l.random, 2*backoff))
					l.inject(f, l.workers[0].host, time.Second)
				}
				l.wantNoViolations()
			})
		})
	}
}

// startMigratingPipeline starts a pipeline, and migrates its queues while it runs.
func (l *workload) startMigratingPipeline() {
	l.startUnattendedPipeline()
	time.Sleep(upTo(l.random, 100*time.Millisecond))
	l.net.rearm()
	l.startMigration()
}

// pipeline is an execution of a plan, with its starter and operator. The workload's mutex guards its history and items.
type pipeline struct {
	*model.Pipeline

	l      *workload
	plan   *plan
	random *rand.Rand             // for the operator's goroutine
	items  map[string]*model.Item // by name
}

func (l *workload) newPipeline(plan *plan) *pipeline {
	l.mu.Lock()
	defer l.mu.Unlock()
	history := &model.Pipeline{Execution: fmt.Sprint(pipelinePrefix, len(l.pipelines)), Deadline: plan.deadline, HasEndJob: plan.hasEndJob, Start: model.Since(time.Now())}
	history.Budgets = map[string]int{}
	for route, budget := range l.budgets {
		history.Budgets[scope.ScopedName(history.Execution, route)] = budget
	}
	p := &pipeline{Pipeline: history, l: l, plan: plan, random: rand.New(rand.NewPCG(l.random.Uint64(), 0)), items: map[string]*model.Item{}}
	l.pipelines[p.Execution], l.history.Pipelines = p, append(l.history.Pipelines, history)
	if plan.final != nil {
		p.expectLocked(nil, nil, plan.final)
		p.Output = p.Items[0]
	}
	p.expectLocked(nil, p.Output, plan.input...)
	if plan.final == nil && len(plan.input) == 1 {
		p.Output = p.Items[0]
	}
	return p
}

// startUnattendedPipeline requests no status, so that only the shard's own checks advance the pipeline.
func (l *workload) startUnattendedPipeline() {
	l.pending.Go(l.newPipeline(l.randomPlan(pick(l.random, true, false))).start)
}

// startWaitingPipeline starts a pipeline that gets a signal.
func (l *workload) startWaitingPipeline() {
	plan := &plan{}
	for len(plan.signals) == 0 {
		plan = l.randomPlan(pick(l.random, true, false))
	}
	l.pending.Go(l.newPipeline(plan).start)
}

// startResentPipeline sends a start request twice at once, again later, and then with another setting.
func (l *workload) startResentPipeline() {
	p := l.newPipeline(l.randomPlan(true))
	l.pending.Go(p.start)
	l.after(upTo(l.random, 2*latency), p.start)
	l.after(upTo(l.random, longestFault), func() {
		p.start()
		other := p.plan.request(p.Execution)
		other.Resumable = time.Hour
		if _, err := l.producer.StartExecution(l.Context(), p.Execution, other); !isTransient(err) && protocol.CodeOf(err) != protocol.CodeConflict {
			l.Errorf("starting %s with another setting: got %v, want CONFLICT", p.Execution, err)
		}
	})
}

// startRerun reruns a pipeline that is still running or has ended.
func (l *workload) startRerun() {
	plan, pause := l.randomPlan(pick(l.random, true, false)), pick(l.random, 0, time.Second, longestFault)
	original, rerun := l.newPipeline(plan), l.newPipeline(plan)
	l.pending.Go(func() {
		original.start()
		time.Sleep(pause)
		rerun.startWith(func(ctx context.Context, id string) (protocol.ExecutionStatus, error) {
			return l.producer.RerunExecution(ctx, id, original.Execution)
		})
	})
}

func (l *workload) startPipelineWithDeadline() {
	plan := l.randomPlan(pick(l.random, true, false))
	plan.deadline = pick(l.random, 20*time.Millisecond, 200*time.Millisecond, time.Second, 3*time.Second, 8*time.Second)
	p, action := l.newPipeline(plan), pick(l.random, func(*pipeline) {}, (*pipeline).skipAll, (*pipeline).redrive)
	l.pending.Go(func() { p.supervise(action) })
}

// withOperator returns an operation that starts a pipeline with failing items, and applies random actions to it.
func withOperator(actions ...func(*pipeline)) func(*workload) {
	return func(l *workload) {
		p := l.newPipeline(l.randomPlan(false))
		l.pending.Go(func() { p.supervise(actions...) })
	}
}

// supervise starts the pipeline, and then observes it and acts at growing intervals.
func (p *pipeline) supervise(actions ...func(*pipeline)) {
	p.start()
	for i := range 8 {
		time.Sleep(upTo(p.random, 100*time.Millisecond<<i))
		p.observe()
		if p.random.IntN(2) == 0 {
			pick(p.random, actions...)(p)
		}
	}
}

func (p *pipeline) start() {
	p.startWith(func(ctx context.Context, id string) (protocol.ExecutionStatus, error) {
		return p.l.producer.StartExecution(ctx, id, p.plan.request(id))
	})
}

// startWith repeats a start request until it is confirmed, and then schedules the signals of the plan.
func (p *pipeline) startWith(send statusRequest) {
	_, err := send(p.l.Context(), p.Execution)
	for isTransient(err) && time.Since(p.Start.Start) < pipelineRetention/4 && sleep(p.l.Context(), backoff) {
		_, err = send(p.l.Context(), p.Execution)
	}
	if err != nil {
		p.l.Errorf("starting %s: %v", p.Execution, err)
	}
	p.l.trace.addf("started %s", p.Execution)
	p.l.locked(func() {
		if time.Now().Before(p.Start.End) {
			p.Start.End = time.Now()
		}
	})
	for _, s := range p.plan.signals {
		p.l.after(s.after, func() { p.signal(s.name, s.id, s.variant) })
	}
}

// signal sends a signal and records the request.
func (p *pipeline) signal(name, id, variant string) {
	start, value := time.Now(), fmt.Sprintf("%q", name+" "+id+" "+variant)
	status, err := p.l.producer.SendSignal(p.l.Context(), p.Execution, name, []byte(value), client.SignalOptions{ID: id})
	s := model.Signal{Start: start, End: time.Now(), Name: name, ID: id, Value: value, Code: protocol.CodeOf(err), IsDuplicate: status.IsDuplicate}
	if err != nil && !isTransient(err) && s.Code != protocol.CodeConflict {
		p.l.Errorf("signalling %s: %v", p.Execution, err)
	}
	p.l.trace.addf("signal %s=%s to %s returned: %v", name, value, p.Execution, err)
	p.l.locked(func() { p.Signals = append(p.Signals, s) })
}

// observe requests and records the status.
func (p *pipeline) observe() (protocol.ExecutionStatus, error) {
	start := time.Now()
	status, err := p.l.producer.ExecutionStatusWithResult(p.l.Context(), p.Execution)
	if err == nil {
		status.Result = bytes.TrimSpace(status.Result)
		p.l.locked(func() {
			p.Reports = append(p.Reports, model.Report{Start: start, End: time.Now(), Status: status})
		})
	} else if !isTransient(err) {
		p.l.Errorf("status of %s: %v", p.Execution, err)
	}
	return status, err
}

// request sends a request of the SDK and records it.
func (p *pipeline) request(kind model.Kind, target string, send statusRequest) error {
	return request(p.l, kind, target, func(ctx context.Context, _ *nats.Conn, id string) (protocol.ExecutionStatus, error) {
		return send(ctx, id)
	}, p.Execution)
}

func (p *pipeline) deadLetters() admin.Selection {
	return admin.Selection{Sources: []admin.Source{{Execution: p.Execution}}}
}

func (p *pipeline) redrive() {
	request(p.l, model.Redrive, p.Execution, admin.Redrive, p.deadLetters())
}
func (p *pipeline) discard() {
	request(p.l, model.Discard, p.Execution, admin.Discard, p.deadLetters())
}
func (p *pipeline) skipAll() { p.request(model.Skip, p.Execution, p.l.producer.SkipFailedItems) }
func (p *pipeline) cancel() {
	p.request(model.CancelExecution, p.Execution, p.l.producer.CancelExecution)
}

// skipOne tries to skip an item, which may also be running or waiting for a retry.
func (p *pipeline) skipOne() {
	id := p.pickUnfinished()
	skip := func(ctx context.Context, execution string) (protocol.ExecutionStatus, error) {
		return p.l.producer.SkipItems(ctx, execution, id)
	}
	if id != "" && p.request(model.Skip, id, skip) == nil {
		p.wantRedriveRefused(admin.Selection{MessageID: id})
	}
}

// wantRedriveRefused tries to redrive dead letters that are known to be skipped.
func (p *pipeline) wantRedriveRefused(skipped admin.Selection) {
	ctx, cancel := context.WithTimeout(p.l.Context(), requestTimeout)
	defer cancel()
	sent := time.Now()
	if reply, _ := admin.Redrive(ctx, p.l.operator, skipped); reply.Count > 0 {
		p.l.Errorf("%s: got %+v for the redrive of %+v at %v, want a refusal", p.Execution, reply, skipped, sent)
	}
}

func (p *pipeline) raceSkipAndRedrive() {
	p.l.after(upTo(p.random, 12*latency), p.redrive)
	time.Sleep(upTo(p.random, 12*latency))
	pick(p.random, p.skipAll, p.skipOne)()
}

func (p *pipeline) cancelItem() {
	if id := p.pickUnfinished(); id != "" {
		request(p.l, model.Cancel, id, mesh.Sender(wire.OpCancel), wire.CancelRequest{MessageID: id})
	}
}

func (p *pipeline) purge() {
	queue := scope.ScopedName(p.Execution, pick(p.random, mapRoute, reduceRoute, orderedRoute))
	q := pick(p.random, wire.QueuePurgeRequest{Queue: queue}, wire.QueuePurgeRequest{Execution: p.Execution})
	q.Delayed = p.random.IntN(4) > 0
	request(p.l, model.Purge, q.Queue+q.Execution, admin.PurgeQueues, q)
}

// pickUnfinished returns the ID of an item that was delivered and not acknowledged, or "".
func (p *pipeline) pickUnfinished() string {
	var ids []string
	p.l.locked(func() {
		for _, item := range p.Items {
			if n := len(item.Runs); n > 0 && item.Runs[n-1].Outcome != protocol.Acknowledged {
				ids = append(ids, item.ID)
			}
		}
	})
	if len(ids) == 0 {
		return ""
	}
	return pick(p.random, ids...)
}

// finish resumes the pipeline whenever it has failed or waits for a signal without a timeout, until it has succeeded or is cancelled.
func (p *pipeline) finish() error {
	for range 4 * planSize {
		var status protocol.ExecutionStatus
		err := poll(func() (err error) {
			status, err = p.observe()
			for _, s := range status.Signals {
				if s.Deadline.IsZero() && !status.Finished {
					p.signal(s.Name, strconv.FormatUint(p.random.Uint64(), 10), "x")
				}
			}
			if !status.Finished || status.DeletionPending {
				return errors.Join(fmt.Errorf("%s: got %+v", p.Execution, status), err)
			}
			return nil
		})
		switch {
		case err != nil:
			return err
		case status.State != protocol.ExecutionFailed:
			p.wantRedriveRefused(p.deadLetters())
			return nil
		case p.hasLostFinalStage(status):
			p.cancel()
		default:
			pick(p.random, p.redrive, p.skipAll)()
			time.Sleep(backoff)
		}
	}
	return fmt.Errorf("%s: no redrive or skip resumes it: %+v", p.Execution, p.Reports[len(p.Reports)-1].Status)
}

// hasLostFinalStage reports whether the final stage has failed, and a request may have deleted it.
func (p *pipeline) hasLostFinalStage(status protocol.ExecutionStatus) bool {
	p.l.mu.Lock()
	defer p.l.mu.Unlock()
	mayHaveDeleted := func(kind model.Kind) bool {
		return p.l.history.Occurred(kind, model.Since(p.Start.Start), p.Execution, p.Output.Queue, p.Output.ID)
	}
	return slices.ContainsFunc(status.Failures, func(f protocol.FailedItem) bool { return f.Final }) &&
		slices.ContainsFunc([]model.Kind{model.Discard, model.Purge, model.Cancel}, mayHaveDeleted)
}

// finishPipelines ends all pipelines concurrently.
func (l *workload) finishPipelines() (violations []model.Violation) {
	for _, p := range l.pipelines {
		l.pending.Go(func() {
			if err := p.finish(); err != nil {
				l.locked(func() { violations = append(violations, model.Violation{Rule: notEnded, Detail: err.Error()}) })
			}
		})
	}
	l.pending.Wait()
	return violations
}
