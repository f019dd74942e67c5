// Package backlog is the application whose unfinished work the saved data of each format level holds. A release's SDK
// runs it to create that work, and the working tree's SDK runs it to finish the work. It may therefore use only the API
// of the baseline, and its handlers must keep accepting the arguments in all saved data.
//
// This package has the state of format level 6. Each later level has a subpackage with the state that it has added.
package backlog

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
)

// Later is the time after which the delayed messages, retries, timeouts and deadlines of the backlog are due.
const Later = time.Hour

// The arguments of the jobs and stages.
type (
	// Text is the argument of Echo. A broken handler rejects "dead", and fails on "retried".
	Text struct {
		Text string `json:"text"`
	}
	// Number is the argument of Square and Post. A broken handler rejects a negative N.
	Number struct {
		N       int    `json:"n"`
		Account string `json:"account,omitzero"`
	}
	// Numbers is the argument of Split, which squares them in a join. It delays those in Delayed by Later.
	Numbers struct {
		Ready   []int `json:"ready"`
		Delayed []int `json:"delayed,omitzero"`
	}
	// Question is the argument of Ask and Decide, which wait for each of the signals in turn.
	Question struct {
		Signals []string      `json:"signals,omitzero"`
		Timeout time.Duration `json:"timeout,omitzero"`
	}
)

// App declares the jobs and stages, and has a handler for each.
type App struct {
	Base

	Echo   *app.ResultJob[Text, string]
	Post   *app.Job[Number] // FIFO for each account
	Ended  *app.Job[app.RunEnd]
	Split  *app.Stage[Numbers]
	Square *app.ResultStage[Number, int]
	Sum    *app.JoinStage[struct{}, int, int]
	Ask    *app.Stage[Question]
	Decide *app.JoinStage[Question, int, int] // returns the value of its signal, or 0 after a timeout

	isBroken bool
	mu       sync.Mutex
	posted   map[string][]int // by account
}

// New returns the application for the mesh at url, which it logs in to with the key in the file nkey.
func New(url, nkey string) *App {
	common := NewBase("saved", url, nkey)
	base := common.App
	a := &App{
		Base:   common,
		Echo:   app.NewResultJob[Text, string](base, "echo", client.ResultTTL(24*time.Hour), client.Backoff(Later)),
		Post:   app.NewJob[Number](base, "post", client.FIFO(), client.GroupField("account"), client.OnDeadLetter("block")),
		Ended:  app.NewJob[app.RunEnd](base, "ended"),
		Split:  app.NewStage[Numbers](base, "split"),
		Square: app.NewResultStage[Number, int](base, "square"),
		Sum:    app.NewJoinStage[struct{}, int, int](base, "sum"),
		Ask:    app.NewStage[Question](base, "ask"),
		Decide: app.NewJoinStage[Question, int, int](base, "decide"),
		posted: make(map[string][]int),
	}
	a.Echo.Work(a.echo)
	a.Post.Work(a.post)
	a.Ended.Work(a.ended)
	a.Split.Work(a.split)
	a.Square.Work(a.square)
	a.Sum.Work(a.sum)
	a.Ask.Work(a.ask)
	a.Decide.Work(a.decide)
	return a
}

var errBroken = errors.New("the handler is broken")

func (a *App) echo(ctx context.Context, in Text) (string, error) {
	d := app.Delivery(ctx)
	a.Calls <- strings.TrimSpace(fmt.Sprintf("echo %s, attempt %d %s", in.Text, d.Attempt, d.Header("x-saved")))
	switch {
	case a.isBroken && in.Text == "dead":
		return "", client.Reject(errBroken)
	case a.isBroken && in.Text == "retried":
		return "", errBroken
	}
	return strings.ToUpper(in.Text), nil
}

// post reports all of an account's numbers so far, which shows their order.
func (a *App) post(_ context.Context, in Number) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.posted[in.Account] = append(a.posted[in.Account], in.N)
	a.Calls <- fmt.Sprintf("post %s %v", in.Account, a.posted[in.Account])
	return a.check(in)
}

func (a *App) check(in Number) error {
	if a.isBroken && in.N < 0 {
		return client.Reject(errBroken)
	}
	return nil
}

func (a *App) ended(_ context.Context, end app.RunEnd) error {
	a.Calls <- fmt.Sprintf("%s: ending %d is %s", end.ID, end.Sequence, end.Outcome)
	return nil
}

func (a *App) split(ctx context.Context, in Numbers) error {
	a.report(ctx, "split")
	return a.Sum.After(ctx, struct{}{}, func(ctx context.Context) (err error) {
		for _, n := range in.Ready {
			err = errors.Join(err, a.Square.Emit(ctx, Number{N: n}))
		}
		for _, n := range in.Delayed {
			err = errors.Join(err, a.Square.Emit(ctx, Number{N: n}, client.Delay(Later)))
		}
		return err
	})
}

func (a *App) square(ctx context.Context, in Number) (int, error) {
	a.report(ctx, "square", in.N)
	return in.N * in.N, a.check(in)
}

func (a *App) sum(ctx context.Context, _ struct{}, results app.Results[int]) (int, error) {
	total, err := add(ctx, results)
	a.report(ctx, "sum", total, "skipped", results.Skipped)
	return total, err
}

func (a *App) ask(ctx context.Context, in Question) error {
	a.report(ctx, "ask")
	return a.awaitSignal(ctx, in)
}

func (a *App) decide(ctx context.Context, in Question, signal app.Results[int]) (int, error) {
	value, err := add(ctx, signal)
	a.report(ctx, "decide", value, "signals", signal.Count)
	return value, errors.Join(err, a.awaitSignal(ctx, in))
}

func (a *App) awaitSignal(ctx context.Context, q Question) error {
	if len(q.Signals) == 0 {
		return nil
	}
	return a.Decide.EmitOn(ctx, client.Signal{Name: q.Signals[0], Timeout: q.Timeout}, Question{Signals: q.Signals[1:]})
}

// report describes the call of a stage's handler in Calls.
func (a *App) report(ctx context.Context, words ...any) {
	a.Calls <- app.Delivery(ctx).Execution + ": " + strings.TrimSpace(fmt.Sprintln(words...))
}

func add(ctx context.Context, results app.Results[int]) (total int, _ error) {
	for n, err := range results.All(ctx) {
		if err != nil {
			return 0, err
		}
		total += n
	}
	return total, nil
}
