package sdkclient

import (
	"context"
	"io"
	"net/rpc"
	"sync"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Remote is a Client whose SDK runs in another process, which calls Serve. Its handlers run in this
// process.
type Remote struct {
	rpc      *rpc.Client
	handlers sync.Map // Target to Handler
}

// NewRemote returns a client that sends its calls over conn. It receives deliveries while Run runs.
func NewRemote(conn io.ReadWriteCloser) *Remote { return &Remote{rpc: rpc.NewClient(conn)} }

// Run runs the handlers until ctx ends, the client is closed or the other process exits. It then closes
// the connection.
func (r *Remote) Run(ctx context.Context) {
	defer r.rpc.Close()
	var running sync.WaitGroup
	defer running.Wait()
	for {
		var d Delivery
		if r.call(ctx, "Next", true, &d) != nil {
			return
		}
		running.Go(func() {
			h, _ := r.handlers.Load(d.To)
			outcome := h.(Handler)(ctx, &client.Delivery{ID: d.ID, Attempt: d.Attempt, MaxRetries: d.MaxRetries, Generation: d.Generation, Data: d.Data})
			_ = r.call(ctx, "Settle", Settlement{d.Token, outcome}, nil) // fails only if the next call does too
		})
	}
}

// Source returns the path of a source file from which the other process's SDK was compiled.
func (r *Remote) Source(ctx context.Context) (string, error) {
	var file string
	if err := r.call(ctx, "Source", true, &file); err != nil {
		return "", err
	}
	return file, nil
}

// Publish implements Client.
func (r *Remote) Publish(ctx context.Context, m Message) (*client.Receipt, error) {
	var result Published
	if err := r.call(ctx, "Publish", m, &result); err != nil {
		return nil, err
	}
	if result.Error != "" {
		return nil, &protocol.Error{Code: result.Code, Message: result.Error}
	}
	return &client.Receipt{MessageID: result.MessageID}, nil
}

// Subscribe implements Client.
func (r *Remote) Subscribe(ctx context.Context, to Target, h Handler) error {
	r.handlers.Store(to, h)
	return r.call(ctx, "Subscribe", to, nil)
}

// Close implements Client.
func (r *Remote) Close(ctx context.Context) error { return r.call(ctx, "Close", true, nil) }

// call calls a method of service. After an error, the caller must not read reply.
func (r *Remote) call(ctx context.Context, method string, request, reply any) error {
	select {
	case call := <-r.rpc.Go("SDK."+method, request, reply, nil).Done:
		return call.Error
	case <-ctx.Done():
		return ctx.Err()
	}
}
