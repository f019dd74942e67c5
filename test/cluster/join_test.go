//go:build integration

package cluster_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// A run adds up 27 numbers. Its stage "split" divides a span into three within a join, until a span is one number. The
// stage "add" handles those joins, which are three deep, and the final stage.
const (
	sumRuns     = 100
	sumWaves    = 4
	sumFanOut   = 3
	sumTerms    = sumFanOut * sumFanOut * sumFanOut
	corruptTerm = 13 // is rejected in some runs; see termFate
)

// termFate is what happens to the corruptTerm of a run.
type termFate int

const (
	termSucceeds termFate = iota
	termIsInBudget
	termIsSkipped
	termIsRedriven
	termFates
)

func fateIn(run int) termFate { return termFate(run) % termFates }

// span is the payload of both stages.
type span struct{ Run, First, Count int }

// subtotal is the result of both stages.
type subtotal struct{ Sum, Skipped int }

// term gives each number of a run its own bit, so that a sum shows which are missing.
func term(run, n int) int { return run<<32 + 1<<n }

func encodeJSON(v any) []byte {
	data, _ := json.Marshal(v)
	return data
}

var sumHandler = harness.RegisterHandler("sum", func(ctx context.Context, d *client.Delivery) error {
	var s span
	if err := json.Unmarshal(d.Data, &s); err != nil {
		return err
	}
	handle := splitSpan
	if d.Route == "add" {
		handle = addResults
	}
	if err := handle(ctx, d, s); err != nil {
		return err
	}
	select {
	case <-time.After(100 * time.Millisecond): // lets a fault find running handlers
	case <-ctx.Done():
		return ctx.Err()
	}
	if d.Attempt == 1 && (s.Run+s.First+s.Count)%5 == 0 {
		return errAttemptFails // its follow-ups and result must be dropped
	}
	return nil
})

func splitSpan(_ context.Context, d *client.Delivery, s span) error {
	if s.Count == 1 {
		d.SetResult(encodeJSON(subtotal{Sum: term(s.Run, s.First)}))
		if s.First == corruptTerm && fateIn(s.Run) != termSucceeds && d.Generation == 0 {
			return client.Reject(harness.ErrReject)
		}
		return nil
	}
	return d.After("add", d.Data, func(j *client.Join) (err error) {
		spans := []span{{s.Run, 0, sumTerms}} // a cycle, which its once key must suppress
		for i := range sumFanOut {
			spans = append(spans, span{s.Run, s.First + i*s.Count/sumFanOut, s.Count / sumFanOut})
		}
		for _, part := range spans {
			err = errors.Join(err, j.Emit("split", encodeJSON(part), part.onceKey()))
		}
		return err
	})
}

func (s span) onceKey() client.PublishOption {
	return client.OnceKey(fmt.Sprint(s.First, "+", s.Count))
}

func addResults(ctx context.Context, d *client.Delivery, _ span) error {
	total := subtotal{Skipped: d.Skipped()}
	for result, err := range d.Results(ctx) {
		var part subtotal
		if err := errors.Join(err, json.Unmarshal(result.Data, &part)); err != nil {
			return err
		}
		total.Sum += part.Sum
	}
	d.SetResult(encodeJSON(total))
	return nil
}

// sumFleet is a client and the worker processes of one cluster.
type sumFleet struct {
	t       *testing.T
	nodes   *harness.Nodes
	client  *client.Client
	workers []*harness.Worker
	reading sync.WaitGroup

	mu       sync.Mutex
	ids      map[string]string          // the message ID of each route and payload
	handlers map[string]*harness.Worker // by route, the last worker that started a handler
}

func startSumFleet(t *testing.T, nodes *harness.Nodes) *sumFleet {
	nodes.AwaitReplicated()
	nodes.Delay(2 * time.Millisecond)
	f := &sumFleet{t: t, nodes: nodes, client: nodes.Connect(), ids: map[string]string{}, handlers: map[string]*harness.Worker{}}
	t.Cleanup(f.reading.Wait) // the workers' own cleanups have killed them by then
	for _, route := range []string{"split", "split", "add", "add"} {
		f.startWorker(route)
	}
	return f
}

func (f *sumFleet) startWorker(route string) {
	w := harness.StartWorker(f.t, harness.WorkerSpec{URL: f.nodes.URL, Route: route, Concurrency: 8, Handler: sumHandler})
	f.workers = append(f.workers, w)
	f.reading.Go(func() {
		for e := range w.Events {
			f.mu.Lock()
			if id, isKnown := f.ids[route+e.Data]; isKnown && id != e.ID {
				f.t.Errorf("%s %s: got the IDs %s and %s, want one", route, e.Data, id, e.ID)
			}
			if f.ids[route+e.Data] = e.ID; e.Outcome == "" {
				f.handlers[route] = w
			}
			f.mu.Unlock()
		}
	})
}

// awaitHandler returns the next worker that starts a handler of the route.
func (f *sumFleet) awaitHandler(route string) (w *harness.Worker) {
	f.mu.Lock()
	delete(f.handlers, route)
	f.mu.Unlock()
	harness.Await(f.t, "a delivery to "+route, func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		w = f.handlers[route]
		return w != nil
	})
	return w
}

func sumExecution(run int) string { return "sum-" + strconv.Itoa(run) }

func (f *sumFleet) startWave(wave int) {
	var starts sync.WaitGroup
	for run := wave * sumRuns / sumWaves; run < (wave+1)*sumRuns/sumWaves; run++ {
		id, whole := sumExecution(run), span{run, 0, sumTerms}
		start := client.Start{
			Input: []client.Message{{To: client.Queue(id, "split"), Data: encodeJSON(whole)}},
			Final: &client.Message{To: client.Queue(id, "add"), Data: encodeJSON(span{Run: run})},
		}
		whole.onceKey()(&start.Input[0])
		if fateIn(run) == termIsInBudget {
			start.MaxFailed = 1
		}
		starts.Go(func() {
			if _, err := f.client.StartExecution(f.t.Context(), id, start); err != nil {
				f.t.Errorf("starting %s: %v", id, err)
			}
		})
	}
	starts.Wait()
}

// wantSum waits for a run, resumes it if it must fail, and checks its result.
func (f *sumFleet) wantSum(run int) {
	ctx, cancel := context.WithTimeout(f.t.Context(), harness.Timeout)
	defer cancel()
	id, fate := sumExecution(run), fateIn(run)
	if fate == termIsSkipped || fate == termIsRedriven {
		status, err := f.client.WaitExecution(ctx, id)
		if err != nil || status.State != protocol.ExecutionFailed || len(status.Failures) != 1 {
			f.t.Errorf("%s: got %+v and %v, want one failed item", id, status, err)
			return
		}
		if item := status.Failures[0].MessageID; fate == termIsSkipped {
			_, err = f.client.SkipItems(ctx, id, item)
		} else {
			_, err = f.nodes.Redrive(wire.DLQOpRequest{Execution: id})
		}
		if err != nil {
			f.t.Errorf("resuming %s: %v", id, err)
		}
	}
	var want subtotal
	for n := range sumTerms {
		want.Sum += term(run, n)
	}
	if fate == termIsInBudget || fate == termIsSkipped {
		want = subtotal{Sum: want.Sum - term(run, corruptTerm), Skipped: 1}
	}
	if got, err := f.client.WaitExecutionResult(ctx, id); !bytes.Equal(got, encodeJSON(want)) || err != nil {
		f.t.Errorf("%s: got %s and %v, want %+v", id, got, err, want)
	}
}

func (f *sumFleet) wantAllSums() {
	var checks sync.WaitGroup
	for run := range sumRuns {
		checks.Go(func() { f.wantSum(run) })
	}
	checks.Wait()
	f.nodes.Balanced()
}

// All runs finish twice: on the original cluster, and on one that is restored from a backup of runs that have succeeded,
// have failed or are in progress.
func TestJoins_GiveExactSumsAcrossKillsAndResharding(t *testing.T) {
	nodes, file := harness.StartNodes(t, harness.NodeOptions{Proxied: true}), filepath.Join(t.TempDir(), "backup")
	f := startSumFleet(t, nodes)
	for wave, n := range nodes.All {
		f.startWave(wave)
		f.awaitHandler("split").Kill()
		f.awaitHandler("add").Kill()
		n.Kill()
		nodes.Queues("") // returns once the other nodes own all shards
		n.Restart()
		nodes.AwaitReplicated()
		f.startWorker("split")
		f.startWorker("add")
	}
	for run := range int(termFates) { // the backup must have runs with each outcome
		if _, err := f.client.WaitExecution(meshtest.Context(t), sumExecution(run)); err != nil {
			t.Fatal(err)
		}
	}
	f.startWave(sumWaves - 1)
	f.awaitHandler("add")
	runOK(t, nodes.Mesh, "backup", file)
	f.wantAllSums()
	for _, w := range f.workers {
		w.Kill()
	}
	for _, n := range nodes.All {
		n.Kill()
	}

	nodes = startAwaitingRestore(t, harness.NodeOptions{Proxied: true})
	runOK(t, nodes.Mesh, "restore", file, "--shards", "5")
	nodes.AwaitReady()
	wantRunsInEachState(t, nodes.Connect())
	deregisterWorkers(t, nodes.Mesh)
	f = startSumFleet(t, nodes)
	for wave := range sumWaves {
		f.startWave(wave) // must have no effect
	}
	f.wantAllSums()
}

// wantRunsInEachState fails the test if the backup was too early or too late to be a test of resharding.
func wantRunsInEachState(t *testing.T, c *client.Client) {
	states := map[protocol.ExecutionState]int{}
	for run := range sumRuns {
		status, err := c.ExecutionStatus(t.Context(), sumExecution(run))
		if err != nil {
			t.Fatalf("restored run %d: %v", run, err)
		}
		states[status.State]++
	}
	t.Logf("restored runs: %v", states)
	if states[protocol.ExecutionClosed] == 0 || states[protocol.ExecutionFailed] == 0 || states[protocol.ExecutionSucceeded] == 0 {
		t.Errorf("got the restored runs %v, want closed, failed and succeeded ones", states)
	}
}
