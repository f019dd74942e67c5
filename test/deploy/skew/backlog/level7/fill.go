package level7

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// FinishedJobs is the number of jobs of 4 KiB that fill the history.
	FinishedJobs = 32
	// FinishedRuns is the number of such runs.
	FinishedRuns = 64
	// LostWorker is the name of the worker that is still registered when the data is saved.
	LostWorker = "lost"
)

// FinishedRun returns the id of a run of FinishRuns.
func FinishedRun(i int) string { return fmt.Sprintf("finished-%02d", i) }

// filler creates the backlog. It collects the errors of its calls.
type filler struct {
	*App

	err error
}

// FinishJobs runs FinishedJobs jobs of Pad, and returns their ids.
func (a *App) FinishJobs(ctx context.Context) (ids []string, _ error) {
	f := &filler{App: a}
	stop := a.Serve(ctx, "pad")
	for i := range FinishedJobs {
		handle, err := a.Pad.Enqueue(ctx, Item{N: i})
		if err != nil {
			return nil, errors.Join(err, stop())
		}
		ids = append(ids, handle.ID)
	}
	f.awaitCalls(ctx, FinishedJobs)
	return ids, errors.Join(f.err, stop())
}

// FinishRuns completes FinishedRuns runs. Each has labels, an input, a result, a state value, a taken signal and an
// untaken one.
func (a *App) FinishRuns(ctx context.Context) error {
	f := &filler{App: a}
	for i := range FinishedRuns {
		id := FinishedRun(i)
		f.ask(ctx, id, Wait{Names: []string{"message"}, Padding: Padded(i)}, tenant("history"), app.Labels{"run": id})
		f.signal(ctx, id, "message", i)
		f.signal(ctx, id, "stray", i)
	}
	stop := a.Serve(ctx, "ask", "turn")
	f.awaitCalls(ctx, 2*FinishedRuns)
	return errors.Join(f.err, stop())
}

// FillOld declares the queues whose options the new version changes, and leaves messages in them. a must be from NewOld.
func (a *App) FillOld(ctx context.Context) error {
	f := &filler{App: a}
	stop := a.Serve(ctx, "sort", "rank")
	f.note(stop())
	for n := 1; n <= 3; n++ {
		f.add(ctx, a.Sort, Item{N: n, Account: "a", Region: fmt.Sprint("region-", n)})
		f.add(ctx, a.Rank, Item{N: n})
	}
	return f.err
}

// FillNew leaves the remaining work. Each run's id names the state in which it stays. a must be from New, and the queues
// of FillOld must be paused. The worker LostWorker keeps running one handler until ctx ends, and stop then waits for it.
func (a *App) FillNew(ctx context.Context) (stop func() error, _ error) {
	a.isBroken, a.exit = true, ctx.Done()
	f := &filler{App: a}
	stop = a.Serve(ctx, "note", "ask", "turn", "leak", "sort", "rank")
	f.addFailedJobs(ctx)
	f.addWaits(ctx)
	f.addLateMessages(ctx)
	f.note(stop())
	f.addReadyWork(ctx)
	stop = f.holdEnding(ctx)
	return stop, f.err
}

func (f *filler) addFailedJobs(ctx context.Context) {
	f.enqueue(ctx, "dead", tenant("acme"), f.onEnd("dead"))
	f.enqueue(ctx, "dead", tenant("gone"))
	f.enqueue(ctx, "retried", tenant("acme"), f.onEnd("retried"))
	f.enqueue(ctx, "holder", client.UniqueKey(uniqueKey))
	f.awaitCalls(ctx, 4)
}

func (f *filler) addWaits(ctx context.Context) {
	input := f.Ask.Input(Wait{Names: []string{"message"}, Turns: 3}, client.Header(protocol.HeaderCorrelation, "request-1"))
	f.start(ctx, "chat", []app.Input{input}, tenant("acme"), f.onEnd("chat"))
	f.signal(ctx, "chat", "message", 1)
	f.ask(ctx, "either", Wait{Names: []string{"approve", "refuse"}})
	f.ask(ctx, "decided", Wait{Names: []string{"approve", "refuse"}})
	f.ask(ctx, "peeking", Wait{Names: []string{"go"}, Peek: true, Copies: 2})
	f.ask(ctx, "peeked", Wait{Names: []string{"go"}, Peek: true, Turns: 1})
	f.awaitCalls(ctx, 6)
}

// addLateMessages emits after the acknowledgment of a handler, in a run that continues and in one that has succeeded. The
// latter also gets a row of the transactional outbox that its close has overtaken.
func (f *filler) addLateMessages(ctx context.Context) {
	f.start(ctx, "late", []app.Input{f.Leak.Input(struct{}{}), f.Count.Input(Item{N: 1})})
	f.emitLate(ctx, "late", func(s client.ExecutionStatus) bool { return s.Acknowledged == 1 })
	_, err := f.Leak.Enqueue(ctx, "too-late", struct{}{})
	f.note(errors.Join(err, f.CloseExecution(ctx, "too-late")))
	f.emitLate(ctx, "too-late", func(s client.ExecutionStatus) bool { return s.State == protocol.ExecutionSucceeded })
	_, err = f.Count.Enqueue(ctx, "too-late", Item{N: 3}, client.InsertedAt(time.Now().Add(-time.Minute)))
	f.note(err)
}

// emitLate emits with the context of the next call of Leak, once its run has a status for which isReady is true.
func (f *filler) emitLate(ctx context.Context, id string, isReady func(client.ExecutionStatus) bool) {
	for {
		status, err := f.Execution(id).Status(ctx)
		if err != nil {
			f.note(err)
			return
		}
		if isReady(status) {
			f.note(f.Count.Emit(<-f.leaked, Item{N: 2}))
			return
		}
	}
}

// addReadyWork adds messages that no worker receives.
func (f *filler) addReadyWork(ctx context.Context) {
	f.enqueue(ctx, "ready", tenant("acme"), f.onEnd("ready"))
	f.add(ctx, f.Sort, Item{N: 4, Account: "b", Region: "region-4"})
	f.signal(ctx, "chat", "message", 2)
	f.signal(ctx, "chat", "message", 3)
	f.signal(ctx, "decided", "refuse", 4)
	f.signal(ctx, "peeked", "go", 5)
	_, err := f.Count.Enqueue(ctx, "purged", Item{N: 4})
	f.note(err)
}

// holdEnding cancels a run whose handler does not return, so that the mesh holds its on_end job.
func (f *filler) holdEnding(ctx context.Context) (stop func() error) {
	f.Options = append(f.Options, client.Name(LostWorker))
	stop = f.Serve(ctx, "hang")
	f.start(ctx, "held", []app.Input{f.Hang.Input(struct{}{})}, f.onEnd("held"))
	f.awaitCalls(ctx, 1)
	f.note(f.Execution("held").Cancel(ctx))
	return stop
}

func (f *filler) note(err error) { f.err = errors.Join(f.err, err) }

func (f *filler) awaitCalls(ctx context.Context, n int) { f.note(f.AwaitCalls(ctx, n)) }

func (f *filler) enqueue(ctx context.Context, text string, opts ...client.PublishOption) {
	_, err := f.Note.Enqueue(ctx, Text{Text: text}, opts...)
	f.note(err)
}

func (f *filler) add(ctx context.Context, job *app.Job[Item], item Item) {
	_, err := job.Enqueue(ctx, item)
	f.note(err)
}

func (f *filler) start(ctx context.Context, id string, inputs []app.Input, opts ...app.StartOption) {
	_, err := f.Start(ctx, inputs, append(opts, app.ExecutionID(id))...)
	f.note(err)
}

func (f *filler) ask(ctx context.Context, id string, w Wait, opts ...app.StartOption) {
	f.start(ctx, id, []app.Input{f.Ask.Input(w)}, opts...)
}

func (f *filler) signal(ctx context.Context, id, name string, value int) {
	_, err := f.Signal(ctx, id, name, value)
	f.note(err)
}

// Signal sends a signal whose id is derived from its value, and reports whether the run already had it.
func (a *App) Signal(ctx context.Context, execution, name string, value int) (isDuplicate bool, _ error) {
	return a.Execution(execution).SendSignal(ctx, name, value, client.SignalOptions{ID: fmt.Sprint("id-", value)})
}
