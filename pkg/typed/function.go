package typed

import (
	"context"
	"encoding/json"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Function is the id of a function with input type In and output type Out. Its methods use the
// client's namespace; see client.Namespace. Use struct{} as Out for a function that only runs jobs.
type Function[In, Out any] string

// Handle serves the function's calls and jobs with h. client.JobFromContext returns the delivery
// of a job. If its queue keeps results, a job's result is the output as JSON.
func (f Function[In, Out]) Handle(ctx context.Context, c *client.Client, h func(context.Context, In) (Out, error), opts ...client.HandleOption) (*client.Function, error) {
	if h == nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the handler is nil")
	}
	return c.Handle(ctx, c.Namespace(), string(f), func(ctx context.Context, data []byte) ([]byte, error) {
		input, err := decode[In](data)
		if err != nil {
			return nil, err
		}
		output, err := h(ctx, input)
		job := client.JobFromContext(ctx)
		if err != nil || job != nil && !job.KeepsResult() {
			return nil, err
		}
		if data, err = json.Marshal(output); err != nil {
			if job != nil {
				job.SetResultError(err)
				return nil, nil
			}
			return nil, protocol.Errorf(protocol.CodeFunctionFailed, "cannot encode the output %T as JSON: %v", output, err)
		}
		return data, nil
	}, opts...)
}

// Enqueue adds a job for the function to a named queue.
func (f Function[In, Out]) Enqueue(ctx context.Context, c *client.Client, queue string, input In, opts ...client.PublishOption) (*client.Receipt, error) {
	return publish(ctx, c, client.Job(queue, c.Namespace(), string(f)), input, opts)
}

// Call calls the function and returns its output. An empty output is the zero value of Out. Call
// returns FUNCTION_FAILED if the function ran but its output cannot be decoded.
func (f Function[In, Out]) Call(ctx context.Context, c *client.Client, input In) (output Out, err error) {
	data, err := encode(input)
	if err != nil {
		return output, err
	}
	if data, err = c.Call(ctx, c.Namespace(), string(f), data); err != nil || len(data) == 0 {
		return output, err
	}
	if err := json.Unmarshal(data, &output); err != nil {
		return output, protocol.Errorf(protocol.CodeFunctionFailed, "function %s ran, but its output cannot be decoded as %T: %v", f, output, err)
	}
	return output, nil
}
