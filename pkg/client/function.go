package client

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// FunctionHandler handles one function call. An error created with protocol.Errorf keeps its code,
// context.DeadlineExceeded is reported as TIMEOUT, and any other error as FUNCTION_FAILED with the
// error's text. ctx is canceled when the caller's deadline passes and at shutdown.
type FunctionHandler func(ctx context.Context, input []byte) (output []byte, err error)

// Function is a function that this client serves.
type Function struct {
	c       *Client
	spec    clientwire.FunctionSpec
	handler FunctionHandler
	limiter *limiter[*functionCall]
	sub     *nats.Subscription
	jobs    *Worker // runs the handler for jobs added with Enqueue

	ctx      context.Context
	cancel   context.CancelCauseFunc
	drained  sync.Once
	drainErr error
}

type functionCall struct {
	msg        *nats.Msg
	connection uint64    // on which the call arrived
	deadline   time.Time // zero if the caller set no timeout
}

// Handle registers h as the function id in namespace and returns when the function can be called.
// Calls, and jobs added with Enqueue, are distributed among all clients that serve the function.
// For a job, the error returned by h settles the delivery as it does for a Handler, and
// JobFromContext returns that delivery. Handle returns FORBIDDEN if the client's user may not serve
// functions in the namespace.
func (c *Client) Handle(ctx context.Context, namespace, id string, h FunctionHandler, opts ...HandleOption) (*Function, error) {
	if h == nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the handler is nil")
	}
	subject, err := functionSubject(namespace, id)
	if err != nil {
		return nil, err
	}
	o := handleOptions{concurrency: protocol.DefaultConcurrency}
	for _, opt := range opts {
		if err := opt.handle(&o); err != nil {
			return nil, err
		}
	}
	f := &Function{c: c, spec: clientwire.FunctionSpec{Namespace: namespace, ID: id}, handler: h}
	f.ctx, f.cancel = context.WithCancelCause(context.Background())
	f.limiter = newLimiter(&c.pool, o.concurrency, f.run)
	f.initJobWorker(o.concurrency)
	if err := f.start(ctx, subject); err != nil {
		return nil, errors.Join(err, f.drain(ctx))
	}
	return f, nil
}

func functionSubject(namespace, id string) (string, error) {
	if err := scope.CheckNamespace(namespace); err != nil {
		return "", err
	}
	if err := scope.CheckFunction(id); err != nil {
		return "", err
	}
	return clientwire.FunctionSubject(namespace, id), nil
}

func (f *Function) start(ctx context.Context, subject string) error {
	if err := f.c.checkOpen(); err != nil {
		return err
	}
	guard := subjectguard.Requests
	if f.c.secured {
		guard = subjectguard.Calls
	}
	denied, err := f.c.deniesSubscription(ctx, subject)
	if denied {
		return f.c.forbidden(fmt.Sprintf("serve function %s in namespace %s", f.spec.ID, f.spec.Namespace))
	}
	if err != nil {
		return err
	}
	f.c.calls.watch()
	if f.sub, err = f.c.nc.QueueSubscribe(subject, clientwire.FunctionGroup, guard(f.c.log, f.receive)); err != nil {
		return sendError(err)
	}
	return f.c.session.addFunction(ctx, f) // registration ends with a flush, so the NATS subscription is then active
}

// receive queues an incoming call. It never blocks.
func (f *Function) receive(msg *nats.Msg) {
	call := &functionCall{msg: msg, connection: f.c.session.connection()}
	if ms, err := strconv.Atoi(msg.Header.Get(protocol.HeaderTimeout)); err == nil && ms > 0 {
		call.deadline = time.Now().Add(time.Duration(ms) * time.Millisecond)
	}
	if !f.limiter.submit(call) {
		f.fail(call, protocol.Errorf(protocol.CodeUnavailable, "the function's worker is shutting down: retry the call"))
	}
}

func (f *Function) run(call *functionCall) {
	defer f.limiter.release()
	ctx, cancel := call.withDeadline(tracing.Extract(f.ctx, tracing.Headers(call.msg.Header)))
	defer cancel()
	if ctx.Err() != nil {
		return // the caller's deadline has passed
	}
	ctx, span := f.c.tracer.StartCall(ctx, trace.SpanKindServer, f.spec)
	var output []byte
	err := errors.New("the handler called runtime.Goexit")
	defer func() { tracing.EndCall(span, f.respond(call, output, err)) }()
	err = callRecovering(func() (err error) {
		output, err = f.handler(ctx, call.msg.Data)
		return err
	})
}

// withDeadline returns a child of ctx with the caller's deadline.
func (c *functionCall) withDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	if c.deadline.IsZero() {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, c.deadline)
}

// respond replies to a call with its output or error. It returns the error that the caller receives.
func (f *Function) respond(call *functionCall, output []byte, err error) error {
	if err == nil {
		if int64(len(output)) <= f.c.nc.MaxPayload() {
			f.c.calls.reply(call, &nats.Msg{Data: output})
			return nil
		}
		err = protocol.Errorf(protocol.CodePayloadTooLarge, "the function's result of %d bytes exceeds the maximum payload size", len(output))
	}
	coded := functionError(err)
	f.fail(call, coded)
	return coded
}

func functionError(err error) *protocol.Error {
	if coded, ok := errors.AsType[*protocol.Error](err); ok {
		return coded
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return protocol.Errorf(protocol.CodeTimeout, "the function timed out: %s", errorText(err.Error()))
	}
	text := err.Error()
	if p, ok := errors.AsType[*panicError](err); ok {
		text += "\n" + p.stack
	}
	return protocol.Errorf(protocol.CodeFunctionFailed, "%s", errorText(text))
}

func (f *Function) fail(call *functionCall, e *protocol.Error) {
	reply := nats.NewMsg(call.msg.Reply)
	reply.Header[protocol.HeaderServiceError] = []string{oneLine(e.Message)}
	reply.Header[protocol.HeaderServiceErrorCode] = []string{strconv.Itoa(e.Code.Status())}
	reply.Data = protocol.MarshalErrorBody(e)
	f.c.calls.reply(call, reply)
}

// oneLine truncates s for use in a header: at its first control character, or after about 256
// bytes.
func oneLine(s string) string {
	for i, r := range s {
		if r < ' ' || i >= 256 {
			return s[:i]
		}
	}
	return s
}

// Stop deregisters the function and stops accepting calls. Running calls may finish until the
// client's drain timeout expires or ctx is done, and are then canceled. Later calls to Stop return
// the same result.
func (f *Function) Stop(ctx context.Context) error {
	f.jobs.stopAccepting()
	f.c.session.removeFunction(ctx, f)
	return f.drain(ctx)
}

func (f *Function) drain(ctx context.Context) error {
	f.drained.Do(func() {
		if f.sub != nil {
			drainSubscription(ctx, f.sub)
		}
		f.limiter.close()
		var jobs sync.WaitGroup
		var jobsErr error
		jobs.Go(func() { jobsErr = f.jobs.drain(ctx) })
		err := f.finish(ctx)
		jobs.Wait()
		f.drainErr = errors.Join(err, jobsErr)
		f.c.session.unbindJobs(f)
	})
	return f.drainErr
}

// finish waits for running calls until the drain timeout expires and then cancels them.
func (f *Function) finish(ctx context.Context) error {
	if f.c.awaitHandlers(ctx, f.limiter.ended, f.cancel) {
		return nil
	}
	return protocol.Errorf(protocol.CodeTimeout, "calls of %s are still running after their context was canceled", f.spec.ID)
}

// Call calls a function and returns its output. If ctx has no deadline, the timeout is 10 s.
//
// Call returns FUNCTION_NOT_FOUND if no worker serves the function, and TIMEOUT if no reply arrives
// in time, in which case the function may have run. If the handler fails, Call returns its coded
// error, or FUNCTION_FAILED with the error's text.
//
// During a restart of the mesh, Call waits for the connection, and up to 10 s more for a worker. It
// never repeats a call that a worker may have received.
func (c *Client) Call(ctx context.Context, namespace, id string, input []byte) (output []byte, err error) {
	subject, err := functionSubject(namespace, id)
	if err != nil {
		return nil, err
	}
	target := clientwire.FunctionSpec{Namespace: namespace, ID: id}
	ctx, span := c.tracer.StartCall(ctx, trace.SpanKindClient, target)
	defer func() { tracing.EndCall(span, err) }()
	ctx, cancel := withDefaultTimeout(ctx, defaultRequestTimeout)
	defer cancel()
	msg := &nats.Msg{Subject: subject, Data: input}
	injectTrace(ctx, msg)
	request := c.requestWorker
	if target.IsReserved() {
		msg.Subject, request = clientwire.UserSubject(c.user, subject), c.nc.RequestMsgWithContext
	}
	deadline, _ := ctx.Deadline()
	reply, err := c.calls.call(ctx, func() (*nats.Msg, error) {
		setHeader(msg, protocol.HeaderTimeout, strconv.FormatInt(max(time.Until(deadline).Milliseconds(), 1), 10))
		return c.roundTrip(ctx, msg, request)
	})
	switch {
	case errors.Is(err, errDenied):
		return nil, c.forbidden(fmt.Sprintf("call function %s in namespace %s", id, namespace))
	case errors.Is(err, nats.ErrNoResponders):
		return nil, protocol.Errorf(protocol.CodeFunctionNotFound, "no worker serves function %s in namespace %s: start its worker", id, namespace)
	case err != nil:
		return nil, requestError(ctx, subject, err)
	default:
		return reply.Data, replyError(reply, protocol.CodeFunctionFailed)
	}
}

// requestWorker sends a call to a function that workers serve and waits for the reply. Workers
// cannot publish to inboxes. They can all publish to the reply subject, so it must be unguessable.
func (c *Client) requestWorker(ctx context.Context, msg *nats.Msg) (*nats.Msg, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	msg.Reply = clientwire.CallPrefix + c.user + "." + rand.Text()
	// A wildcard subscription would also receive the replies for the user's other clients.
	replies := make(chan *nats.Msg, 1)
	sub, err := c.nc.ChanSubscribe(msg.Reply, replies)
	if err != nil {
		return nil, err
	}
	defer sub.Unsubscribe() //nolint:errcheck // fails only if the connection is closed
	if err := c.calls.publish(msg); err != nil {
		return nil, err
	}
	select {
	case reply := <-replies:
		if len(reply.Data) == 0 && reply.Header.Get(protocol.HeaderStatus) == protocol.StatusNoResponders {
			return nil, nats.ErrNoResponders
		}
		return reply, nil
	case <-c.Done():
		return nil, c.Err()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
