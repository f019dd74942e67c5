// Command wordcount is the worker of a pipeline that counts the words of files.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
)

type batch struct{ Files []string }
type document struct{ File, Out string }

func main() {
	wordcount := app.New("wordcount")
	split := app.NewStage[batch](wordcount, "split")
	count := app.NewStage[document](wordcount, "count", client.MaxRetries(2))
	total := app.NewStage[struct{}](wordcount, "total")

	split.Work(func(ctx context.Context, in batch) error {
		dir := app.Delivery(ctx).Execution
		for i, file := range in.Files {
			if err := count.Emit(ctx, document{file, fmt.Sprintf("%s/%d.count", dir, i)}); err != nil {
				return err
			}
		}
		return os.MkdirAll(dir, 0o750)
	})
	count.Work(func(_ context.Context, in document) error {
		text, err := os.ReadFile(in.File)
		if err != nil {
			return err
		}
		return os.WriteFile(in.Out, fmt.Append(nil, len(strings.Fields(string(text)))), 0o600)
	})
	total.Work(func(ctx context.Context, _ struct{}) error {
		dir := app.Delivery(ctx).Execution
		parts, _ := filepath.Glob(dir + "/*.count") // the pattern is valid
		var sum, words int
		for _, part := range parts {
			text, err := os.ReadFile(part)
			if err != nil {
				return err
			}
			if _, err := fmt.Sscan(string(text), &words); err != nil {
				return client.Reject(err) // a retry would fail too
			}
			sum += words
		}
		return os.WriteFile(dir+"/total", fmt.Appendln(nil, sum, "words"), 0o600)
	})
	if err := wordcount.Run(context.Background()); err != nil {
		log.Fatal(err)
	}
}
