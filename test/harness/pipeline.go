package harness

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	pipelineFanOut = 4
	endingName     = "done" // of the final stage and of the on_end function
)

var (
	pipelineStages = []string{"split", "parse", "index"}
	stageHandler   = RegisterHandler("pipeline-stage", handleStage)
)

// handleStage handles a payload such as run-7/2, and emits run-7/2/0 and its siblings. A third of the messages fail
// their first attempt, after emitting payloads that must never be delivered.
func handleStage(ctx context.Context, d *client.Delivery) (failure error) {
	prefix := string(d.Data) + "/"
	if d.Attempt == 1 && crc32.ChecksumIEEE(d.Data)%3 == 0 {
		prefix, failure = prefix+"failed-", errors.New("requested failure")
	}
	if next := slices.Index(pipelineStages, d.Route) + 1; next < len(pipelineStages) {
		for i := range pipelineFanOut {
			if err := d.Emit(pipelineStages[next], []byte(prefix+strconv.Itoa(i))); err != nil {
				return err
			}
		}
	}
	return cmp.Or(pause(ctx, 100*time.Millisecond), failure) // the pause lets a fault find running handlers
}

// pipeline runs executions of a three-stage fan-out with failing handlers in worker processes.
type pipeline struct {
	t          testing.TB
	mesh       *Mesh
	client     *client.Client
	workers    []*Worker
	executions []string
	running    sync.WaitGroup

	mu           sync.Mutex
	startedBy    map[string]*Worker   // by payload
	acknowledged occurrences          // by payload
	endings      occurrences          // by execution
	waitEnded    map[string]time.Time // by execution
}

// occurrences holds the message IDs under which each payload was seen.
type occurrences map[string]occurrence

type occurrence struct {
	ids   []string
	first time.Time
}

func (all occurrences) add(payload, id string, at time.Time) {
	s := all[payload]
	if s.ids == nil || at.Before(s.first) {
		s.first = at
	}
	if !slices.Contains(s.ids, id) {
		s.ids = append(s.ids, id)
	}
	all[payload] = s
}

// RunPipeline runs 100 executions, or 12 with -short, in one wave per fault. In each wave, it kills a busy worker and
// calls the fault, which must return with the mesh ready. It fails the test unless every execution succeeds, no failed
// attempt emits a message, each message has one ID, and all leaves are acknowledged before the final stage or
// on_end job, and before the end of the wait.
func RunPipeline(t testing.TB, m *Mesh, faults ...func()) {
	t.Helper()
	p := startPipeline(t, m)
	total := 100
	if testing.Short() {
		total = 12
	}
	for wave, fault := range faults {
		for len(p.executions) < total*(wave+1)/len(faults) {
			p.startExecution()
		}
		stage := (wave + 1) % len(pipelineStages)
		p.awaitHandler(p.executions[len(p.executions)-1] + strings.Repeat("/0", stage)).Kill()
		fault()
		p.startWorker(pipelineStages[stage])
	}
	p.finish()
	p.checkExactlyOnce()
}

func startPipeline(t testing.TB, m *Mesh) *pipeline {
	t.Helper()
	p := &pipeline{
		t: t, mesh: m, client: m.Connect(),
		startedBy: map[string]*Worker{}, acknowledged: occurrences{}, endings: occurrences{}, waitEnded: map[string]time.Time{},
	}
	t.Cleanup(p.running.Wait) // the workers' own cleanups have killed them by then
	_, routeErr := p.client.WorkAll(t.Context(), endingName, func(_ context.Context, d *client.Delivery) error {
		p.recordEnding(d.Execution, d.ID)
		return nil
	})
	_, jobErr := p.client.Handle(t.Context(), protocol.DefaultNamespace, endingName, func(ctx context.Context, payload []byte) ([]byte, error) {
		var end protocol.RunEnd
		err := json.Unmarshal(payload, &end)
		p.recordEnding(end.ID, client.JobFromContext(ctx).ID)
		return nil, err
	})
	if err := errors.Join(routeErr, jobErr); err != nil {
		t.Fatal(err)
	}
	for _, stage := range slices.Repeat(pipelineStages, 2) {
		p.startWorker(stage)
	}
	return p
}

func (p *pipeline) recordEnding(execution, messageID string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.endings.add(execution, messageID, time.Now())
}

func (p *pipeline) startWorker(stage string) {
	p.t.Helper()
	w := StartWorker(p.t, WorkerSpec{URL: p.mesh.URL, Route: stage, Concurrency: 16, Handler: stageHandler})
	p.workers = append(p.workers, w)
	p.running.Go(func() {
		for e := range w.Events {
			p.mu.Lock()
			p.startedBy[e.Data] = w
			if e.Outcome == protocol.Acknowledged {
				p.acknowledged.add(e.Data, e.ID, e.EndedAt)
			}
			p.mu.Unlock()
		}
	})
}

// awaitHandler returns the worker that has started to handle a payload.
func (p *pipeline) awaitHandler(payload string) (w *Worker) {
	p.t.Helper()
	Await(p.t, "a delivery of "+payload, func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		w = p.startedBy[payload]
		return w != nil
	})
	return w
}

// startExecution runs an execution in the background. It has either a final stage or an on_end job.
func (p *pipeline) startExecution() {
	execution := "run-" + strconv.Itoa(len(p.executions))
	ending := client.Ending{Final: &client.Message{To: client.Queue(execution, endingName)}}
	if len(p.executions)%2 == 1 {
		ending = client.Ending{OnEnd: &client.Message{To: client.Job("default", protocol.DefaultNamespace, endingName)}}
	}
	p.executions = append(p.executions, execution)
	p.running.Go(func() {
		ctx, cancel := context.WithTimeout(p.t.Context(), 3*Timeout)
		defer cancel()
		if status, err := p.run(ctx, execution, ending); p.t.Context().Err() == nil && (err != nil || status.State != protocol.ExecutionSucceeded) {
			p.t.Errorf("%s: got %+v and error %v, want success", execution, status, err)
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.waitEnded[execution] = time.Now()
	})
}

func (p *pipeline) run(ctx context.Context, execution string, ending client.Ending) (status client.ExecutionStatus, err error) {
	poll(protocol.DedupWindow, func() bool { // a broker that was killed refuses publishes
		_, err = p.client.Publish(ctx, client.Queue(execution, pipelineStages[0]), []byte(execution), client.DedupID(execution))
		return !isUnavailable(err) || ctx.Err() != nil
	})
	if err != nil {
		return status, err
	}
	if status, err = p.client.CloseExecutionWith(ctx, execution, ending); err != nil {
		return status, err
	}
	poll(Timeout, func() bool { // a wait outlasts only the outages that begin after its first reply
		status, err = p.client.WaitExecution(ctx, execution)
		return status.Execution != "" || !isUnavailable(err) || ctx.Err() != nil
	})
	return status, err
}

// finish waits for the executions, stops the workers and checks their records.
func (p *pipeline) finish() {
	p.t.Helper()
	AwaitWithin(p.t, 4*Timeout, "all executions to end and their endings to arrive", func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return len(p.waitEnded) == len(p.executions) && (len(p.endings) == len(p.executions) || p.t.Failed())
	})
	p.mesh.AwaitIdle("", Timeout) // a second on_end job could still be queued
	p.client.Close(p.t.Context())
	for _, w := range p.workers {
		w.Kill()
	}
	p.running.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	for payload := range p.startedBy {
		if strings.Contains(payload, "failed") {
			p.t.Errorf("got a delivery of %s, want no follow-up of a failed attempt", payload)
		}
	}
	for _, execution := range p.executions {
		p.checkLeaves(execution)
	}
}

func (p *pipeline) checkLeaves(execution string) {
	p.t.Helper()
	ending, ended := p.endings[execution].first, p.waitEnded[execution]
	for i := range pipelineFanOut * pipelineFanOut {
		leaf := fmt.Sprintf("%s/%d/%d", execution, i/pipelineFanOut, i%pipelineFanOut)
		if s, ok := p.acknowledged[leaf]; !ok {
			p.t.Errorf("%s: got no acknowledgment, want one", leaf)
		} else if s.first.After(ending) || s.first.After(ended) {
			p.t.Errorf("%s: got its acknowledgment at %v, want it before the ending at %v and the outcome at %v", leaf, s.first, ending, ended)
		}
	}
}

// checkExactlyOnce fails the test if a message of any stage, or an on_end job, was acknowledged under several
// IDs.
func (p *pipeline) checkExactlyOnce() {
	p.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	for kind, all := range map[string]occurrences{"message": p.acknowledged, "ending of": p.endings} {
		for payload, s := range all {
			if len(s.ids) != 1 {
				p.t.Errorf("%s %s: got the IDs %v, want one", kind, payload, s.ids)
			}
		}
	}
}
