// Command wordcount runs a pipeline's workers or, given an id and files, one execution of it.
package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
)

func main() {
	log.SetFlags(0)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	c, err := client.Connect(ctx, cmp.Or(os.Getenv("WAYBILL_NATS"), "nats://127.0.0.1:4222"))
	if err != nil {
		log.Fatal(err)
	}
	if len(os.Args) == 1 {
		err = work(ctx, c)
	} else {
		err = start(ctx, c, os.Args[1], os.Args[2:])
	}
	if err := errors.Join(err, c.Close(context.Background())); err != nil {
		log.Fatal(err)
	}
}

func work(ctx context.Context, c *client.Client) error {
	if _, err := split.WorkAll(ctx, c, splitFiles); err != nil {
		return err
	}
	// Three failed attempts make a dead letter.
	_, err := count.WorkAll(ctx, c, countWords, client.MaxRetries(3), client.Backoff(500*time.Millisecond))
	if err != nil {
		return err
	}
	if _, err := c.WorkAll(ctx, "total", addCounts); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

func start(ctx context.Context, c *client.Client, run string, files []string) error {
	if _, err := split.Publish(ctx, c, run, files); err != nil {
		return err
	}
	if _, err := c.CloseExecution(ctx, run, client.OnSuccess(client.Queue(run, "total"), nil)); err != nil {
		return err
	}
	status, err := c.WaitExecution(ctx, run)
	if err == nil {
		log.Println(run, status.State)
	}
	return err
}
