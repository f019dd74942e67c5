package brokerpool

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Broker is a router's connection to a remote broker.
type Broker struct {
	broker.Remote
	ID                  string
	Adapter             protocol.Adapter
	displayName         string // for messages
	address             string // for messages
	DeadLetterLocations LocationCache
	breaker             circuitBreaker

	AttachedShards   atomic.Int64 // shards that have a store on this broker
	unavailableSince atomic.Int64 // Unix nanoseconds; 0 while available
	lastRequested    time.Time    // when a placement last needed this connection
}

// Name returns the ID that identifies the broker in ledger metadata.
func (r *Broker) Name() string { return r.ID }

// Capabilities returns the broker's features.
func (r *Broker) Capabilities() driver.Capabilities { return r.Info().Capabilities }

// updateUnavailableSince records when the broker's current outage was first observed.
func (r *Broker) updateUnavailableSince() {
	switch {
	case r.Health().PublishErr == nil:
		r.unavailableSince.Store(0)
	case r.unavailableSince.Load() == 0:
		r.unavailableSince.Store(time.Now().UnixNano())
	}
}

// circuitBreaker fails broker queries immediately for 5 s once the broker stops responding. A hung
// broker takes longer to detect than a refused connection; without the breaker, each caller would
// wait for its own timeout.
type circuitBreaker struct {
	lastSuccess atomic.Int64 // Unix nanoseconds
	openUntil   atomic.Int64 // queries fail until this time, in Unix nanoseconds

	mu       sync.Mutex
	closed   bool
	requests sync.WaitGroup // running queries
}

// breakerOpenDuration is how long queries fail immediately after one has timed out.
const breakerOpenDuration = 5 * time.Second

// breakerMinWait is how long a query must run before its timeout opens the breaker. A query that
// starts just before its caller's deadline is no evidence of a hung broker.
const breakerMinWait = time.Second

// QueryError returns an error if the broker is unreachable or its circuit breaker is open. A broker
// that only refuses publishes can still be queried.
func (r *Broker) QueryError() error {
	err := r.Health().QueryErr
	if err == nil && time.Now().UnixNano() < r.breaker.openUntil.Load() {
		err = r.notRespondingError()
	}
	return err
}

// notRespondingError returns an UNAVAILABLE error with the broker's name and address.
func (r *Broker) notRespondingError() error {
	return protocol.Errorf(protocol.CodeUnavailable, "broker %s at %s is not responding: try again later", r.displayName, r.address)
}

// Depth queries the broker through the circuit breaker. It returns when ctx ends, even if the
// broker's client keeps waiting.
func (r *Broker) Depth(ctx context.Context, queue string, delays []int64) (driver.Depth, error) {
	if err := r.QueryError(); err != nil {
		return driver.Depth{}, err
	}
	type result struct {
		depth driver.Depth
		err   error
	}
	results, began := make(chan result, 1), time.Now()
	started := r.breaker.start(func() {
		depth, err := r.Remote.Depth(ctx, queue, delays)
		r.breaker.record(err)
		results <- result{depth, err}
	})
	if !started {
		return driver.Depth{}, r.notRespondingError()
	}
	select {
	case res := <-results:
		if res.err == nil || !errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return res.depth, res.err
		}
	case <-ctx.Done():
	}
	return driver.Depth{}, r.recordTimeout(ctx, began)
}

// recordTimeout returns the error for a query whose context has ended. After a timeout, it opens
// the breaker unless another query has succeeded since began.
func (r *Broker) recordTimeout(ctx context.Context, began time.Time) error {
	if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return ctx.Err()
	}
	if unavailable := r.Health().PublishErr; unavailable != nil {
		return unavailable
	}
	if r.breaker.lastSuccess.Load() < began.UnixNano() && time.Since(began) >= breakerMinWait {
		r.breaker.openUntil.Store(time.Now().Add(breakerOpenDuration).UnixNano())
	}
	return r.notRespondingError()
}

// BrowseDeadLetters reads dead letters through the circuit breaker.
func (r *Broker) BrowseDeadLetters(ctx context.Context, queue string, n int, id protocol.MessageID) ([]driver.StoredMessage, error) {
	if err := r.QueryError(); err != nil {
		return nil, err
	}
	deadLetters, err := r.Remote.BrowseDeadLetters(ctx, queue, n, id)
	r.breaker.record(err)
	return deadLetters, err
}

// ApplyDeadLetterOp redrives or discards dead letters through the circuit breaker.
func (r *Broker) ApplyDeadLetterOp(ctx context.Context, queue string, res driver.AdminOp) (int64, error) {
	if err := r.QueryError(); err != nil {
		return 0, err
	}
	n, err := r.Remote.ApplyDeadLetterOp(ctx, queue, res)
	r.breaker.record(err)
	return n, err
}

// Close closes the broker and waits for running queries.
func (r *Broker) Close(ctx context.Context) error {
	return errors.Join(r.Remote.Close(ctx), r.breaker.close(ctx))
}

// record records the result of a query. Any success closes the circuit breaker.
func (h *circuitBreaker) record(err error) {
	if err == nil {
		h.lastSuccess.Store(time.Now().UnixNano())
		h.openUntil.Store(0)
	}
}

// start runs f in a new goroutine. It returns false if the broker has been closed.
func (h *circuitBreaker) start(f func()) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.closed {
		h.requests.Go(f)
	}
	return !h.closed
}

func (h *circuitBreaker) close(ctx context.Context) error {
	h.mu.Lock()
	h.closed = true
	h.mu.Unlock()
	return driverutil.RunWithContext(ctx, h.requests.Wait)
}
