//go:build integration

package polyglot_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// goRunsEnv makes the test binary the application of runs_test.go. Without arguments, it is the worker.
const goRunsEnv = "WAYBILL_TEST_GO_RUNS"

type numberArgs struct {
	N int `json:"n"`
}

type goRuns struct {
	app      *app.App
	item     *app.ResultStage[numberArgs, int]
	review   *app.Stage[numberArgs]
	total    *app.JoinStage[struct{}, int, int]
	finished *app.Job[app.RunEnd]
}

func newGoRuns() *goRuns {
	a := app.New("runs")
	g := &goRuns{
		app: a, item: app.NewResultStage[numberArgs, int](a, "item", client.MaxFailed(1)), review: app.NewStage[numberArgs](a, "review"),
		total: app.NewJoinStage[struct{}, int, int](a, "total"), finished: app.NewJob[app.RunEnd](a, "finished"),
	}
	g.item.Work(func(_ context.Context, in numberArgs) (int, error) {
		if in.N < 0 {
			return 0, client.Reject(errors.New("negative"))
		}
		return in.N, nil
	})
	g.review.Work(func(ctx context.Context, in numberArgs) error {
		return g.total.EmitOn(ctx, client.Signal{Name: "amount", Timeout: milliseconds(in.N).duration()}, struct{}{})
	})
	g.total.Work(func(ctx context.Context, _ struct{}, results app.Results[int]) (sum int, _ error) {
		for n := range results.All(ctx) {
			sum += n
		}
		return sum + 1000*results.Skipped, nil
	})
	g.finished.Work(func(_ context.Context, end app.RunEnd) error {
		return appendToJournal(fmt.Sprintf("%s %d %s %s: %s", end.ID, end.Sequence, end.Outcome, end.Reason, end.Cause))
	})
	return g
}

func goRunsMain() int {
	ctx, g := context.Background(), newGoRuns()
	if len(os.Args) == 1 {
		if err := g.app.Run(ctx); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		return 0
	}
	numbers := make([]numberArgs, len(os.Args)-3)
	for i, text := range os.Args[3:] {
		numbers[i].N, _ = strconv.Atoi(text)
	}
	fmt.Fprintln(os.Stdout, protocol.CodeOf(g.run(ctx, os.Args[1], os.Args[2], numbers)))
	return 0
}

func (g *goRuns) run(ctx context.Context, command, id string, numbers []numberArgs) error {
	switch command {
	case "signal":
		return g.app.Execution(id).Signal(ctx, "amount", numbers[0].N)
	case "close":
		for _, n := range numbers {
			if _, err := g.item.Enqueue(ctx, id, n); err != nil {
				return err
			}
		}
		_, err := g.total.CloseAfter(ctx, id, struct{}{}, app.OnEnd(g.finished))
		return err
	}
	input, inputs := g.review.Input, make([]app.Input, len(numbers))
	if command == "start" {
		input = g.item.Input
	}
	for i, n := range numbers {
		inputs[i] = input(n)
	}
	_, err := g.total.StartAfter(ctx, struct{}{}, inputs, app.ExecutionID(id), app.OnEnd(g.finished), app.Resumable(time.Hour))
	return err
}
