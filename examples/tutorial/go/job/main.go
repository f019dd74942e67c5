// Command job serves a job, enqueues it and prints its result.
package main

import (
	"cmp"
	"context"
	"log"
	"os"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/typed"
)

type input struct {
	Text string `json:"text"`
}

const countWords typed.Function[input, int] = "count_words"

func main() {
	ctx := context.Background()
	c := must(client.Connect(ctx, cmp.Or(os.Getenv("WAYBILL_NATS"), "nats://127.0.0.1:4222")))
	defer c.Close(ctx)

	must(c.Define(ctx, "texts", client.ResultTTL(time.Hour)))
	must(countWords.Handle(ctx, c, func(_ context.Context, in input) (int, error) {
		return len(strings.Fields(in.Text)), nil
	}))

	receipt := must(countWords.Enqueue(ctx, c, "texts", input{"to be or not to be"}))
	log.Printf("%s words", must(c.WaitResult(ctx, receipt.Handle)))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
