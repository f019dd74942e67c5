package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// handlerFlags are the flags shared by the commands that consume messages.
type handlerFlags struct {
	Exec         shellCommand  `help:"Run this command with sh -c for each message, with the payload on stdin and headers in WAYBILL_HEADER_… variables. The login variables, such as NATS_NKEY, are not passed on. Exit code 0 acknowledges, 65 rejects, 75 after a last stderr line such as 'snooze 30s' snoozes, and any other code fails the attempt with stderr as the error. Each outcome is reported on stderr. By default messages are printed and acknowledged." placeholder:"COMMAND"`
	Concurrency  *int          `help:"Maximum number of messages handled concurrently; 0 pauses. Default 10, or the broker's configured default." placeholder:"N"`
	Name         string        `help:"Worker and subscription name in listings. Default host/waybill for the worker, and the route or topic for the subscription." placeholder:"NAME"`
	Count        int64         `help:"Exit after this many messages. Default: run until Ctrl-C." placeholder:"N"`
	DrainTimeout time.Duration `default:"25s" help:"Time allowed for running handlers to finish at shutdown. Unfinished messages are requeued without consuming an attempt. Default 25s."`

	LivenessTimeout *time.Duration `help:"Time for which this process may be unresponsive or disconnected before its messages are redelivered, from 15s to the mesh's max_liveness_timeout_ms. Default: 15s." placeholder:"DURATION"`

	Namespace string      `default:"default" help:"Namespace that qualifies the worker name (--name) and its function id. After a crash, an observer needs the same name and namespace to reclaim its --id." placeholder:"NAMESPACE"`
	Options   optionFlags `embed:"" group:"options"`

	printsExecution bool // the messages come from several executions
}

// connect returns the client of a worker.
func (c *handlerFlags) connect(a *app) (*client.Client, error) {
	opts := []client.Option{client.Namespace(c.Namespace), client.DrainTimeout(c.DrainTimeout)}
	if c.Name != "" {
		opts = append(opts, client.Name(c.Name))
	}
	if c.LivenessTimeout != nil {
		opts = append(opts, client.LivenessTimeout(*c.LivenessTimeout))
	}
	return a.client(opts...)
}

// subscribeFunc registers h as a subscription of cl.
type subscribeFunc func(ctx context.Context, cl *client.Client, h client.Handler) (*client.Worker, error)

// run handles messages until Ctrl-C or until --count is reached. activity describes the
// subscription in the startup message.
func (c *handlerFlags) run(a *app, activity string, subscribe subscribeFunc) error {
	cl, err := c.connect(a)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(a.ctx)
	defer stop()
	w, err := subscribe(ctx, cl, stopAfter(c.Count, c.handler(a), stop))
	if a.ctx.Err() != nil && errors.Is(err, context.Canceled) {
		err = errInterrupted
	}
	if err != nil {
		return errors.Join(err, cl.Close(a.ctx))
	}
	a.hintf("%s (subscription %s); press Ctrl-C to stop", activity, w.ID())
	return a.runWorker(ctx, cl)
}

// runWorker waits until ctx ends or the client's credentials are revoked or expire, and then closes
// cl. Running handlers may finish only after Ctrl-C. Otherwise, as when --count is reached, they are
// canceled immediately.
func (a *app) runWorker(ctx context.Context, cl *client.Client) error {
	select {
	case <-ctx.Done():
	case <-cl.Done():
	}
	if a.ctx.Err() != nil {
		return cl.Close(untilSecondSignal(a.ctx))
	}
	refusal := cl.Err()
	ending, cancel := context.WithTimeout(context.Background(), time.Second/2)
	defer cancel()
	return cmp.Or(refusal, cl.Close(ending))
}

func (c *handlerFlags) workOptions() ([]client.WorkOption, error) {
	queue, err := c.Options.parse()
	opts := []client.WorkOption{client.Options(queue)}
	if c.Concurrency != nil {
		opts = append(opts, client.Concurrency(*c.Concurrency))
	}
	if c.Name != "" {
		opts = append(opts, client.Name(c.Name))
	}
	return opts, err
}

func (c *handlerFlags) handler(a *app) client.Handler {
	p := &printer{a: a, printsExecution: c.printsExecution}
	if c.Exec == "" {
		return p.handle
	}
	child := &execHandler{command: string(c.Exec), natsURL: a.flags.NATS, stdout: a.stdout, stderr: a.stderr}
	if !a.flags.JSON {
		return child.handle
	}
	child.stdout = a.stderr // stdout is reserved for JSON
	return func(ctx context.Context, d *client.Delivery) error {
		err := child.handle(ctx, d)
		p.printResult(d, err)
		return err
	}
}

type workCmd struct {
	Queue         string `arg:"" optional:"" help:"Queue, as EXECUTION/ROUTE or /queue/EXECUTION/ROUTE. EXECUTION is the id of one run of a pipeline, and ROUTE names a queue within that run. The route may also be a separate argument."`
	Route         string `arg:"" optional:"" help:"Name of the queue within the execution, such as parse. Omit it if the first argument includes the route."`
	AllExecutions bool   `help:"Consume a route in every execution, including future ones, taking turns between them. The only argument is then the route, and --concurrency (default 10) applies to all executions together."`
	Function      string `help:"Instead of consuming a queue, handle the calls and jobs of the function with this id, such as text::upper. The stdout of --exec is the function's output." placeholder:"FUNCTION"`
	handlerFlags
}

func (c *workCmd) Run(a *app) error {
	if (c.Queue+c.Route == "") == (c.Function == "") {
		return protocol.Errorf(protocol.CodeInvalidArgs, "specify either a queue, as EXECUTION/ROUTE, or --function")
	}
	if c.Function != "" {
		return c.serve(a)
	}
	opts, err := c.workOptions()
	if err != nil {
		return err
	}
	if c.AllExecutions {
		return c.runAll(a, opts)
	}
	args := queueArgs{c.Queue, c.Route}
	execution, route, err := args.parse(nil)
	if err != nil {
		return err
	}
	return c.run(a, "consuming "+scope.ScopedName(execution, route), func(ctx context.Context, cl *client.Client, h client.Handler) (*client.Worker, error) {
		return cl.Work(ctx, execution, route, h, opts...)
	})
}

// runAll consumes the route that the first argument names in all executions.
func (c *workCmd) runAll(a *app, opts []client.WorkOption) error {
	if c.Route != "" || strings.Contains(strings.TrimPrefix(c.Queue, scope.QueuePrefix), "/") {
		return protocol.Errorf(protocol.CodeInvalidArgs, "--all-executions takes only a route: remove the execution, or remove the flag")
	}
	route, err := scope.BareRoute(c.Queue)
	if err != nil {
		return err
	}
	c.printsExecution = true
	return c.run(a, "consuming "+scope.ScopedName(scope.AllExecutions, route), func(ctx context.Context, cl *client.Client, h client.Handler) (*client.Worker, error) {
		return cl.WorkAll(ctx, route, h, opts...)
	})
}

// stopAfter wraps h to call stop after n messages have been handled, successfully or not. Further
// messages are requeued. If n is 0, there is no limit.
func stopAfter(n int64, h client.Handler, stop func()) client.Handler {
	if n <= 0 {
		return h
	}
	var begun, done atomic.Int64
	return func(ctx context.Context, d *client.Delivery) error {
		if begun.Add(1) > n {
			<-ctx.Done() // over the limit: hold the message until shutdown requeues it
			return ctx.Err()
		}
		defer func() {
			if done.Add(1) == n {
				stop()
			}
		}()
		return h(ctx, d)
	}
}

// printer prints each message, one at a time.
type printer struct {
	a               *app
	printsExecution bool
	mu              sync.Mutex
}

func (p *printer) handle(_ context.Context, d *client.Delivery) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.a.flags.JSON {
		return newJSONEncoder(p.a.stdout).Encode(newDeliveryJSON(d, nil))
	}
	headers := d.Headers()
	var b strings.Builder
	fmt.Fprintf(&b, "# %s, attempt %d of %d", d.ID, d.Attempt, d.MaxRetries)
	if p.printsExecution {
		b.WriteString(", execution " + d.Execution)
	}
	b.WriteByte('\n')
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		fmt.Fprintf(&b, "# %s: %s\n", name, headers[name])
	}
	b.Write(d.Data)
	_, err := fmt.Fprintln(p.a.stdout, b.String())
	return err
}

// printResult prints a delivery that --exec has handled. A write error does not affect the
// delivery's outcome.
func (p *printer) printResult(d *client.Delivery, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if writeErr := newJSONEncoder(p.a.stdout).Encode(newDeliveryJSON(d, err)); writeErr != nil {
		p.a.hintf("message %s was handled, but printing it failed: %v", d.ID, writeErr)
	}
}

// deliveryJSON is the JSON form of a delivery. A payload that is not valid UTF-8 is encoded in
// base64. Error is set if the delivery was not acknowledged.
type deliveryJSON struct {
	MessageID  string            `json:"message_id"`
	Execution  string            `json:"execution"`
	Route      string            `json:"route"`
	Topic      string            `json:"topic,omitempty"`
	Attempt    int               `json:"attempt"`
	MaxRetries int               `json:"max_retries"`
	Generation int               `json:"generation,omitempty"`
	Group      string            `json:"group,omitempty"`
	Priority   uint8             `json:"priority,omitempty"`
	Headers    map[string]string `json:"headers,omitempty"`
	Payload    *string           `json:"payload,omitempty"`
	Base64     []byte            `json:"payload_base64,omitempty"`
	Error      string            `json:"error,omitempty"`
}

func newDeliveryJSON(d *client.Delivery, err error) deliveryJSON {
	m := deliveryJSON{
		MessageID: d.ID, Execution: d.Execution, Route: d.Route, Topic: d.Topic, Attempt: d.Attempt, MaxRetries: d.MaxRetries,
		Generation: d.Generation, Group: d.Group, Priority: d.Priority, Headers: d.Headers(),
	}
	m.Payload, m.Base64 = textOrBytes(d.Data)
	if err != nil {
		m.Error = err.Error()
	}
	return m
}

// textOrBytes returns data as text if it is valid UTF-8, and as bytes otherwise.
func textOrBytes(data []byte) (text *string, base64 []byte) {
	if s := string(data); utf8.ValidString(s) {
		return &s, nil
	}
	return nil, data
}
