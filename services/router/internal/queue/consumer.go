package queue

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
	"github.com/waybill-mq/waybill/services/router/internal/workers/allowance"
)

// Consumer is a shard's dispatch state for one subscription.
type Consumer struct {
	wire.Subscription
	allowance.Usage
	Source  *Queue
	Worker  *workers.Worker
	Removed bool // unsubscribed; its in-flight deliveries may still complete

	// FunctionLatencies holds the histograms of the function that a job worker serves. It is nil for a subscription.
	FunctionLatencies *latency.Route

	function *functionQueue // nil unless the consumer receives jobs
	servedAt int64          // time of its latest delivery
	refuser  *refuser       // nil until the consumer refuses a message

	window       *window // of the worker's user
	awaitsWindow bool    // listed in window.waiting

	shared *routeSubscription // set if the subscription serves all executions
	// claim is set if shared is, and for the jobs of a worker with a total concurrency. A delivery then needs a slot.
	claim     *slotClaim
	readAhead int16 // see Queue.readAhead

	filter        *filter.Filter
	filterIndex   int  // index into filterState.filters
	invalidFilter bool // the filter failed to compile

	requestedConcurrency int // set by a job worker; 0 means the queue's concurrency
	warnedLimit          int // see warnIfLimited

	FrameSubject                 string // subject for batched deliveries; empty if the worker does not accept them
	Timeout                      int64  // nanoseconds
	MaxAttempts                  uint32
	TimeoutText, MaxAttemptsText string

	// After a delivery is not accepted, the consumer backs off exponentially until backoffUntil. It
	// is then limited to one delivery until probationUntil.
	backoffs       int
	backoffUntil   int64
	probationUntil int64
}

// probationPeriod is how long a consumer is limited to one delivery after a backoff. It is long
// enough for NATS to answer that delivery with "no responders" if the worker is still unreachable.
const probationPeriod = 50 * time.Millisecond

const (
	minConsumerBackoff = 20 * time.Millisecond
	maxConsumerBackoff = time.Second
)

func newConsumer(q *Queue, w *workers.Worker, s wire.Subscription) *Consumer {
	c := &Consumer{Source: q, Worker: w, window: q.table.windowOf(w)}
	c.update(s)
	return c
}

// update applies a new version of the subscription.
func (c *Consumer) update(s wire.Subscription) {
	c.setFilter(&s)
	c.Subscription = s
	c.applyDefaults()
}

// applyDefaults computes the consumer's timeout, concurrency and attempt limit. Values that the
// subscription leaves unset come from the deployment's configuration and the defaults of the
// queue's broker.
func (c *Consumer) applyDefaults() {
	ms := c.Source.TimeoutMs(c.Policy())
	c.Timeout = min(ms, math.MaxInt64/int64(time.Millisecond)) * int64(time.Millisecond)
	c.TimeoutText = strconv.FormatInt(ms, 10)
	if c.ConcurrencyDefault {
		c.Concurrency = c.Source.Defaults().Concurrency
	}
	c.MaxAttempts = uint32(min(c.Policy().MaxRetries, math.MaxUint32))
	c.MaxAttemptsText = strconv.FormatUint(uint64(c.MaxAttempts), 10)
}

// Policy returns the retry policy for the consumer's deliveries.
func (c *Consumer) Policy() Policy {
	return c.Source.SubscriberPolicy(c.Source.Options.QueueOptions, &c.Subscription)
}

// warnIfLimited warns the worker if its queue's concurrency is lower than its own. A subscription to all executions
// can use its concurrency in other queues.
func (c *Consumer) warnIfLimited() {
	if limit := c.Source.Policy.QueueConcurrency; limit > 0 && limit < c.Concurrency && c.shared == nil && c.warnedLimit != limit {
		c.warnedLimit = limit
		c.Source.table.warn(c.Worker, fmt.Sprintf("%s has queue_concurrency %d across all workers, which limits this worker's concurrency of %d: raise it with `waybill queue define %[1]s --queue-concurrency N`",
			c.Source.Name, limit, c.Concurrency))
	}
}

// backOff pauses deliveries to a consumer that was unreachable or requeued a delivery.
func (c *Consumer) backOff(now int64) {
	if now < c.backoffUntil {
		return // several deliveries of one burst count as one failure
	}
	c.backoffUntil = now + int64(min(minConsumerBackoff<<min(c.backoffs, 10), maxConsumerBackoff))
	c.probationUntil = c.backoffUntil + int64(probationPeriod)
	c.backoffs++
}

// ResetBackoff ends the backoff of a consumer that has proved to be reachable.
func (c *Consumer) ResetBackoff() {
	c.backoffs, c.backoffUntil, c.probationUntil = 0, 0, 0
}

// consumerRing holds the consumers that take turns in a queue, or for one function of a job queue.
type consumerRing struct {
	Consumers    []*Consumer
	nextConsumer int // round-robin position
}

// pickConsumer returns the next consumer that can receive e, or nil.
func (r *consumerRing) pickConsumer(e *broker.Entry, now int64) *Consumer {
	return r.pickMatchingConsumer(e, now, nil)
}

// pickMatchingConsumer is like pickConsumer, but skips the consumers for which match, unless it is nil, returns false.
func (r *consumerRing) pickMatchingConsumer(e *broker.Entry, now int64, match func(*Consumer) bool) *Consumer {
	if r.lacksHandlerPermit(e, now, match) {
		return nil
	}
	next := r.nextConsumer
	c := r.reserveConsumer(e, now, match)
	if c != nil && c.Source.Limiter.lacksGroupPermit(e) {
		r.nextConsumer = next // the consumer keeps its turn for the delivery
		return nil
	}
	return c
}

// lacksHandlerPermit reports whether a shared concurrency limit prevents the delivery of e. It demands no permit while no
// consumer would accept e, apart from its slot.
func (r *consumerRing) lacksHandlerPermit(e *broker.Entry, now int64, match func(*Consumer) bool) bool {
	if len(r.Consumers) == 0 || !r.Consumers[0].Source.Limiter.HasSharedConcurrency() {
		return false
	}
	q := r.Consumers[0].Source
	maxDepth := q.maxDepth(e)
	accepts := func(c *Consumer) bool { return (match == nil || match(c)) && c.accepts(c.usableDepth(maxDepth), now) }
	return !slices.ContainsFunc(r.Consumers, accepts) || !q.Limiter.admitsHandler(e)
}

// reserveConsumer is like pickMatchingConsumer, but needs no permit. It prefers an idle consumer to one at which e would
// wait.
func (r *consumerRing) reserveConsumer(e *broker.Entry, now int64, match func(*Consumer) bool) *Consumer {
	if len(r.Consumers) == 0 {
		return nil
	}
	maxDepth := r.Consumers[0].Source.maxDepth(e)
	reserve := func(c *Consumer) bool { return (match == nil || match(c)) && c.reserve(maxDepth, now) }
	if len(r.Consumers) > 1 {
		if c := r.next(func(c *Consumer) bool { return c.hasFreeSlot(now) && reserve(c) }); c != nil {
			return c
		}
	}
	return r.next(reserve)
}

// next returns the next consumer in round-robin order for which match returns true, or nil.
func (r *consumerRing) next(match func(*Consumer) bool) *Consumer {
	for range r.Consumers {
		if r.nextConsumer >= len(r.Consumers) {
			r.nextConsumer = 0
		}
		c := r.Consumers[r.nextConsumer]
		r.nextConsumer++
		if match(c) {
			return c
		}
	}
	return nil
}
