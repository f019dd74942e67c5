//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"golang.org/x/sync/singleflight"

	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// prober counts the messages and consumers of queues and checks whether queues respond.
type prober struct {
	*driverutil.Base
	links      *links
	newQueues  *newQueues                   // owned by topology
	declaring  *driverutil.KeyedMutex       // owned by topology
	nackProbes singleflight.Group           // by queue name; see probeBacklog
	consumers  driverutil.Map[*consumeLoop] // by the queue's name on the broker
	running    runningQueues

	onUnresponsive func(queue string) // must not block
}

// probePoolSize is the number of queues that can be probed concurrently.
const probePoolSize = 4

// probeDepth gets a message count from the queue process itself, using basic.get. A passive
// declaration reports a leaderless or slow queue as empty. A FIFO queue responds with
// RESOURCE_LOCKED instead of a count.
//
// A FIFO queue without a single active consumer would deliver the successors of the message that the probe holds.
// While it has a worker, probeDepth therefore uses a passive declaration, and trusts an empty reply only from a
// queue that has accepted the consumer.
//
// RabbitMQ closes the connection if the queue is being created or deleted, so each probe uses its
// own. On a shared connection, a message that another probe had just taken would be requeued late
// and out of order.
func (p *prober) probeDepth(ctx context.Context, queue string) (n int64, err error) {
	for range maxProbeAttempts {
		if p.newQueues.find(queue) != nil { // it may have no leader; reliableDepth counts its kept messages
			return 0, nil
		}
		n, err = p.probeDepthOnce(ctx, queue)
		known := err == nil || isCode(err, amqp.NotFound) || isCode(err, amqp.ResourceLocked)
		if known || p.links.control.unreachable() != nil || !driverutil.Sleep(ctx, probeRetryDelay) {
			break
		}
	}
	if (ctx.Err() != nil || isNotRunning(err, queue)) && p.Ctx.Err() == nil {
		p.onUnresponsive(queue)
	}
	return n, err
}

const (
	maxProbeAttempts = 40
	probeRetryDelay  = 100 * time.Millisecond
)

func (p *prober) probeDepthOnce(ctx context.Context, queue string) (int64, error) {
	if c := p.consumers.Get(queue); c != nil && c.hasUnguardedOrder() {
		hasLeader := c.hasLeader.Load()
		q, exists, slow, err := p.timedPassive(ctx, queue)
		if err == nil && (slow || exists && q.Messages+q.Consumers == 0 && !hasLeader) {
			err = errBusy
		}
		return int64(q.Messages), err
	}
	var d *managementClient
	select {
	case d = <-p.links.probes:
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	reply := make(chan probeResult, 1)
	p.Running.Go(func() { // takes over a minute if the queue has no leader
		var r probeResult
		r.err = d.do(p.Ctx, func(ch *amqp.Channel) error { return r.count(ch, queue) })
		if r.err == nil && r.n > 0 {
			r.err = d.do(p.Ctx, func(ch *amqp.Channel) error { return r.awaitRequeued(p.Ctx, ch, queue) })
		}
		p.links.probes <- d
		reply <- r
	})
	select {
	case r := <-reply:
		return r.n, r.err
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

type probeResult struct {
	n   int64
	err error
}

// count takes a message and requeues it by closing ch. A quorum queue would put a rejected message behind all others.
// It puts a requeued one behind those that were requeued earlier, so count takes all of these too.
func (r *probeResult) count(ch *amqp.Channel, queue string) error {
	d, exists, err := ch.Get(queue, false)
	if err != nil || !exists {
		return err
	}
	r.n = int64(d.MessageCount) + 1
	for left := d.MessageCount; left > 0 && exists && d.Redelivered; left-- {
		if d, exists, err = ch.Get(queue, false); err != nil {
			return err
		}
	}
	return ch.Close()
}

// awaitRequeued waits until the broker counts the requeued message again, so that the next probe does not miss it.
func (r *probeResult) awaitRequeued(ctx context.Context, ch *amqp.Channel, queue string) error {
	for range maxRequeuePolls {
		q, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		if err != nil || int64(q.Messages) >= r.n || !driverutil.Sleep(ctx, requeuePollInterval) {
			return err
		}
	}
	return nil // another consumer has the message
}

func isCode(err error, code int) bool {
	e, is := errors.AsType[*amqp.Error](err)
	return is && e.Code == code
}

// waitUntilResponsive blocks until each of the queues responds or no longer exists. It returns
// false if ctx has ended.
func (p *prober) waitUntilResponsive(ctx context.Context, queues []string) bool {
	for _, queue := range queues {
		for {
			_, err := p.probeDepth(ctx, queue)
			if err == nil || isCode(err, amqp.NotFound) || isCode(err, amqp.ResourceLocked) {
				break
			}
			if !driverutil.Sleep(ctx, recheckInterval) {
				return false
			}
		}
	}
	return ctx.Err() == nil
}

const recheckInterval = time.Second

func (p *prober) passive(ctx context.Context, queue string) (q amqp.Queue, exists bool, err error) {
	unlock, err := p.declaring.LockContext(ctx, queue)
	if err != nil {
		return q, true, p.Wrap("failed to inspect queue "+queue, err)
	}
	defer unlock()
	err = p.links.inspect(ctx, func(ch *amqp.Channel) (err error) {
		q, err = ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		return err
	})
	if isCode(err, amqp.NotFound) {
		return amqp.Queue{}, false, nil
	}
	return q, true, p.Wrap("failed to inspect queue "+queue, err)
}

// reliableDepth returns a queue's message and consumer counts, reliably enough to decide that it is
// empty and can be deleted. The broker reports zero for a queue that responds slowly, is still
// starting or has stopped, so such results are verified with a probe.
func (p *prober) reliableDepth(ctx context.Context, queue string) (messages, consumers int64, err error) {
	q, exists, slow, err := p.timedPassive(ctx, queue)
	if err != nil || !exists || q.Messages+q.Consumers > 0 || !slow && p.links.control.age() > startupPeriod && p.running.has(queue) {
		return int64(q.Messages), int64(q.Consumers), err
	}
	if tracked := p.newQueues.find(queue); tracked != nil {
		if tracked.isWritten.Load() && (slow || p.newQueues.isInterrupted(tracked)) {
			err = errBusy
		}
		return 0, 0, p.Wrap("failed to inspect queue "+queue, err)
	}
	n, err := p.probeDepth(ctx, queue)
	p.running.set(queue, err == nil || isCode(err, amqp.ResourceLocked))
	switch {
	case isCode(err, amqp.NotFound):
		return 0, 0, nil
	case isCode(err, amqp.ResourceLocked): // the queue is FIFO and responsive
		if q, exists, slow, err = p.timedPassive(ctx, queue); err == nil && exists && slow {
			err = errBusy
		}
		return int64(q.Messages), int64(q.Consumers), p.Wrap("failed to inspect queue "+queue, err)
	}
	return n, 0, p.Wrap("failed to probe queue "+queue, err)
}

// timedPassive declares a queue passively to get its counts. slow reports that the counts were zero
// and the reply took so long that the broker may have timed out waiting for the queue.
func (p *prober) timedPassive(ctx context.Context, queue string) (q amqp.Queue, exists, slow bool, err error) {
	start := time.Now()
	q, exists, err = p.passive(ctx, queue)
	return q, exists, q.Messages+q.Consumers == 0 && time.Since(start) >= slowReply, err
}

var errBusy = errors.New("the queue did not report its depth in time")

// awaitRequeued polls until a queue has at least n messages or no longer exists. It gives up
// after that many polls, because another consumer has then taken the messages.
func (p *prober) awaitRequeued(ctx context.Context, name string, n int64, polls int) error {
	_, err := p.await(ctx, name, polls, func(q amqp.Queue) bool { return int64(q.Messages) >= n })
	return err
}

// await polls until a queue's counts satisfy ok or it no longer exists. It returns false after that many polls.
func (p *prober) await(ctx context.Context, name string, polls int, ok func(amqp.Queue) bool) (bool, error) {
	for range polls {
		q, exists, err := p.passive(ctx, name)
		done := err == nil && (!exists || ok(q))
		if done || err != nil || !driverutil.Sleep(ctx, requeuePollInterval) {
			return done, err
		}
	}
	return false, nil
}

const (
	slowReply     = 200 * time.Millisecond // the broker waits 250 ms for the queue
	startupPeriod = 30 * time.Second
)
