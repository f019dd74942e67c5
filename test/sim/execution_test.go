//go:build sim

package sim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/sim/model"
)

// randomStageScript returns the script of a message whose handler may emit and publish further messages.
func randomStageScript(r *rand.Rand, d destination, healthy bool) script {
	s := randomScript(r, d)
	s.Emits, s.Publishes, s.Healthy = pick(r, 0, 0, 1, 3), r.IntN(5) == 0, healthy
	if healthy {
		s.Failures, s.Reject = min(s.Failures, maxAttempts-1), false
	}
	return s
}

func (l *workload) newExecution() string {
	execution := fmt.Sprint("run-", len(l.executions))
	l.executions = append(l.executions, execution)
	return execution
}

// startExecution publishes to a new execution now and for the next few seconds.
func (l *workload) startExecution() string {
	execution, healthy := l.newExecution(), l.random.IntN(3) > 0
	for _, within := range []time.Duration{latency, latency, 100 * time.Millisecond, time.Second, 10 * time.Second, longestFault} {
		d := route(execution, pick(l.random, stages...))
		s := randomStageScript(l.random, d, healthy)
		l.after(upTo(l.random, within), func() { l.publish(d, s) })
	}
	return execution
}

// startWait observes an open execution while its messages move between the services.
func (l *workload) startWait() { l.watch(l.startExecution()) }

// watch requests the status of an execution at growing intervals, with and without waiting.
func (l *workload) watch(execution string) {
	for i := range 10 {
		fetch := pick(l.random, l.producer.ExecutionStatus, l.producer.ExecutionStatus, l.producer.WaitExecution) //nolint:gocritic // the repetition is a weight
		l.after(upTo(l.random, 40*time.Millisecond<<i), func() { l.observe(l.Context(), execution, fetch) })
	}
}

func (l *workload) startClose() {
	execution := l.startExecution()
	l.after(upTo(l.random, 100*time.Millisecond), l.randomClose(execution))
	if l.random.IntN(2) == 0 { // otherwise, only the shard's own checks can end the execution
		l.watch(execution)
	}
}

// startShortExecution runs an execution that ends soon enough for a fault to be aimed at its ending.
func (l *workload) startShortExecution() {
	execution := l.newExecution()
	s, closeIt := script{Failures: l.random.IntN(2)}, l.randomClose(execution)
	l.pending.Go(func() {
		l.publish(route(execution, stages[0]), s)
		closeIt()
	})
}

// startExecutionCancel races a cancellation against a close and the outcome.
func (l *workload) startExecutionCancel() {
	execution := l.startExecution()
	l.after(upTo(l.random, 100*time.Millisecond), l.randomClose(execution))
	l.after(upTo(l.random, pick(l.random, 100*time.Millisecond, 2*time.Second)), func() { l.cancelExecution(execution) })
	l.watch(execution)
}

// startExecutionPause pauses an execution before a publish and follow-ups reach its other routes.
func (l *workload) startExecutionPause() {
	execution, length := l.newExecution(), upTo(l.random, 15*time.Second)
	q := wire.QueuePauseRequest{Execution: execution}
	l.pending.Go(func() {
		if l.publish(route(execution, stages[1]), script{Duration: time.Second, Emits: 2}) == "" {
			return
		}
		request(l, model.Pause, execution, admin.PauseQueues, q)
		l.publish(route(execution, stages[0]), script{})
		time.Sleep(length)
		request(l, model.Resume, execution, admin.ResumeQueues, q)
	})
}

// startTriage lets an execution fail, and then redrives or discards its dead letter.
func (l *workload) startTriage() {
	execution := l.newExecution()
	closeIt, kind, send := l.randomClose(execution), model.Redrive, admin.Redrive
	if l.random.IntN(3) == 0 {
		kind, send = model.Discard, admin.Discard
	}
	l.pending.Go(func() {
		l.publish(route(execution, stages[0]), script{Reject: true, Emits: 2, Healthy: true})
		closeIt()
		l.observe(l.Context(), execution, l.producer.WaitExecution)
		request(l, kind, execution, send, admin.Selection{Sources: []admin.Source{{Execution: execution}}})
		l.observe(l.Context(), execution, l.producer.WaitExecution)
	})
}

// randomClose returns a function that closes an execution, usually with a final stage, an on_end job or both.
func (l *workload) randomClose(execution string) func() {
	var ending clientwire.Ending
	d := route(execution, stages[0])
	if l.random.IntN(2) == 0 {
		m, _ := prepare(d, script{Serial: l.serial.Add(1), Failures: l.random.IntN(2), Reject: l.random.IntN(8) == 0})
		m.Source, ending.Final = model.Closing, &protocol.StageMessage{Route: stages[0], Data: []byte(m.Payload)}
		l.expect(d, m)
	}
	if l.random.IntN(3) > 0 {
		ending.OnEnd = &protocol.EndJob{Queue: endQueue, Function: endQueue}
	}
	return func() {
		err := l.closeExecution(execution, ending)
		if err == nil && ending.Final != nil {
			l.update(d.queues[0], ending.Final.Data, func(m *model.Message) { m.IsNamed = true })
		}
		if err == nil && ending.OnEnd != nil {
			l.record(model.NameEndJob, execution, time.Now(), 0)
		}
	}
}

// handleEndJob records an on_end job. It fails the first attempt of every second outcome.
func (k *worker) handleEndJob(ctx context.Context, payload []byte) ([]byte, error) {
	d := client.JobFromContext(ctx)
	job := model.EndJob{At: time.Now(), MessageID: d.ID}
	if err := json.Unmarshal(payload, &job.RunEnd); err != nil {
		k.l.Errorf("got the on_end job %q: %v", payload, err)
	}
	k.l.locked(func() { k.l.history.EndJobs = append(k.l.history.EndJobs, job) })
	if d.Attempt == 1 && job.Sequence%2 == 1 {
		return nil, errScripted
	}
	return nil, nil
}

func (l *workload) closeExecution(execution string, ending clientwire.Ending) error {
	return l.endExecution(model.Close, execution, func(ctx context.Context, id string) (protocol.ExecutionStatus, error) {
		return admin.CloseExecution(ctx, l.operator, id, clientwire.ExecutionCloseRequest{Ending: ending})
	})
}

func (l *workload) cancelExecution(execution string) error {
	return l.endExecution(model.CancelExecution, execution, l.producer.CancelExecution)
}

// statusRequest is a request whose reply is the status of an execution.
type statusRequest = func(ctx context.Context, execution string) (protocol.ExecutionStatus, error)

func (l *workload) endExecution(kind model.Kind, execution string, send statusRequest) error {
	return request(l, kind, execution, func(ctx context.Context, _ *nats.Conn, id string) (protocol.ExecutionStatus, error) {
		return l.observe(ctx, id, send)
	}, execution)
}

// observe sends a request and records the status in its reply. An unknown execution counts as open.
func (l *workload) observe(ctx context.Context, execution string, send statusRequest) (protocol.ExecutionStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	start := time.Now()
	status, err := send(ctx, execution)
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		status = protocol.ExecutionStatus{Execution: execution, State: protocol.ExecutionOpen}
	} else if err != nil {
		return status, err
	}
	e := &model.Event{Kind: model.Status, Target: execution, State: status.State, Counts: status.ExecutionCounts, Start: start, End: time.Now()}
	l.locked(func() { l.history.Events = append(l.history.Events, e) })
	if status.Finished {
		l.trace.addf("%s is reported as %s and finished", execution, status.State)
		l.record(model.Finished, execution, start, 0)
	}
	return status, err
}

// checkEnded records the outcome of an execution, or returns an error. It resumes and closes the execution if necessary.
func (l *workload) checkEnded(execution string) error {
	status, err := l.observe(l.Context(), execution, l.producer.ExecutionStatus)
	switch {
	case status.Paused: // a pause that timed out can take effect after the resume
		err = request(l, model.Resume, execution, admin.ResumeQueues, wire.QueuePauseRequest{Execution: execution})
	case status.State == protocol.ExecutionOpen:
		if err = l.closeExecution(execution, clientwire.Ending{}); protocol.CodeOf(err) == protocol.CodeNotFound {
			l.locked(func() { l.history.Outcomes[execution] = model.Unknown })
			return nil
		}
	case status.State.HasEnded() && status.Finished && !status.DeletionPending:
		l.locked(func() { l.history.Outcomes[execution] = status.State })
		return nil
	}
	return errors.Join(fmt.Errorf("%s: got %+v", execution, status), err)
}
