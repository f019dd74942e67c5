package backlog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
)

// filler creates the backlog. It collects the errors of its calls.
type filler struct {
	*App

	err error
}

// Fill leaves the backlog in an empty mesh. Each run's id names the state in which it stays. Fill returns the id of a
// finished Echo job with the result "DONE".
func (a *App) Fill(ctx context.Context) (finishedJob string, _ error) {
	a.isBroken = true
	f := &filler{App: a}
	finishedJob = f.addHandledWork(ctx)
	f.addTimedOutWait(ctx)
	f.addReadyWork(ctx)
	return finishedJob, errors.Join(f.err, a.Close(ctx))
}

// addHandledWork runs a worker until it has nothing left to do. The worker leaves the on_end jobs in their queue.
func (f *filler) addHandledWork(ctx context.Context) (finishedJob string) {
	stop := f.Serve(ctx, "echo", "post", "split", "square", "sum", "ask", "decide")
	finishedJob = f.enqueue(ctx, "done")
	f.enqueue(ctx, "dead")
	f.enqueue(ctx, "retried")
	f.awaitCalls(ctx, 3)
	f.postAll(ctx, "a", 1)
	f.postAll(ctx, "b", -1, 2) // the dead letter blocks its account
	f.awaitCalls(ctx, 2)

	f.start(ctx, "succeeded", f.Split.Input(Numbers{Ready: []int{1, 2}}), app.OnEnd(f.Ended))
	f.awaitCalls(ctx, 5)
	f.start(ctx, "joining", f.Split.Input(Numbers{Ready: []int{2, 3}, Delayed: []int{4}}))
	f.start(ctx, "failed", f.Split.Input(Numbers{Ready: []int{2, -3}}), app.OnEnd(f.Ended))
	f.start(ctx, "skippable", f.Split.Input(Numbers{Ready: []int{2, -3}}))
	f.addToOpenRun(ctx, 1)
	f.awaitCalls(ctx, 10)

	approval := Question{Signals: []string{"approval"}}
	for _, id := range []string{"waiting", "signal-taken", "approved", "cancelled"} {
		f.start(ctx, id, f.Ask.Input(approval))
	}
	f.start(ctx, "overdue-later", f.Ask.Input(approval), app.Deadline(Later), app.OnEnd(f.Ended))
	f.start(ctx, "timeout-later", f.Ask.Input(Question{Signals: approval.Signals, Timeout: Later}))
	f.start(ctx, "second-wait", f.Ask.Input(Question{Signals: []string{"approval", "payment"}}))
	f.awaitCalls(ctx, 7)
	f.note(f.Execution("approved").Signal(ctx, "approval", 7))
	f.note(f.Execution("second-wait").Signal(ctx, "approval", 1))
	f.awaitCalls(ctx, 3)
	f.note(stop())
	f.note(f.Execution("cancelled").Cancel(ctx))
	return finishedJob
}

// addTimedOutWait leaves a run whose wait times out while no worker serves the waiting stage.
func (f *filler) addTimedOutWait(ctx context.Context) {
	stop := f.Serve(ctx, "ask")
	f.start(ctx, "timed-out", f.Ask.Input(Question{Signals: []string{"approval"}, Timeout: time.Second}))
	f.awaitCalls(ctx, 1)
	f.note(stop())
}

// addReadyWork adds messages that no worker receives.
func (f *filler) addReadyWork(ctx context.Context) {
	f.enqueue(ctx, "ready", client.Header("x-saved", "with header"), client.TTL(24*time.Hour))
	f.enqueue(ctx, "unique", client.UniqueKey("key"))
	f.enqueue(ctx, "delayed", client.Delay(Later))
	f.postAll(ctx, "a", 2, 3, 4)
	f.addToOpenRun(ctx, 2)
	f.start(ctx, "ready", f.Split.Input(Numbers{Ready: []int{1, 2, 3}}), app.OnEnd(f.Ended))
	f.start(ctx, "signal-early", f.Ask.Input(Question{Signals: []string{"approval"}}))
	f.note(f.Execution("signal-early").Signal(ctx, "approval", 8))
	f.note(f.Execution("signal-taken").Signal(ctx, "approval", 6))
}

func (f *filler) note(err error) { f.err = errors.Join(f.err, err) }

func (f *filler) enqueue(ctx context.Context, text string, opts ...client.PublishOption) (id string) {
	handle, err := f.Echo.Enqueue(ctx, Text{Text: text}, opts...)
	f.note(err)
	if err != nil {
		return ""
	}
	return handle.ID
}

func (f *filler) postAll(ctx context.Context, account string, numbers ...int) {
	for _, n := range numbers {
		_, err := f.Post.Enqueue(ctx, Number{N: n, Account: account})
		f.note(err)
	}
}

func (f *filler) addToOpenRun(ctx context.Context, n int) {
	_, err := f.Square.Enqueue(ctx, "open", Number{N: n}, client.OnceKey(fmt.Sprint("key-", n)))
	f.note(err)
}

func (f *filler) start(ctx context.Context, id string, input app.Input, opts ...app.StartOption) {
	_, err := f.Sum.StartAfter(ctx, struct{}{}, []app.Input{input}, append(opts, app.ExecutionID(id))...)
	f.note(err)
}

func (f *filler) awaitCalls(ctx context.Context, n int) { f.note(f.AwaitCalls(ctx, n)) }
