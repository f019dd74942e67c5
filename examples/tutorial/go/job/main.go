// Command job runs a worker or, given a text, enqueues a job and prints its result.
package main

import (
	"context"
	"log"
	"os"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
)

type input struct {
	Text string `json:"text"`
}

var (
	texts      = app.New("texts")
	countWords = app.NewResultJob[input, int](texts, "count_words", client.ResultTTL(time.Hour))
)

func main() {
	countWords.Work(func(_ context.Context, in input) (int, error) {
		return len(strings.Fields(in.Text)), nil
	})
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	if len(os.Args) == 1 {
		return texts.Run(ctx)
	}
	handle, err := countWords.Enqueue(ctx, input{Text: os.Args[1]})
	if err != nil {
		return err
	}
	words, err := handle.Result(ctx)
	if err == nil {
		log.Println(words, "words")
	}
	return err
}
