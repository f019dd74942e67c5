package app

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/pkg/internal/exactjson"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Function is a direct call with an input of type A and an output of type R, which can be any types that JSON can
// represent. Unlike a job, a call is neither stored nor retried.
type Function[A, R any] struct{ target *target }

// NewFunction declares a function in the application's namespace, so its id has no prefix. To call the function of
// another application, declare it on an App with that name.
func NewFunction[A, R any](a *App, id string) *Function[A, R] {
	t := &target{app: a, kind: kindFunction, name: id}
	a.catalog.report(t.String(), cmp.Or(scope.CheckFunction(id), a.catalog.addTarget(t)))
	return &Function[A, R]{t}
}

// Work sets the handler with which App.Run serves the function, and replaces any previous one. It panics during Run.
// The handler also runs the jobs that a client enqueues for the function. During a direct call, Delivery returns nil.
func (f *Function[A, R]) Work(h func(context.Context, A) (R, error), opts ...WorkOption) {
	setHandler(f.target, withResult(h), opts)
}

// Call calls the function and returns its output. An empty output is the zero value of R. Call returns INVALID_ARGS if
// input is invalid or would not arrive unchanged, FUNCTION_FAILED if the function ran but R cannot hold its output, and
// the errors of [client.Client.Call].
func (f *Function[A, R]) Call(ctx context.Context, input A) (output R, _ error) {
	t := f.target
	data, err := encodeShared(t.app, t.String(), input)
	if err != nil {
		return output, err
	}
	c, err := t.app.Client(ctx)
	if err != nil {
		return output, err
	}
	if data, err = c.Call(ctx, t.app.name, t.name, data); err != nil || len(data) == 0 {
		return output, err
	}
	if output, err = exactjson.UnmarshalStandard[R](data); err != nil {
		return output, protocol.Errorf(protocol.CodeFunctionFailed, "%v ran, but its output cannot be decoded: %v", t, err)
	}
	return output, nil
}

// serveCall runs the handler of a function for a direct call.
func (t *target) serveCall(ctx context.Context, input []byte) ([]byte, error) {
	encodeOutput, err := t.handler.call(ctx, &attempt{app: t.app}, input)
	if encodeOutput == nil {
		return nil, err
	}
	output, err := encodeOutput()
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeFunctionFailed, "%v ran, but its output cannot be encoded: %v", t, err)
	}
	return output, nil
}
