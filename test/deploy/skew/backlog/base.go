package backlog

import (
	"context"
	"fmt"
	"sync"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/natsauth"
)

// Base is an application whose handlers describe their calls. Each format level has one.
type Base struct {
	*app.App

	// Calls receives a description of each call of a handler.
	Calls chan string
}

// NewBase returns the named application for the mesh at url, which it logs in to with the key in the file nkey.
func NewBase(name, url, nkey string) Base {
	const maxCalls = 1000
	a := app.New(name)
	a.Address, a.Auth = url, &natsauth.Options{NKey: nkey}
	return Base{App: a, Calls: make(chan string, maxCalls)}
}

// Serve starts a worker for the named handlers, or for all, and returns once it is ready or has failed. The function stop
// drains it and returns its error.
func (b Base) Serve(ctx context.Context, names ...string) (stop func() error) {
	ctx, cancel := context.WithCancel(ctx)
	started, done := make(chan struct{}), make(chan error, 1)
	markStarted := sync.OnceFunc(func() { close(started) })
	go func() {
		defer markStarted()
		done <- b.Run(ctx, app.WithoutSignals(), app.Only(names...), app.OnReady(markStarted))
	}()
	<-started
	return sync.OnceValue(func() error {
		cancel()
		return <-done
	})
}

// AwaitCalls takes n descriptions from Calls.
func (b Base) AwaitCalls(ctx context.Context, n int) error {
	for i := range n {
		select {
		case <-b.Calls:
		case <-ctx.Done():
			return fmt.Errorf("got %d calls of handlers, want %d: %w", i, n, ctx.Err())
		}
	}
	return nil
}
