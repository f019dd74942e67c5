// Command wordcount runs a worker or, given an id and files, counts their words in a pipeline.
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"strings"

	"github.com/waybill-mq/waybill/pkg/app"
)

type document struct{ Name, Text string }

func countWords(_ context.Context, in document) (int, error) {
	if in.Text == "" {
		return 0, errors.New(in.Name + " is empty")
	}
	return len(strings.Fields(in.Text)), nil
}

func add(ctx context.Context, _ struct{}, counts app.Results[int]) (sum int, _ error) {
	for words := range counts.All(ctx) { // a read error fails the attempt
		sum += words
	}
	return sum, nil
}

func main() {
	ctx := context.Background()
	wordcount := app.New("wordcount")
	count := app.NewResultStage[document, int](wordcount, "count")
	total := app.NewJoinStage[struct{}, int, int](wordcount, "total")

	if len(os.Args) == 1 {
		count.Work(countWords)
		total.Work(add)
		check(wordcount.Run(ctx))
		return
	}

	inputs := make([]app.Input, 0, len(os.Args))
	for _, name := range os.Args[2:] {
		text, err := os.ReadFile(name)
		check(err)
		inputs = append(inputs, count.Input(document{name, string(text)}))
	}
	run, err := total.StartAfter(ctx, struct{}{}, inputs, app.ExecutionID(os.Args[1]))
	check(err)
	words, err := run.Result(ctx)
	check(err)
	log.Println(words, "words")
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
