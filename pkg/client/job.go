package client

import (
	"cmp"
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// Job returns the destination for jobs of a function in a named queue (a mesh-wide job queue; see
// Define). The payload is the function's input. A job stays queued until a client serves the
// function with Handle. If a name is invalid, publishing to the destination returns INVALID_NAME.
func Job(queue, namespace, function string) Destination {
	if err := cmp.Or(scope.CheckQueue(queue), scope.CheckNamespace(namespace), scope.CheckFunction(function)); err != nil {
		return Destination{err: err}
	}
	return Destination{
		subject:   clientwire.PublishJobSubject(namespace, queue),
		shardKey:  scope.JobsQueue(queue),
		function:  function,
		namespace: namespace,
	}
}

// Enqueue adds a job to a named queue and returns when it is committed. function is a function in
// the client's namespace, and data is its input.
//
// In addition to the errors of Publish, Enqueue returns NOT_FOUND if the queue does not exist (see
// Define).
func (c *Client) Enqueue(ctx context.Context, queue, function string, data []byte, opts ...PublishOption) (*Receipt, error) {
	return c.Publish(ctx, Job(queue, c.namespace, function), data, opts...)
}

// JobReceipt sets Message.JobReceipt, a caller-defined identifier that is delivered with the job.
func JobReceipt(receipt string) PublishOption {
	return publishOption(func(m *Message) { m.JobReceipt = receipt })
}

// setJobHeaders sets the function and receipt headers of a job.
func (m *Message) setJobHeaders(msg *nats.Msg) error {
	if m.To.function == "" {
		if m.JobReceipt != "" {
			return protocol.Errorf(protocol.CodeInvalidArgs, "JobReceipt is only valid for jobs: publish to client.Job(queue, namespace, function)")
		}
		return nil
	}
	setHeader(msg, protocol.HeaderFunction, m.To.function)
	if m.JobReceipt != "" {
		return setText(msg, protocol.HeaderReceipt, m.JobReceipt)
	}
	return nil
}

// JobFromContext returns the delivery of the job that a FunctionHandler is running. It returns nil
// for a direct call.
func JobFromContext(ctx context.Context) *Delivery {
	d, _ := ctx.Value(jobKey{}).(*Delivery)
	return d
}

type jobKey struct{}

// initJobWorker creates the worker that runs the function's handler for jobs. The handler's error
// settles the job, and its output is the job's result.
func (f *Function) initJobWorker(concurrency int) {
	spec := clientwire.SubscriptionSpec{
		Concurrency: &concurrency,
		// A job may come from a FIFO queue, so it must never run twice concurrently.
		Type: protocol.TypeFIFO,
	}
	f.jobs = f.c.newWorker(spec, func(ctx context.Context, d *Delivery) error {
		output, err := f.handler(context.WithValue(ctx, jobKey{}, d), d.Data)
		if output != nil {
			d.SetResult(output)
		}
		return err
	})
	f.jobs.function, f.jobs.destination = f.spec.ID, tracing.NewDestination(f.spec.ID)
}

// declaration returns the function's entry in a registration request.
func (f *Function) declaration() clientwire.DeclaredFunction {
	return clientwire.DeclaredFunction{FunctionSpec: f.spec, Concurrency: f.jobs.intake.limit}
}
