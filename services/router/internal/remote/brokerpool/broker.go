package brokerpool

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Broker is a router's connection to a remote broker.
type Broker struct {
	broker.Remote
	ID                  string
	Adapter             wire.Adapter
	displayName         string // used in error messages
	address             string // used in error messages
	DeadLetterLocations LocationCache
	breaker             circuitBreaker

	AttachedShards   atomic.Int64 // shards that have a store on this broker
	unavailableSince atomic.Int64 // Unix nanoseconds; 0 while available
	lastRequested    time.Time    // when a current or proposed configuration last needed this connection
}

// Name returns the ID that identifies the broker in ledger metadata.
func (b *Broker) Name() string { return b.ID }

// Capabilities returns the broker's features.
func (b *Broker) Capabilities() driver.Capabilities { return b.Info().Capabilities }

// updateUnavailableSince records when the broker's current outage was first observed.
func (b *Broker) updateUnavailableSince() {
	switch {
	case b.Health().PublishErr == nil:
		b.unavailableSince.Store(0)
	case b.unavailableSince.Load() == 0:
		b.unavailableSince.Store(meshtime.Now().UnixNano())
	}
}

// circuitBreaker fails broker queries immediately for 5 s once the broker stops responding. A hung
// broker takes longer to detect than a refused connection; without the breaker, each caller would
// wait for its own timeout.
type circuitBreaker struct {
	lastSuccess atomic.Int64 // Unix nanoseconds
	openUntil   atomic.Int64 // queries fail until this time, in Unix nanoseconds
	// responsive is the queue of the latest successful depth query. It is nil while probe queries it.
	responsive atomic.Pointer[string]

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
func (b *Broker) QueryError() error {
	err := b.Health().QueryErr
	if err == nil && meshtime.Now().UnixNano() < b.breaker.openUntil.Load() {
		err = b.notRespondingError()
	}
	return err
}

// notRespondingError returns an UNAVAILABLE error with the broker's name and address.
func (b *Broker) notRespondingError() error {
	return protocol.Errorf(protocol.CodeUnavailable, "broker %s at %s is not responding: try again later", b.displayName, b.address)
}

// Depth queries the broker through the circuit breaker. It returns when ctx ends, even if the
// broker's client keeps waiting.
func (b *Broker) Depth(ctx context.Context, queue string, delays []int64) (driver.Depth, error) {
	if err := b.QueryError(); err != nil {
		return driver.Depth{}, err
	}
	type result struct {
		depth driver.Depth
		err   error
	}
	results, began := make(chan result, 1), time.Now()
	started := b.breaker.start(func() {
		probe := time.AfterFunc(breakerMinWait/2, func() { b.breaker.start(func() { b.probe(ctx, began) }) })
		depth, err := b.queryDepth(ctx, queue, delays)
		probe.Stop()
		results <- result{depth, err}
	})
	if !started {
		return driver.Depth{}, b.notRespondingError()
	}
	select {
	case res := <-results:
		if res.err == nil || !errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return res.depth, res.err
		}
	case <-ctx.Done():
	}
	return driver.Depth{}, b.recordTimeout(ctx, queue, began)
}

func (b *Broker) queryDepth(ctx context.Context, queue string, delays []int64) (driver.Depth, error) {
	depth, err := b.Remote.Depth(ctx, queue, delays)
	b.breaker.record(err)
	if err == nil {
		b.breaker.responsive.Store(&queue)
	}
	return depth, err
}

// probe queries a queue that has responded before, unless a query has succeeded since began. Its success shows that only
// one queue is slow, which must not open the breaker.
func (b *Broker) probe(ctx context.Context, began time.Time) {
	if b.breaker.lastSuccess.Load() >= meshtime.At(began).UnixNano() {
		return
	}
	if queue := b.breaker.responsive.Swap(nil); queue != nil {
		_, _ = b.queryDepth(ctx, *queue, nil) // the breaker has recorded the result
	}
}

// recordTimeout returns the error for a query whose context has ended. After a timeout, it opens
// the breaker unless another query has succeeded since began.
func (b *Broker) recordTimeout(ctx context.Context, queue string, began time.Time) error {
	if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return ctx.Err()
	}
	if unavailable := b.Health().QueryErr; unavailable != nil {
		return unavailable
	}
	if b.breaker.lastSuccess.Load() >= meshtime.At(began).UnixNano() {
		return protocol.Errorf(protocol.CodeUnavailable, "broker %s at %s is not responding for queue %s: if this persists, check that the queue and its dead-letter queue have a leader there",
			b.displayName, b.address, queue)
	}
	if time.Since(began) >= breakerMinWait {
		b.breaker.openUntil.Store(meshtime.Now().Add(breakerOpenDuration).UnixNano())
	}
	return b.notRespondingError()
}

// VisitDeadLetters visits dead letters through the circuit breaker.
func (b *Broker) VisitDeadLetters(ctx context.Context, queue string, v driver.Visit) (driver.VisitResult, error) {
	if err := b.QueryError(); err != nil {
		return driver.VisitResult{}, err
	}
	result, err := b.Remote.VisitDeadLetters(ctx, queue, v)
	b.breaker.record(err)
	return result, err
}

// BrowseDeadLetters returns the oldest n dead letters of a queue or, if id is not zero, the oldest
// one of that message.
func (b *Broker) BrowseDeadLetters(ctx context.Context, queue string, n int, id protocol.MessageID) (found []driver.StoredMessage, err error) {
	if id != (protocol.MessageID{}) {
		n = 1
	}
	_, err = b.VisitDeadLetters(ctx, queue, driver.Visit{ID: id, Decide: func(m *driver.StoredMessage) driver.Action {
		if found = append(found, *m); len(found) >= n {
			return driver.Stop
		}
		return driver.Keep
	}})
	return found, err
}

// Close closes the broker and waits for running queries.
func (b *Broker) Close(ctx context.Context) error {
	return errors.Join(b.Remote.Close(ctx), b.breaker.close(ctx))
}

// record records the result of a query. Any success closes the circuit breaker.
func (c *circuitBreaker) record(err error) {
	if err == nil {
		c.lastSuccess.Store(meshtime.Now().UnixNano())
		c.openUntil.Store(0)
	}
}

// start runs f in a new goroutine. It returns false if the broker has been closed.
func (c *circuitBreaker) start(f func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.closed {
		c.requests.Go(f)
	}
	return !c.closed
}

func (c *circuitBreaker) close(ctx context.Context) error {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	return driverutil.RunWithContext(ctx, c.requests.Wait)
}

// DescribeDeadLetter returns the wire form of a dead letter on a remote broker. full adds the headers and payload.
func DescribeDeadLetter(m *driver.StoredMessage, full bool) protocol.DeadLetter {
	l := shardhost.DescribeDeadLetter(m.Message, &m.Meta, triage.CauseOf(m.Meta.Reason, m.Meta.Error, m.Message.Function()), full)
	l.SizeBytes, l.LastFailure = len(m.Message.Body), cmp.Or(l.LastFailure, l.PublishedAt) // other programs record no failure
	return l
}
