// Command pipeline runs two executions of a two-stage pipeline. docs/tutorial/go-pipeline.md explains it.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"log"
	"os"
	"os/signal"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
)

func main() {
	name := flag.String("name", "squares", "prefix of the execution ids, which must be unused")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	address := cmp.Or(os.Getenv("WAYBILL_NATS"), "nats://127.0.0.1:4222")
	if err := run(ctx, address, *name, log.New(os.Stdout, "", 0)); err != nil {
		log.Fatal(err)
	}
}

// run starts two executions and waits for their outcomes.
func run(ctx context.Context, address, name string, out *log.Logger) (err error) {
	c, err := client.Connect(ctx, address)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close(context.WithoutCancel(ctx))) }()

	p := pipeline{client: c, out: out}
	executions := map[string][]string{name + "-1": {"2", "3"}, name + "-2": {"10", "ten"}}
	for execution, inputs := range executions {
		if err := p.start(ctx, execution, inputs...); err != nil {
			return err
		}
	}
	for execution := range executions {
		status, err := c.WaitExecution(ctx, execution)
		if err != nil {
			return err
		}
		out.Printf("%s: %s", execution, status.State)
	}
	return nil
}

// pipeline squares numbers and stores the results.
type pipeline struct {
	client *client.Client
	out    *log.Logger
}

// start subscribes both stages for one execution, publishes its inputs and closes it.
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
	_, err = p.client.CloseExecution(ctx, execution)
	return err
}

// square emits the square of its input to the next stage.
func (p pipeline) square(_ context.Context, d *client.Delivery) error {
	n, err := strconv.Atoi(string(d.Data))
	if err != nil {
		p.out.Printf("%s: rejected %q", d.Execution, d.Data)
		return client.Reject(err)
	}
	return d.Emit("store", []byte(strconv.Itoa(n*n)))
}

// store simulates a database that fails the first attempt of every write.
func (p pipeline) store(_ context.Context, d *client.Delivery) error {
	if d.Attempt == 1 {
		return errors.New("database is unavailable")
	}
	p.out.Printf("%s: stored %s on attempt %d", d.Execution, d.Data, d.Attempt)
	return nil
}
