package harness

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// A run adds up 27 numbers. Its stage "split" divides a span into three within a join, until a span is one number. The
// stage "add" handles those joins, which are three deep, and the final stage.
const (
	sumFanOut   = 3
	sumTerms    = sumFanOut * sumFanOut * sumFanOut
	sumMessages = sumTerms + 2*(1+sumFanOut+sumFanOut*sumFanOut) + 1
	corruptTerm = 13 // is rejected in some runs; see termFate
	splitBudget = 1  // the max_failed of the stage "split"
)

// termFate is what happens to the corrupt terms of a run.
type termFate int

const (
	termSucceeds termFate = iota
	termIsInBudget
	termIsSkipped
	termIsRedriven
	termFates
)

// SumVariants is the number of consecutive runs that cover a plain success, a failure budget, a skip and a redrive.
const SumVariants = int(termFates)

func fateIn(run int) termFate { return termFate(run) % termFates }

// corruptTerms returns the number of terms, from corruptTerm on, that are rejected until they are redriven.
func (f termFate) corruptTerms() int {
	return [termFates]int{termIsInBudget: splitBudget, termIsSkipped: splitBudget + 1, termIsRedriven: splitBudget + 1}[f]
}

// span is the payload of both stages.
type span struct {
	Run   int `json:"run"`
	First int `json:"first"`
	Count int `json:"count"`
}

// subtotal is the result of both stages.
type subtotal struct {
	Sum     int `json:"sum"`
	Skipped int `json:"skipped"`
}

// term gives each number of a run its own bit, so that a sum shows which are missing.
func term(run, n int) int { return run<<32 + 1<<n }

func encodeJSON(v any) []byte {
	data, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return data
}

var sumHandler = RegisterHandler("sum", func(ctx context.Context, d *client.Delivery) error {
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
		return errors.New("requested failure") // its follow-ups and result must be dropped
	}
	return nil
})

func splitSpan(_ context.Context, d *client.Delivery, s span) error {
	if s.Count == 1 {
		d.SetResult(encodeJSON(subtotal{Sum: term(s.Run, s.First)}))
		if s.First >= corruptTerm && s.First < corruptTerm+fateIn(s.Run).corruptTerms() && d.Generation == 0 {
			return client.Reject(ErrReject)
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

// SumFleet is a client and the worker processes of one mesh. Its runs add up numbers in nested joins.
type SumFleet struct {
	Workers []*Worker
	// IsPlain makes all runs succeed without an operator. It must be set before the first one starts.
	IsPlain bool

	t       *testing.T
	mesh    *Mesh
	client  *client.Client
	runs    int
	reading sync.WaitGroup

	mu       sync.Mutex
	ids      map[string]string  // the message ID of each route and payload
	handlers map[string]*Worker // by route, the last worker that started a handler
}

// StartSumFleet starts two workers for each of the routes "split" and "add".
func StartSumFleet(t *testing.T, m *Mesh) *SumFleet {
	t.Helper()
	f := &SumFleet{t: t, mesh: m, client: m.Connect(), ids: map[string]string{}, handlers: map[string]*Worker{}}
	t.Cleanup(f.reading.Wait) // the workers' own cleanups have killed them by then
	for _, route := range []string{"split", "split", "add", "add"} {
		f.StartWorker(route)
	}
	return f
}

// StartWorker adds a worker process for a route.
func (f *SumFleet) StartWorker(route string) {
	spec := WorkerSpec{URL: f.mesh.URL, Route: route, Concurrency: 8, Handler: sumHandler}
	if route == "split" {
		spec.MaxFailed = splitBudget
	}
	w := StartWorker(f.t, spec)
	f.Workers = append(f.Workers, w)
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

// AwaitHandler returns the next worker that starts a handler of the route.
func (f *SumFleet) AwaitHandler(route string) (w *Worker) {
	f.mu.Lock()
	delete(f.handlers, route)
	f.mu.Unlock()
	Await(f.t, "a delivery to "+route, func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		w = f.handlers[route]
		return w != nil
	})
	return w
}

// SumExecution returns the execution id of a run of a SumFleet. Runs are numbered from 0.
func SumExecution(run int) string { return "sum-" + strconv.Itoa(run) }

// nth returns the number of the run that is started as the i-th.
func (f *SumFleet) nth(i int) int {
	if f.IsPlain {
		return i * SumVariants
	}
	return i
}

// StartRuns starts the next n runs.
func (f *SumFleet) StartRuns(n int) {
	var starts sync.WaitGroup
	for i := range n {
		run := f.nth(f.runs + i)
		id, whole := SumExecution(run), span{run, 0, sumTerms}
		start := client.Start{
			Input: []client.Message{{To: client.Queue(id, "split"), Data: encodeJSON(whole)}},
			Final: &client.Message{To: client.Queue(id, "add"), Data: encodeJSON(span{Run: run})},
		}
		whole.onceKey().Apply(&start.Input[0])
		starts.Go(func() {
			if _, err := f.client.StartExecution(f.t.Context(), id, start); err != nil {
				f.t.Errorf("starting %s: %v", id, err)
			}
		})
	}
	starts.Wait()
	f.runs += n
}

// wantSum waits for a run, resumes it if it must fail, and checks its result.
func (f *SumFleet) wantSum(run int) {
	ctx, cancel := context.WithTimeout(f.t.Context(), 2*Timeout) // after a kill, RabbitMQ can hold a retry for three minutes
	defer cancel()
	id, fate := SumExecution(run), fateIn(run)
	if fate == termIsSkipped || fate == termIsRedriven {
		status, err := f.client.WaitExecution(ctx, id)
		if err != nil || status.State != protocol.ExecutionFailed || len(status.Failures) != 2 {
			f.t.Errorf("%s: got %+v and %v, want two failed items", id, status, err)
			return
		}
		if fate == termIsSkipped {
			_, err = f.client.SkipItems(ctx, id, status.Failures[0].MessageID, status.Failures[1].MessageID)
		} else {
			_, err = f.mesh.Redrive(wire.DLQOpRequest{Execution: id})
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
		for ; want.Skipped < fate.corruptTerms(); want.Skipped++ {
			want.Sum -= term(run, corruptTerm+want.Skipped)
		}
	}
	if got, err := f.client.WaitExecutionResult(ctx, id); !bytes.Equal(got, encodeJSON(want)) || err != nil {
		f.t.Errorf("%s: got %s and %v, want %+v", id, got, err, want)
	}
	if got, err := f.client.ExecutionStatus(ctx, id); err != nil || got.Published != sumMessages || got.Acknowledged+got.Skipped != sumMessages {
		f.t.Errorf("%s: got %+v and %v, want %d messages, each acknowledged or skipped", id, got.ExecutionCounts, err, sumMessages)
	}
}

// CheckSums fails the test unless every run succeeds with the exact sum and totals.
func (f *SumFleet) CheckSums() {
	var checks sync.WaitGroup
	for i := range f.runs {
		checks.Go(func() { f.wantSum(f.nth(i)) })
	}
	checks.Wait()
}
