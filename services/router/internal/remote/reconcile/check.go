package reconcile

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/remote/balance"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// arrivalGrace is how long a check waits for deliveries in transit from the broker when it finds a
// shortfall: fewer messages than the counters expect.
const arrivalGrace = 100 * time.Millisecond

// maxCheckRepeats bounds the repeats of a check that concurrent operations invalidate.
const maxCheckRepeats = 2

// queueCheck compares one queue's counters with the depths on all its remote brokers.
type queueCheck struct {
	queue   string
	brokers []brokerpool.Queue
	before  queueSnapshot
	repeats int

	total       driver.Depth
	held        map[string]int64 // messages by broker id
	unavailable string           // the name of a broker that did not reply

	report  wire.AuditOnBroker
	stale   bool     // the counters were adjusted during the check
	exempt  bool     // the queue is on no durable broker
	drained []string // ids of the brokers that are verified to be empty
}

// checkQueues checks the shard's remote queues that match. match runs in the shard's goroutine.
func (as *Accounts) checkQueues(ctx context.Context, match func(queue string) bool) ([]*queueCheck, error) {
	var remote []brokerpool.Queue
	if err := as.Caller.Exec(ctx, func() { remote = as.Stores.RemoteQueues(match) }); err != nil {
		return nil, err
	}
	var checks []*queueCheck
	byQueue := make(map[string]*queueCheck)
	for _, rq := range remote {
		if byQueue[rq.QueueName] == nil {
			byQueue[rq.QueueName] = &queueCheck{queue: rq.QueueName, held: make(map[string]int64)}
			checks = append(checks, byQueue[rq.QueueName])
		}
		byQueue[rq.QueueName].brokers = append(byQueue[rq.QueueName].brokers, rq)
	}
	if err := shardenv.QueryEach(checks, func(c *queueCheck) error { return as.runCheck(ctx, c) }); err != nil {
		return nil, err
	}
	return checks, nil
}

// runCheck samples one queue. It repeats the sample if the counters are adjusted meanwhile.
func (as *Accounts) runCheck(ctx context.Context, c *queueCheck) error {
	err := as.Caller.Exec(ctx, func() {
		c.before, c.unavailable = as.state(c.queue), as.PendingBrokerOf(c.queue)
	})
	if err != nil {
		return err
	}
	c.readDepths(ctx)
	if c.unavailable == "" && c.before.Prefetch > 0 && c.report.Difference() > 0 && !mesh.Sleep(ctx, arrivalGrace) {
		return ctx.Err()
	}
	err = as.Caller.Exec(ctx, func() {
		as.observe(c)
		c.report.Unverified = as.unverified(c.queue)
	})
	if err == nil && c.stale && c.repeats < maxCheckRepeats {
		*c = queueCheck{queue: c.queue, brokers: c.brokers, held: make(map[string]int64), repeats: c.repeats + 1}
		return as.runCheck(ctx, c)
	}
	return err
}

func (c *queueCheck) readDepths(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, shardenv.QueryTimeout)
	defer cancel()
	var names []string
	for _, rq := range slices.Backward(c.brokers) {
		_, seen := c.held[rq.ID] // a reconfigured broker has two connections for a while; the last is current
		c.held[rq.ID] += rq.Live
		if seen {
			continue
		}
		names = append(names, rq.Name())
		d, err := rq.Depth(ctx, c.queue, rq.Delays)
		if err != nil {
			c.unavailable = rq.Name()
		}
		c.held[rq.ID] += d.Ready + d.Delayed + d.Dead
		t := &c.total
		t.Ready, t.Delayed, t.Dead, t.Unacked = t.Ready+d.Ready, t.Delayed+d.Delayed, t.Dead+d.Dead, t.Unacked+d.Unacked
	}
	slices.Sort(names)
	c.report = wire.AuditOnBroker{
		Queue: c.queue, Broker: strings.Join(names, ", "), In: c.before.in, Out: c.before.in - c.before.expected,
		Stored: c.before.inFlight + c.total.Ready + c.total.Delayed + c.total.Dead, Approximate: true,
	}
}

// sample combines the depths with the shard's state before and after they were read.
func (c *queueCheck) sample(after *queueSnapshot, now time.Time) balance.Sample {
	before := &c.before
	arrived := after.Arrivals - before.Arrivals
	unchanged := arrived == 0 && after.expected == before.expected && after.inFlight == before.inFlight && !after.publishing
	s := balance.Sample{
		At: now, Shortfall: c.report.Difference(), Arrivals: after.Arrivals, Idle: !after.Receiving,
		// While a backlog is being consumed, some deliveries may always be on the wire.
		Exact:   unchanged && (c.total.Ready == 0 || !after.Receiving),
		Drained: c.total.Ready+c.total.Delayed+after.inFlight == 0,
		Unacked: max(0, c.total.Unacked-before.inFlight),
		Transit: max(before.Transit, after.Transit),

		ExternalConsumers: slices.ContainsFunc(c.brokers, func(rq brokerpool.Queue) bool { return config.HasExternalConsumers(rq.Adapter) }),
	}
	if !s.Exact {
		s.Shortfall -= max(arrived, 0) + max(before.Prefetch, after.Prefetch)
	}
	return s
}

// conclude stores the result of the sample and records which brokers are drained. A sample is
// inexact while the queue is busy on any of its brokers. In that case, a broker counts as drained
// only after it has been empty for driver.MaxDepthLag.
func (c *queueCheck) conclude(a *account, s *balance.Sample, result balance.Result) {
	r := &c.report
	r.Missing, r.Pending, r.ConfirmInMs = a.Missing, result.Pending, result.ConfirmIn.Milliseconds()
	r.Approximate, r.Uncertain = !s.Exact, result.Uncertain
	for id, held := range c.held {
		if held > 0 {
			delete(a.emptySince, id)
			continue
		}
		if a.emptySince[id].IsZero() {
			a.emptySince[id] = s.At
		}
		if r.Missing+r.Pending == 0 && (s.Exact || s.At.Sub(a.emptySince[id]) >= driver.MaxDepthLag) {
			c.drained = append(c.drained, id)
		}
	}
}

// isDrained reports whether the counters agree that the broker has no message of the queue.
func (c *queueCheck) isDrained(id string) bool {
	return c.exempt || slices.Contains(c.drained, id) || c.before.expected <= 0 && c.held[id] == 0
}

// HasPendingShortfall reports whether the brokers report fewer messages of the queue than its
// counters expect, and the difference may still turn up. It also returns true if the check fails.
// It blocks, and must not be called on the shard's goroutine.
func (as *Accounts) HasPendingShortfall(queue string) bool {
	isPending, _ := as.CheckShortfall(queue)
	return isPending
}

// CheckShortfall is like HasPendingShortfall. isExact is false if the check could have missed a shortfall, because
// messages moved, an admin operation ran or a broker did not reply.
func (as *Accounts) CheckShortfall(queue string) (isPending, isExact bool) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*shardenv.QueryTimeout)
	defer cancel()
	checks, err := as.checkQueues(ctx, func(name string) bool { return name == queue })
	if err != nil || len(checks) == 0 {
		return err != nil, err == nil
	}
	return checks[0].report.Pending > 0, checks[0].exempt || !checks[0].report.Approximate
}

// CheckDrained adds to info the queues whose message counters indicate that the broker still holds
// messages, although it reports none.
func (as *Accounts) CheckDrained(ctx context.Context, info *wire.BrokerInfo) error {
	checks, err := as.checkQueues(ctx, func(queue string) bool {
		return slices.ContainsFunc(as.Stores.Remotes, func(r *stores.Remote) bool { return r.ID == info.ID && r.Store.HasQueue(queue) })
	})
	for _, c := range checks {
		info.Missing += c.report.Missing
		if !c.isDrained(info.ID) {
			info.UnreconciledQueues++
		}
	}
	return err
}

// CheckUnresolved checks again the queues that appeared to be missing messages or whose counters
// are uncertain.
func (as *Accounts) CheckUnresolved(ctx context.Context) error {
	_, err := as.checkQueues(ctx, as.needsSample)
	return err
}
