package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// This example publishes a message to a route of an execution and handles it. The handler's return
// value settles the message. WAYBILL_NATS is the mesh's URL, which is nats://127.0.0.1:4222 after
// waybill up.
func Example() {
	ctx := context.Background()
	c, err := client.Connect(ctx, os.Getenv("WAYBILL_NATS"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	handled := make(chan string)
	_, err = c.Work(ctx, "run-1", "greetings", func(_ context.Context, d *client.Delivery) error {
		handled <- string(d.Data)
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	receipt, err := c.Publish(ctx, client.Queue("run-1", "greetings"), []byte("hello"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(receipt.Durability, <-handled)
	// Output: fsync hello
}

// A failed message is retried with increasing backoff. It is dead-lettered when its attempts are
// exhausted.
func ExampleClient_Work() {
	ctx := context.Background()
	c, err := client.Connect(ctx, os.Getenv("WAYBILL_NATS"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	attempts := make(chan string)
	_, err = c.Work(ctx, "run-2", "orders", func(_ context.Context, d *client.Delivery) error {
		attempts <- fmt.Sprintf("attempt %d of %d: %s", d.Attempt, d.MaxRetries, d.Data)
		if d.Attempt < 3 {
			return errors.New("warehouse is unavailable")
		}
		return nil
	}, client.MaxRetries(3), client.Backoff(50*time.Millisecond))
	if err != nil {
		log.Fatal(err)
	}
	if _, err := c.Publish(ctx, client.Queue("run-2", "orders"), []byte("order 7")); err != nil {
		log.Fatal(err)
	}
	for range 3 {
		fmt.Println(<-attempts)
	}
	// Output:
	// attempt 1 of 3: order 7
	// attempt 2 of 3: order 7
	// attempt 3 of 3: order 7
}

// Reject dead-letters a message that can never succeed, without further attempts.
func ExampleReject() {
	ctx := context.Background()
	c, err := client.Connect(ctx, os.Getenv("WAYBILL_NATS"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	attempts := make(chan int)
	_, err = c.Work(ctx, "run-3", "orders", func(_ context.Context, d *client.Delivery) error {
		attempts <- d.Attempt
		return client.Reject(errors.New("invalid order"))
	})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := c.Publish(ctx, client.Queue("run-3", "orders"), []byte("nonsense")); err != nil {
		log.Fatal(err)
	}
	fmt.Println("rejected at attempt", <-attempts)
	// Output: rejected at attempt 1
}

// A second publish with the same id within two minutes stores nothing. Its receipt has the first
// message's id.
func ExampleDedupID() {
	ctx := context.Background()
	c, err := client.Connect(ctx, os.Getenv("WAYBILL_NATS"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	to := client.Queue("run-4", "invoices")
	first, err := c.Publish(ctx, to, []byte("invoice 12"), client.DedupID("invoice-12"))
	if err != nil {
		log.Fatal(err)
	}
	second, err := c.Publish(ctx, to, []byte("invoice 12"), client.DedupID("invoice-12"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(second.Duplicate, second.MessageID == first.MessageID)
	// Output: true true
}

// PublishMany pipelines the publishes and returns a result for each message.
func ExampleClient_PublishMany() {
	ctx := context.Background()
	c, err := client.Connect(ctx, os.Getenv("WAYBILL_NATS"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	good := client.Message{To: client.Queue("run-5", "parts"), Data: []byte("a bolt")}
	bad := client.Message{To: client.Queue("run 5", "parts"), Data: []byte("a nut")} // ids cannot contain spaces
	results, _ := c.PublishMany(ctx, []client.Message{good, bad, good})
	for _, r := range results {
		if r.Err != nil {
			fmt.Println("refused:", protocol.CodeOf(r.Err))
			continue
		}
		fmt.Println("stored:", r.Receipt.Durability)
	}
	// Output:
	// stored: fsync
	// refused: INVALID_NAME
	// stored: fsync
}

// Call invokes a function by namespace and id on any worker that serves it.
func ExampleClient_Call() {
	ctx := context.Background()
	c, err := client.Connect(ctx, os.Getenv("WAYBILL_NATS"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	_, err = c.Handle(ctx, "default", "greeter::greet", func(_ context.Context, name []byte) ([]byte, error) {
		return append([]byte("hello, "), name...), nil
	})
	if err != nil {
		log.Fatal(err)
	}
	reply, err := c.Call(ctx, "default", "greeter::greet", []byte("world"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(string(reply))

	_, err = c.Call(ctx, "default", "greeter::nobody", nil)
	fmt.Println(protocol.CodeOf(err))
	// Output:
	// hello, world
	// FUNCTION_NOT_FOUND
}

// Publish returns when the message is stored, even if no worker consumes the queue yet.
func ExampleClient_Publish() {
	ctx := context.Background()
	c, err := client.Connect(ctx, os.Getenv("WAYBILL_NATS"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	receipt, err := c.Publish(ctx, client.Queue("run-6", "reminders"), []byte("renew the lease"),
		client.Header("customer", "42"), client.Delay(time.Hour))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("stored:", receipt.Durability)
	// Output: stored: fsync
}

// An observer has a durable queue for a topic. It resumes that queue when it subscribes again with
// the same id. A filter selects the messages to handle.
func ExampleClient_Observe() {
	ctx := context.Background()
	c, err := client.Connect(ctx, os.Getenv("WAYBILL_NATS"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	billed := make(chan string)
	_, err = c.Observe(ctx, "orders.created", func(_ context.Context, d *client.Delivery) error {
		billed <- string(d.Data)
		return nil
	}, client.ObserverID("billing"), client.Filter(`{"input.total": {"$gt": 0}}`))
	if err != nil {
		log.Fatal(err)
	}
	for _, order := range []string{`{"total": 0}`, `{"total": 12}`} {
		if _, err := c.Publish(ctx, client.Topic("orders.created"), []byte(order)); err != nil {
			log.Fatal(err)
		}
	}
	fmt.Println(<-billed)
	// Output: {"total": 12}
}

// A listener receives a topic only while it is connected. Failed messages are not retried.
func ExampleClient_Listen() {
	ctx := context.Background()
	c, err := client.Connect(ctx, os.Getenv("WAYBILL_NATS"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	events := make(chan string)
	_, err = c.Listen(ctx, "cache.invalidated", func(_ context.Context, d *client.Delivery) error {
		events <- d.Topic + ": " + string(d.Data)
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := c.Publish(ctx, client.Topic("cache.invalidated"), []byte("user 7")); err != nil {
		log.Fatal(err)
	}
	fmt.Println(<-events)
	// Output: cache.invalidated: user 7
}

// A job waits in a named queue until a worker serves its function.
func ExampleClient_Enqueue() {
	ctx := context.Background()
	c, err := client.Connect(ctx, os.Getenv("WAYBILL_NATS"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	if _, err := c.Define(ctx, "mail", client.QueueConcurrency(4), client.MaxRetries(5)); err != nil {
		log.Fatal(err)
	}
	if _, err := c.Enqueue(ctx, "mail", "mail::send", []byte(`{"to":"ada"}`)); err != nil {
		log.Fatal(err)
	}
	sent := make(chan string)
	_, err = c.Handle(ctx, "default", "mail::send", func(ctx context.Context, input []byte) ([]byte, error) {
		job := client.JobFromContext(ctx)
		sent <- fmt.Sprintf("attempt %d of %d: %s", job.Attempt, job.MaxRetries, input)
		return nil, nil
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(<-sent)
	// Output: attempt 1 of 5: {"to":"ada"}
}

func ExampleDelivery_Emit() {
	ctx := context.Background()
	c, err := client.Connect(ctx, os.Getenv("WAYBILL_NATS"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	const execution = "countdown-1"
	_, err = c.Work(ctx, execution, "print", func(_ context.Context, d *client.Delivery) error {
		word, rest, more := strings.Cut(string(d.Data), " ")
		fmt.Println(word)
		if !more {
			return nil
		}
		return d.Emit("print", []byte(rest))
	})
	if err != nil {
		log.Fatal(err)
	}
	queue := client.Queue(execution, "print")
	if _, err := c.Publish(ctx, queue, []byte("two one")); err != nil {
		log.Fatal(err)
	}
	ending := client.Ending{Final: &client.Message{To: queue, Data: []byte("liftoff")}}
	if _, err := c.CloseExecutionWith(ctx, execution, ending); err != nil {
		log.Fatal(err)
	}
	status, err := c.WaitExecution(ctx, execution)
	fmt.Println(status.State, err)
	// Output:
	// two
	// one
	// liftoff
	// succeeded <nil>
}
