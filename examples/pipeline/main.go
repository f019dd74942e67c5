// Command pipeline runs two executions of a two-stage pipeline. docs/tutorial/go-pipeline.md explains it.
package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	address := cmp.Or(os.Getenv("WAYBILL_NATS"), "nats://127.0.0.1:4222")
	if err := run(ctx, address, log.New(os.Stdout, "", 0)); err != nil {
		log.Fatal(err)
	}
}

// run starts both executions and handles their messages until ctx is canceled.
func run(ctx context.Context, address string, out *log.Logger) (err error) {
	c, err := client.Connect(ctx, address)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close(context.WithoutCancel(ctx))) }()

	p := pipeline{client: c, out: out}
	if err := p.start(ctx, "run-1", "2", "3"); err != nil {
		return err
	}
	if err := p.start(ctx, "run-2", "10", "ten"); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

// pipeline squares numbers and stores the results.
type pipeline struct {
	client *client.Client
	out    *log.Logger
}

// start subscribes both stages for one execution and publishes its inputs.
func (p pipeline) start(ctx context.Context, execution string, inputs ...string) error {
	if _, err := p.client.Work(ctx, execution, "square", p.square); err != nil {
		return err
	}
	_, err := p.client.Work(ctx, execution, "store", p.store,
		client.MaxRetries(5), client.Backoff(100*time.Millisecond))
	if err != nil {
		return err
	}
	for _, input := range inputs {
		if _, err := p.client.Publish(ctx, client.Queue(execution, "square"), []byte(input)); err != nil {
			return err
		}
	}
	return nil
}

// square publishes the square of its input to the next stage.
func (p pipeline) square(ctx context.Context, d *client.Delivery) error {
	n, err := strconv.Atoi(string(d.Data))
	if err != nil {
		p.out.Printf("%s: rejected %q", d.Execution, d.Data)
		return client.Reject(err)
	}
	result := []byte(strconv.Itoa(n * n))
	_, err = p.client.Publish(ctx, client.Queue(d.Execution, "store"), result, client.DedupID(d.ID))
	return err
}

// store simulates a database that fails the first attempt of every write.
func (p pipeline) store(_ context.Context, d *client.Delivery) error {
	if d.Attempt == 1 {
		return errors.New("database is unavailable")
	}
	p.out.Printf("%s: stored %s on attempt %d", d.Execution, d.Data, d.Attempt)
	return nil
}
