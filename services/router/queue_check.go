package router

import (
	"context"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/balance"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// arrivalGrace is how long a check that finds a shortfall waits for deliveries on the wire.
const arrivalGrace = 100 * time.Millisecond

// maxCheckRepeats bounds the repeats of a check that concurrent operations invalidate.
const maxCheckRepeats = 2

// queueCheck compares one queue's counters with the depths on all its remote brokers.
type queueCheck struct {
	queue   string
	brokers []farQueue
	before  queueState
	repeats int

	total       broker.Depth
	held        map[string]int64 // messages by broker id
	unavailable string           // the name of a broker that did not reply

	report  protocol.AuditOnBroker
	stale   bool     // the counters were adjusted during the check
	exempt  bool     // the queue is on no durable broker
	drained []string // ids of the brokers that are verified to be empty
}

// checkQueues checks the shard's remote queues that match. match runs in the shard's goroutine.
func checkQueues(ctx context.Context, o *openShard, match func(queue string) bool) ([]*queueCheck, error) {
	remote, err := ask(ctx, o, func(l *shard) []farQueue { return l.farQueues(match) })
	if err != nil {
		return nil, err
	}
	var checks []*queueCheck
	byQueue := make(map[string]*queueCheck)
	for _, f := range remote {
		if byQueue[f.queue] == nil {
			byQueue[f.queue] = &queueCheck{queue: f.queue, held: make(map[string]int64)}
			checks = append(checks, byQueue[f.queue])
		}
		byQueue[f.queue].brokers = append(byQueue[f.queue].brokers, f)
	}
	var group errgroup.Group
	group.SetLimit(looksAtOnce)
	for _, c := range checks {
		group.Go(func() error { return c.run(ctx, o) })
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	return checks, nil
}

func (c *queueCheck) run(ctx context.Context, o *openShard) error {
	_, err := ask(ctx, o, func(l *shard) bool {
		c.before, c.unavailable = l.accounts.state(c.queue), l.accounts.unreached(c.queue)
		return true
	})
	if err != nil {
		return err
	}
	c.readDepths(ctx)
	if c.unavailable == "" && c.before.Prefetch > 0 && c.report.Difference() > 0 && !mesh.Pause(ctx, arrivalGrace) {
		return ctx.Err()
	}
	_, err = ask(ctx, o, func(l *shard) bool {
		l.accounts.observe(c)
		c.report.Unverified = l.accounts.unverified(c.queue)
		return true
	})
	if err == nil && c.stale && c.repeats < maxCheckRepeats {
		*c = queueCheck{queue: c.queue, brokers: c.brokers, held: make(map[string]int64), repeats: c.repeats + 1}
		return c.run(ctx, o)
	}
	return err
}

func (c *queueCheck) readDepths(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	var names []string
	for _, f := range slices.Backward(c.brokers) {
		_, seen := c.held[f.id] // a reconfigured broker has two connections for a while; the last is current
		c.held[f.id] += f.live
		if seen {
			continue
		}
		names = append(names, f.Name())
		d, err := f.Depth(ctx, c.queue, f.delays)
		if err != nil {
			c.unavailable = f.Name()
		}
		c.held[f.id] += d.Ready + d.Waiting + d.Dead
		t := &c.total
		t.Ready, t.Waiting, t.Dead, t.Unacked = t.Ready+d.Ready, t.Waiting+d.Waiting, t.Dead+d.Dead, t.Unacked+d.Unacked
	}
	slices.Sort(names)
	c.report = protocol.AuditOnBroker{
		Queue: c.queue, Broker: strings.Join(names, ", "), In: c.before.in, Out: c.before.in - c.before.expected,
		Held: c.before.inFlight + c.total.Ready + c.total.Waiting + c.total.Dead, Approximate: true,
	}
}

// sample combines the depths with the shard's state before and after they were read.
func (c *queueCheck) sample(after *queueState, now time.Time) balance.Sample {
	before := &c.before
	arrived := after.Arrivals - before.Arrivals
	still := arrived == 0 && after.expected == before.expected && after.inFlight == before.inFlight && !after.publishing
	s := balance.Sample{
		At: now, Shortfall: c.report.Difference(), Arrivals: after.Arrivals, Idle: !after.Receiving,
		// While a backlog is being consumed, some deliveries may always be on the wire.
		Exact:   still && (c.total.Ready == 0 || !after.Receiving),
		Drained: c.total.Ready+c.total.Waiting+after.inFlight == 0,
		Unacked: max(0, c.total.Unacked-before.inFlight),
		Transit: max(before.Transit, after.Transit),

		ExternalConsumers: slices.ContainsFunc(c.brokers, func(f farQueue) bool { return config.HasExternalConsumers(f.adapter) }),
	}
	if !s.Exact {
		s.Shortfall -= max(arrived, 0) + max(before.Prefetch, after.Prefetch)
	}
	return s
}

// conclude stores the result of the sample. A queue that is busy on another broker yields no
// exact samples, so there a broker is drained only after it read empty for the whole window.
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
		if r.Missing+r.Pending == 0 && (s.Exact || s.At.Sub(a.emptySince[id]) >= balance.Window) {
			c.drained = append(c.drained, id)
		}
	}
}

// isDrained reports whether the counters agree that the broker has no message of the queue.
func (c *queueCheck) isDrained(id string) bool {
	return c.exempt || slices.Contains(c.drained, id) || c.before.expected <= 0 && c.held[id] == 0
}

// watchUnresolved samples queues with a pending shortfall or uncertain counters until ctx
// ends, so that they reach a conclusion without an operator's request.
func watchUnresolved(ctx context.Context, shards []*slot) {
	for wait := censusEvery; mesh.Pause(ctx, wait); {
		began := time.Now()
		checkUnresolved(ctx, shards)
		wait = max(censusEvery, 2*time.Since(began))
	}
}

func checkUnresolved(ctx context.Context, shards []*slot) {
	for _, at := range shards {
		o := at.current.Load()
		if o == nil || !o.s.hasBrokers() {
			continue
		}
		if _, err := checkQueues(ctx, o, o.shard.accounts.needsSample); err != nil {
			o.s.log.Debug("failed to check remote queues", "shard", at.name, "error", err)
		}
	}
}

// checkDrained adds to info the queues whose counters disagree that the broker is empty.
func checkDrained(ctx context.Context, shards []*slot, info *protocol.BrokerInfo) {
	for _, at := range shards {
		o := at.current.Load()
		if o == nil {
			continue
		}
		checks, err := checkQueues(ctx, o, func(queue string) bool {
			return slices.ContainsFunc(o.shard.remotes, func(r *remote) bool { return r.id == info.ID && r.store.Has(queue) })
		})
		if err != nil {
			info.Counted = false
		}
		for _, c := range checks {
			info.Missing += c.report.Missing
			if !c.isDrained(info.ID) {
				info.UnreconciledQueues++
			}
		}
	}
}

// hasPendingShortfall reports whether a broker may still hold uncounted messages of the queue.
func hasPendingShortfall(at *slot, queue string) bool {
	o := at.current.Load()
	if o == nil {
		return true
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*lookTimeout)
	defer cancel()
	checks, err := checkQueues(ctx, o, func(name string) bool { return name == queue })
	return err != nil || len(checks) > 0 && checks[0].report.Pending > 0
}

// outstanding returns the number of messages that the counters still expect of queues, if
// all of them read empty. Otherwise it returns 0.
func outstanding(ctx context.Context, o *openShard, queues []farHeld) (int64, error) {
	names := make(map[string]bool)
	for i := range queues {
		if q := &queues[i]; q.live+q.Ready+q.Waiting+q.Dead > 0 {
			return 0, nil
		}
		names[queues[i].queue] = true
	}
	return ask(ctx, o, func(l *shard) (n int64) {
		for name := range names {
			n += l.accounts.outstanding(name)
		}
		return n
	})
}

// beginAdminOp suspends the checks of a queue until end is called. If a discard fails, the
// broker may have removed messages that were never counted.
func beginAdminOp(o *openShard, queue string) (end func(discardFailed bool)) {
	var a *account
	o.running.Send(call(func(l *shard) {
		a = l.accounts.of(queue)
		a.adminOps++
	}))
	return func(discardFailed bool) {
		o.running.Send(call(func(*shard) {
			a.adminOps--
			a.version++
			if discardFailed {
				a.MarkUncertain()
			}
		}))
	}
}
