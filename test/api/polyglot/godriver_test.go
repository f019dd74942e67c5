//go:build integration

package polyglot_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.opentelemetry.io/otel/codes"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// goDriverEnv makes the test binary run as the driver of the Go SDK.
const goDriverEnv = "WAYBILL_TEST_GO_DRIVER"

func goDriver(t *testing.T) *exec.Cmd {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self)
	cmd.Env = append(os.Environ(), goDriverEnv+"=1")
	return cmd
}

// command has the fields of all commands in testdata/README.md.
type command struct {
	message

	Seq                                       int
	Op, URL, Name, Namespace, NKey, CA        string
	Ref, Kind, Execution, Route, Topic, Queue string
	Function, Subscriber, Input, Traceparent  string
	Tracing                                   bool
	Concurrency                               *int
	Messages                                  []message
	Options                                   commandOptions
	LivenessTimeout                           *milliseconds `json:"liveness_timeout_ms"`
	DrainTimeout                              *milliseconds `json:"drain_timeout_ms"`
	Timeout                                   milliseconds  `json:"timeout_ms"`
	Final                                     *message
	OnEnd                                     *message `json:"on_end"`
}

type milliseconds int64

func (ms milliseconds) duration() time.Duration { return time.Duration(ms) * time.Millisecond }

type message struct {
	To struct {
		Execution, Queue, Namespace, Function string
		Route, Topic, Name                    *string
	}
	Data, Group, Receipt string
	Headers              map[string]string
	Priority             uint8
	UniqueKey            *string `json:"unique_key"`
	Replace              bool
	DedupID              string       `json:"dedup_id"`
	Delay                milliseconds `json:"delay_ms"`
	TTL                  milliseconds `json:"ttl_ms"`
	ExpiresAtMs          int64        `json:"expires_at_ms"`
	DeliverAtMs          int64        `json:"deliver_at_ms"`
}

func (m *message) convert() client.Message {
	converted := client.Message{
		Data: []byte(m.Data), Headers: m.Headers, DedupID: m.DedupID, Delay: m.Delay.duration(),
		Group: m.Group, Priority: m.Priority, JobReceipt: m.Receipt,
		Replace: m.Replace, TTL: m.TTL.duration(),
	}
	if m.UniqueKey != nil {
		client.UniqueKey(*m.UniqueKey).Apply(&converted)
	}
	if m.ExpiresAtMs != 0 {
		converted.ExpiresAt = time.UnixMilli(m.ExpiresAtMs)
	}
	if m.DeliverAtMs != 0 {
		converted.DeliverAt = time.UnixMilli(m.DeliverAtMs)
	}
	switch {
	case m.To.Route != nil:
		converted.To = client.Queue(m.To.Execution, *m.To.Route)
	case m.To.Topic != nil:
		converted.To = client.Topic(*m.To.Topic)
	default:
		converted.To = client.Job(m.To.Queue, m.To.Namespace, m.To.Function)
	}
	return converted
}

// Apply makes m a publish option that sets all fields of m except its destination.
func (m *message) Apply(target *client.Message) {
	converted := m.convert()
	converted.To = target.To
	*target = converted
}

type commandOptions struct {
	Name, Execution  *string
	Concurrency      *int
	Type             *protocol.QueueType
	Serial           bool
	Filter           json.RawMessage
	MaxRetries       *int                   `json:"max_retries"`
	Backoff          *milliseconds          `json:"backoff_ms"`
	Timeout          *milliseconds          `json:"timeout_ms"`
	OnDeadLetter     *protocol.OnDeadLetter `json:"on_dead_letter"`
	MaxPriority      *int                   `json:"max_priority"`
	RateLimit        *protocol.RateLimit    `json:"rate_limit"`
	GroupRateLimit   *protocol.RateLimit    `json:"group_rate_limit"`
	ObserverID       *string                `json:"observer_id"`
	ConsumerGroup    *string                `json:"consumer_group"`
	GroupField       *string                `json:"group_field"`
	BackoffType      *protocol.BackoffType  `json:"backoff_type"`
	BackoffMax       *milliseconds          `json:"backoff_max_ms"`
	BackoffJitter    *protocol.Jitter       `json:"backoff_jitter"`
	InitialDelay     *milliseconds          `json:"delay_ms"`
	QueueConcurrency *int                   `json:"queue_concurrency"`
	GroupConcurrency *int                   `json:"group_concurrency"`
	MaxFailed        *int                   `json:"max_failed"`
	PriorityField    *string                `json:"priority_field"`
	Retention        *milliseconds          `json:"retention_ms"`
}

// appendOption appends option(*value) if value is set.
func appendOption[V any, O client.WorkOption](opts []client.WorkOption, value *V, option func(V) O) []client.WorkOption {
	if value == nil {
		return opts
	}
	return append(opts, option(*value))
}

func inMilliseconds[O client.QueueOption](option func(time.Duration) O) func(milliseconds) client.WorkOption {
	return func(ms milliseconds) client.WorkOption { return option(ms.duration()) }
}

func (o *commandOptions) forSubscription() (opts []client.WorkOption) {
	opts = appendOption(opts, o.Name, func(name string) client.WorkOption { return client.Name(name) })
	opts = appendOption(opts, o.Concurrency, func(n int) client.WorkOption { return client.Concurrency(n) })
	opts = appendOption(opts, o.Execution, client.InExecution)
	opts = appendOption(opts, o.MaxRetries, client.MaxRetries)
	opts = appendOption(opts, o.Backoff, inMilliseconds(client.Backoff))
	opts = appendOption(opts, o.Timeout, inMilliseconds(client.Timeout))
	opts = appendOption(opts, o.OnDeadLetter, client.OnDeadLetter)
	opts = appendOption(opts, o.MaxPriority, client.MaxPriority)
	opts = appendOption(opts, o.RateLimit, client.RateLimit)
	opts = appendOption(opts, o.GroupRateLimit, client.GroupRateLimit)
	opts = appendOption(opts, o.ObserverID, client.ObserverID)
	opts = appendOption(opts, o.ConsumerGroup, client.ConsumerGroup)
	opts = appendOption(opts, o.GroupField, client.GroupField)
	opts = appendOption(opts, o.BackoffType, client.BackoffType)
	opts = appendOption(opts, o.BackoffMax, inMilliseconds(client.BackoffMax))
	opts = appendOption(opts, o.BackoffJitter, client.BackoffJitter)
	opts = appendOption(opts, o.InitialDelay, inMilliseconds(client.Delay))
	opts = appendOption(opts, o.QueueConcurrency, client.QueueConcurrency)
	opts = appendOption(opts, o.GroupConcurrency, client.GroupConcurrency)
	opts = appendOption(opts, o.MaxFailed, client.MaxFailed)
	opts = appendOption(opts, o.PriorityField, client.PriorityField)
	opts = appendOption(opts, o.Type, func(t protocol.QueueType) client.WorkOption {
		return client.Options(protocol.QueueOptions{Type: t})
	})
	opts = appendOption(opts, o.Retention, func(ms milliseconds) client.WorkOption {
		if ms == -1 {
			return client.RetainForever()
		}
		return client.Retention(ms.duration())
	})
	if o.Serial {
		opts = append(opts, client.Serial(true))
	}
	if o.Filter != nil {
		opts = append(opts, client.Filter(string(o.Filter)))
	}
	return opts
}

func (o *commandOptions) forQueue() (opts []client.QueueOption) {
	for _, opt := range o.forSubscription() {
		opts = append(opts, opt.(client.QueueOption))
	}
	return opts
}

// commandRunner is the state of the Go driver.
type commandRunner struct {
	mu       sync.Mutex
	c        *client.Client
	stops    map[string]func(context.Context) error // by ref
	releases map[string]chan struct{}               // by instruction name
}

// goDriverMain runs the driver and returns its exit code.
func goDriverMain() int {
	r := &commandRunner{stops: map[string]func(context.Context) error{}, releases: map[string]chan struct{}{}}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	go func() {
		defer stop()
		for input := json.NewDecoder(os.Stdin); ; {
			var c command
			if input.Decode(&c) != nil {
				return
			}
			go func() { emit(r.run(context.Background(), &c)) }()
		}
	}()
	<-ctx.Done()
	if c := r.client(); c != nil {
		if err := c.Close(context.Background()); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
	}
	return 0
}

func emit(e event) { fmt.Fprintln(os.Stdout, e) }

func (r *commandRunner) client() *client.Client {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.c
}

// run executes a command and returns its reply.
func (r *commandRunner) run(ctx context.Context, c *command) event {
	if c.Traceparent != "" {
		ctx = tracing.Extract(ctx, tracing.Headers{protocol.HeaderTraceparent: {c.Traceparent}})
	}
	reply := withError(r.dispatch(ctx, c))
	reply.Event, reply.Seq = "reply", c.Seq
	return reply
}

func withError(e event, err error) event {
	if err != nil {
		e.Code, e.Error = protocol.AsError(err).Code, err.Error()
	}
	return e
}

func (r *commandRunner) dispatch(ctx context.Context, c *command) (reply event, err error) {
	switch c.Op {
	case "connect":
		err = r.connect(ctx, c)
	case "publish":
		return receiptReply(r.publish(ctx, &c.message))
	case "publish_many":
		reply.Results = r.publishMany(ctx, c.Messages)
	case "subscribe":
		var w *client.Worker
		if w, err = r.subscribe(ctx, c); err == nil {
			r.remember(c.Ref, w.Stop)
		}
	case "handle":
		err = r.handle(ctx, c)
	case "stop":
		r.mu.Lock()
		stop := r.stops[c.Ref]
		r.mu.Unlock()
		err = stop(ctx)
	case "define":
		reply.Changed, err = r.client().Define(ctx, c.Queue, c.Options.forQueue()...)
	case "status", "wait", "close", "cancel":
		return statusReply(r.requestExecution(ctx, c))
	case "call":
		reply.Output, err = r.call(ctx, c)
	case "release":
		close(r.released(c.Name))
	default:
		err = fmt.Errorf("unknown op %q", c.Op)
	}
	return reply, err
}

func (r *commandRunner) connect(ctx context.Context, c *command) error {
	opts := []client.Option{client.Auth(natsauth.Options{NKey: c.NKey, CA: c.CA})}
	if c.Name != "" {
		opts = append(opts, client.Name(c.Name))
	}
	if c.Namespace != "" {
		opts = append(opts, client.Namespace(c.Namespace))
	}
	if c.DrainTimeout != nil {
		opts = append(opts, client.DrainTimeout(c.DrainTimeout.duration()))
	}
	if c.LivenessTimeout != nil {
		opts = append(opts, client.LivenessTimeout(c.LivenessTimeout.duration()))
	}
	if c.Tracing {
		opts = append(opts, client.TracerProvider(sdktrace.NewTracerProvider(sdktrace.WithSyncer(spanPrinter{}))))
	}
	connected, err := client.Connect(ctx, c.URL, opts...)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.c = connected
	return err
}

func receiptReply(receipt *client.Receipt, err error) (event, error) {
	if err != nil {
		return event{}, err
	}
	return event{MessageID: receipt.MessageID, Duplicate: receipt.Duplicate, Listeners: receipt.Listeners, KeyHeld: receipt.KeyHeld, Replaced: receipt.Replaced}, nil
}

func (r *commandRunner) publish(ctx context.Context, m *message) (*client.Receipt, error) {
	converted := m.convert()
	if m.To.Name == nil {
		return r.client().Publish(ctx, converted.To, converted.Data, m)
	}
	scoped, err := scope.Scoped(r.client(), m.To.Execution)
	if err != nil {
		return nil, err
	}
	return scoped.Publish(ctx, *m.To.Name, converted.Data, m)
}

func (r *commandRunner) publishMany(ctx context.Context, messages []message) []event {
	converted := make([]client.Message, len(messages))
	for i := range messages {
		converted[i] = messages[i].convert()
	}
	results, _ := r.client().PublishMany(ctx, converted) // the results include the error
	replies := make([]event, len(results))
	for i, result := range results {
		replies[i] = withError(receiptReply(result.Receipt, result.Err))
	}
	return replies
}

func (r *commandRunner) subscribe(ctx context.Context, c *command) (*client.Worker, error) {
	h := func(ctx context.Context, d *client.Delivery) error { return r.obey(ctx, c.Ref, d.Data, d) }
	opts := c.Options.forSubscription()
	switch c.Kind {
	case "work":
		return r.client().Work(ctx, c.Execution, c.Route, h, opts...)
	case "work_all":
		return r.client().WorkAll(ctx, c.Route, h, opts...)
	case "observe":
		return r.client().Observe(ctx, c.Topic, h, opts...)
	case "listen":
		return r.client().Listen(ctx, c.Topic, h, opts...)
	case "observe_function":
		return r.client().ObserveFunction(ctx, c.Topic, c.Namespace, c.Function, opts...)
	}
	scoped, err := scope.Scoped(r.client(), c.Execution)
	if err != nil {
		return nil, err
	}
	return scoped.Subscribe(ctx, c.Name, c.Subscriber, h, opts...)
}

func (r *commandRunner) handle(ctx context.Context, c *command) error {
	var opts []client.HandleOption
	if c.Concurrency != nil {
		opts = append(opts, client.Concurrency(*c.Concurrency))
	}
	f, err := r.client().Handle(ctx, c.Namespace, c.Function, func(ctx context.Context, input []byte) ([]byte, error) {
		return input, r.obey(ctx, c.Ref, input, client.JobFromContext(ctx))
	}, opts...)
	if err == nil {
		r.remember(c.Ref, f.Stop)
	}
	return err
}

func (r *commandRunner) requestExecution(ctx context.Context, c *command) (protocol.ExecutionStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(c.Timeout.duration(), time.Hour))
	defer cancel()
	switch c.Op {
	case "status":
		return r.client().ExecutionStatus(ctx, c.Execution)
	case "wait":
		return r.client().WaitExecution(ctx, c.Execution)
	case "cancel":
		return r.client().CancelExecution(ctx, c.Execution)
	}
	var ending client.Ending
	if c.Final != nil {
		ending.Final = new(c.Final.convert())
	}
	if c.OnEnd != nil {
		ending.OnEnd = new(c.OnEnd.convert())
	}
	return r.client().CloseExecutionWith(ctx, c.Execution, ending)
}

func statusReply(status protocol.ExecutionStatus, err error) (event, error) {
	reply := event{State: status.State, Routes: routeCounts{}}
	for _, r := range status.Routes {
		reply.Routes[r.Route] = [3]int64{r.Published, r.Acknowledged, r.Dead}
	}
	return reply, err
}

func (r *commandRunner) call(ctx context.Context, c *command) (string, error) {
	if c.Timeout != 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.Timeout.duration())
		defer cancel()
	}
	output, err := r.client().Call(ctx, c.Namespace, c.Function, []byte(c.Input))
	return string(output), err
}

func (r *commandRunner) remember(ref string, stop func(context.Context) error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stops[ref] = stop
}

// released returns the channel that the release command closes for name.
func (r *commandRunner) released(name string) chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.releases[name] == nil {
		r.releases[name] = make(chan struct{})
	}
	return r.releases[name]
}

var errNoLuck = errors.New("no luck")

// obey is the handler of all subscriptions and functions. d is nil for a direct call.
func (r *commandRunner) obey(ctx context.Context, ref string, payload []byte, d *client.Delivery) error {
	var i instruction
	if err := json.Unmarshal(payload, &i); err != nil {
		return err
	}
	if end := new(client.RunEnd); json.Unmarshal(payload, end) == nil && end.Outcome != "" {
		i.Name = fmt.Sprintf("%s/%s/%d", end.ID, end.Outcome, end.Sequence)
	}
	e := event{Event: "start", Ref: ref, Name: i.Name}
	if sc := trace.SpanContextFromContext(ctx); sc.IsValid() {
		e.TraceID = sc.TraceID().String()
	}
	if d != nil {
		e.Execution = d.Execution
		e.ID, e.Attempt, e.MaxRetries, e.Group, e.Priority = d.ID, d.Attempt, d.MaxRetries, d.Group, int(d.Priority)
		e.Receipt, e.Header = d.Header(protocol.HeaderReceipt), d.Header("x-test")
	}
	emit(e)
	if err := emitFollowUps(d, i.Emit); err != nil {
		e.Result = new(withError(event{}, err))
	}
	if err := r.act(ctx, &i, &e); err != nil {
		return err
	}
	e.Event = "end"
	emit(e)
	return nil
}

func emitFollowUps(d *client.Delivery, list json.RawMessage) error {
	if list == nil {
		return nil
	}
	var followUps []struct {
		message

		Route  string
		Copies int
		Repeat int // of Data within one payload
	}
	if err := json.Unmarshal(list, &followUps); err != nil {
		return err
	}
	for _, f := range followUps {
		f.Data = strings.Repeat(f.Data, max(f.Repeat, 1))
		for range max(f.Copies, 1) {
			if err := d.Emit(f.Route, []byte(f.Data), &f.message); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *commandRunner) act(ctx context.Context, i *instruction, e *event) error {
	switch {
	case i.Do == "fail" && e.Attempt <= i.Times:
		return errNoLuck
	case i.Do == "reject":
		return client.Reject(errors.New("never"))
	case i.Do == "retry_after" && e.Attempt == 1:
		return client.RetryAfter(errNoLuck, milliseconds(i.DelayMs).duration())
	case i.Do == "snooze":
		select {
		case <-r.released(i.Name):
		default:
			return client.Snooze(milliseconds(i.DelayMs).duration())
		}
	case i.Do == "late" && e.Attempt == 1:
		<-r.released(i.Name)
	case i.Do == "sleep" || i.Do == "compute":
		<-time.After(time.Duration(i.DelayMs) * time.Millisecond)
	case i.Do == "hold" || i.Do == "compute_hold":
		select {
		case <-r.released(i.Name):
		case <-ctx.Done():
			e.Event = "cancelled"
			emit(*e)
			return ctx.Err()
		}
	case i.Do == "command":
		var c command
		if err := json.Unmarshal(i.Command, &c); err != nil {
			return err
		}
		e.Result = new(r.run(ctx, &c))
	}
	return nil
}

// spanPrinter is a span exporter that prints span events.
type spanPrinter struct{}

func (spanPrinter) ExportSpans(_ context.Context, spans []sdktrace.ReadOnlySpan) error {
	for _, s := range spans {
		attributes := object{}
		for _, a := range s.Attributes() {
			attributes[string(a.Key)] = a.Value.AsInterface()
		}
		var links []string
		for _, link := range s.Links() {
			links = append(links, link.SpanContext.SpanID().String())
		}
		emit(event{
			Event: "span", Links: links, Name: s.Name(), Kind: s.SpanKind().String(), Failed: s.Status().Code == codes.Error, Attributes: attributes,
			TraceID: s.SpanContext().TraceID().String(), SpanID: s.SpanContext().SpanID().String(), ParentID: s.Parent().SpanID().String(),
		})
	}
	return nil
}

func (spanPrinter) Shutdown(context.Context) error { return nil }
