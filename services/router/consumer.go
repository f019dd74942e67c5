package router

import (
	"math"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// consumer is a shard's dispatch state for one subscription.
type consumer struct {
	protocol.Subscription
	queue    *queue
	worker   *workers.Worker
	inFlight int
	removed  bool // unsubscribed; its in-flight deliveries may still complete

	filter        *filter.Filter
	filterIndex   int  // index into filterState.filters
	invalidFilter bool // the filter failed to compile

	functionQueue        *functionQueue // set only in a named queue
	requestedConcurrency int            // set by a job worker; 0 means the queue's concurrency

	frameSubject                 string // empty if the worker does not accept frames
	timeout                      int64  // nanoseconds
	maxAttempts                  uint32
	timeoutText, maxAttemptsText string

	// After a delivery is not accepted, the consumer backs off exponentially until backoffUntil. It
	// is then limited to one delivery until probationUntil.
	backoffs       int
	backoffUntil   int64
	probationUntil int64
}

// probationPeriod is how long a consumer is limited to one delivery after a backoff. A "no
// responders" reply arrives within one round trip.
const probationPeriod = 50 * time.Millisecond

const (
	minConsumerBackoff = 20 * time.Millisecond
	maxConsumerBackoff = time.Second
)

func newConsumer(q *queue, w *workers.Worker, s protocol.Subscription) *consumer {
	c := &consumer{queue: q, worker: w}
	c.update(s)
	return c
}

// update applies a new version of the subscription.
func (c *consumer) update(s protocol.Subscription) {
	c.setFilter(&s)
	c.Subscription = s
	c.applyDefaults()
}

// applyDefaults fills the options that the subscription leaves unset from the mesh settings and the
// queue's broker.
func (c *consumer) applyDefaults() {
	c.updateTimeout()
	if c.ConcurrencyDefault {
		c.Concurrency = c.queue.defaults().Concurrency
	}
	c.maxAttempts = uint32(min(c.policy().maxRetries, math.MaxUint32))
	c.maxAttemptsText = strconv.FormatUint(uint64(c.maxAttempts), 10)
}

// updateTimeout computes the timeout for the consumer's future deliveries.
func (c *consumer) updateTimeout() {
	ms := c.TimeoutMs
	if c.TimeoutDefault {
		ms = c.queue.shard.env.settings.Current().Observers.ActivationTimeoutMs
	}
	if ms <= 0 {
		ms = protocol.DefaultTimeoutMs
	}
	if c.VisibilityMs > 0 {
		ms = min(ms, c.VisibilityMs)
	}
	c.timeout = min(ms, math.MaxInt64/int64(time.Millisecond)) * int64(time.Millisecond)
	c.timeoutText = strconv.FormatInt(ms, 10)
}

// policy returns the retry policy for the consumer's deliveries.
func (c *consumer) policy() policy {
	return resolvePolicy(c.queue.options.Merge(&c.Subscription), c.queue.defaults())
}

// hasCapacity reports whether the consumer can accept another delivery now.
func (c *consumer) hasCapacity(now int64) bool {
	if c.Draining || c.invalidFilter || c.inFlight >= c.Concurrency || now < c.backoffUntil {
		return false
	}
	return now >= c.probationUntil || c.inFlight == 0
}

// backOff pauses deliveries to a consumer that was unreachable or requeued a delivery.
func (c *consumer) backOff(now int64) {
	if now < c.backoffUntil {
		return // several deliveries of one burst count as one failure
	}
	c.backoffUntil = now + int64(min(minConsumerBackoff<<min(c.backoffs, 10), maxConsumerBackoff))
	c.probationUntil = c.backoffUntil + int64(probationPeriod)
	c.backoffs++
}

// resetBackoff ends the backoff of a consumer that has proved to be reachable.
func (c *consumer) resetBackoff() {
	c.backoffs, c.backoffUntil, c.probationUntil = 0, 0, 0
}

// policy holds retry and ordering options. A delivery uses its subscription's policy, or the
// queue's if the subscription is no longer known.
type policy struct {
	maxRetries int
	backoffMs  int64

	// The remaining fields, except BackoffType, apply only to a queue as a whole.
	fifo         bool
	onDeadLetter protocol.OnDeadLetter
	maxPriority  uint8
	protocol.Tuning
}

// defaultPolicy is the policy of a queue without subscriptions. Policies are shared, so they are
// replaced and never modified.
var defaultPolicy = policy{maxRetries: protocol.DefaultMaxRetries, backoffMs: protocol.DefaultBackoffMs}
