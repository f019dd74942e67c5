//go:build integration

// Command gomixed is the Go part of the application of TestApp_SpansThreeLanguages. Its argument is "worker" or
// "producer". It is a program of its own, so that the other tests do not compile the AWS SDK.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/s3blob"
)

type splitArgs struct {
	Text  string `json:"text"`
	Depth int    `json:"depth"`
}

type tenantArgs struct {
	Text   string `json:"text"`
	Tenant string `json:"tenant"`
}

type growArgs struct {
	Size  int  `json:"size"`
	Emits bool `json:"emits"`
}

type linksArgs struct {
	URLs []string `json:"urls"`
	IDs  []int64  `json:"ids"`
}

type pageArgs struct {
	URL string `json:"url"`
}

type rowArgs struct {
	ID int64 `json:"id"`
}

// goMixed holds the stages to which the Go part of the application sends messages.
type goMixed struct {
	nextSplit *app.Stage[splitArgs]
	nextEcho  *app.ResultStage[tenantArgs, string]
	nextJoin  *app.JoinStage[struct{}, string, string]
	page      *app.Stage[pageArgs]
	row       *app.Stage[rowArgs]
}

func main() {
	if err := runGoMixed(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func runGoMixed(ctx context.Context) (err error) {
	a := app.New("mixed")
	if a.Blobs, err = s3blob.Open(ctx, os.Getenv("BLOBS")); err != nil {
		return err
	}
	g := &goMixed{
		nextSplit: app.NewStage[splitArgs](a, "split_python"),
		nextEcho:  app.NewResultStage[tenantArgs, string](a, "echo_python"),
		nextJoin:  app.NewJoinStage[struct{}, string, string](a, "join_python"),
		page:      app.NewStage[pageArgs](a, "page", client.OnceField("url")),
		row:       app.NewStage[rowArgs](a, "row", client.OnceField("id")),
	}
	if os.Args[1] == "producer" {
		return g.produce(ctx)
	}
	app.NewStage[splitArgs](a, "split_go").Work(g.split)
	app.NewResultStage[tenantArgs, string](a, "echo_go", client.GroupField("tenant")).Work(echoGroup)
	app.NewJoinStage[struct{}, string, string](a, "join_go").Work(joinTexts)
	app.NewResultStage[growArgs, *string](a, "grow_go").Work(g.grow)
	app.NewStage[linksArgs](a, "links_go").Work(g.links)
	g.page.Work(func(context.Context, pageArgs) error { return nil })
	g.row.Work(func(context.Context, rowArgs) error { return nil })
	return a.Run(ctx)
}

func (g *goMixed) produce(ctx context.Context) error {
	text, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}
	run, err := g.nextJoin.StartAfter(ctx, struct{}{}, []app.Input{g.nextSplit.Input(splitArgs{Text: string(text), Depth: 3})})
	if err != nil {
		return err
	}
	result, err := run.Result(ctx)
	fmt.Fprint(os.Stdout, result)
	return err
}

func (g *goMixed) split(ctx context.Context, args splitArgs) error {
	return g.nextJoin.After(ctx, struct{}{}, func(ctx context.Context) error {
		if err := g.nextEcho.Emit(ctx, tenantArgs{Text: args.Text, Tenant: "go"}); err != nil || args.Depth == 1 {
			return err
		}
		return g.nextSplit.Emit(ctx, splitArgs{Text: args.Text, Depth: args.Depth - 1})
	})
}

func (g *goMixed) grow(ctx context.Context, args growArgs) (*string, error) {
	text := strings.Repeat("x", args.Size)
	if args.Emits {
		return nil, g.nextEcho.Emit(ctx, tenantArgs{Text: text, Tenant: "go"})
	}
	return &text, nil
}

func (g *goMixed) links(ctx context.Context, args linksArgs) (err error) {
	for _, url := range args.URLs {
		err = errors.Join(err, g.page.Emit(ctx, pageArgs{URL: url}))
	}
	for _, id := range args.IDs {
		err = errors.Join(err, g.row.Emit(ctx, rowArgs{ID: id}))
	}
	return err
}

func echoGroup(ctx context.Context, args tenantArgs) (string, error) {
	return app.Delivery(ctx).Group + ":" + args.Text, nil
}

func joinTexts(ctx context.Context, _ struct{}, results app.Results[string]) (string, error) {
	var parts []string
	for result, err := range results.Items(ctx) {
		if err != nil {
			return "", err
		}
		parts = append(parts, result.Stage+"("+result.Value+")")
	}
	slices.Sort(parts)
	return strings.Join(parts, " "), nil
}
