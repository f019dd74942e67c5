//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// names holds a queue's broker-independent name (ledger) and its names on the broker.
type names struct {
	ledger, queue, dead string
	scoped              scope.Name
}

// namesOf returns the names of a queue, given its broker-independent name.
func (b *Broker) namesOf(queue string) (names, error) {
	n, err := scope.Ledger{}.Parse(queue)
	if err != nil {
		return names{}, err
	}
	name := names{ledger: queue, scoped: n}
	if name.queue, err = b.names.Format(n); err != nil {
		return names{}, err
	}
	name.dead, err = b.names.Format(n.DeadLetters())
	return name, err
}

// deadExchange returns the name of the dead-letter exchange, which routes by dead-letter queue
// name.
func (b *Broker) deadExchange() string { return b.o.Prefix + ".dlx" }

// queueArgs returns the arguments of a main queue. Messages that the broker drops because of an
// operator's policy are dead-lettered, and a full queue rejects publishes.
func (b *Broker) queueArgs(n names, d driver.QueueSpec) amqp.Table {
	args := amqp.Table{argumentDLX: b.deadExchange(), argumentDLKey: n.dead, argumentOverflow: "reject-publish"}
	if d.MaxPriority > 0 {
		args[argumentType], args[argumentPriority] = typeClassic, int64(d.MaxPriority)
		return args
	}
	args[argumentType], args["x-dead-letter-strategy"] = typeQuorum, "at-least-once"
	b.disableDeliveryLimit(args)
	if d.FIFO {
		args[argumentSingle] = true
	}
	return args
}

// disableDeliveryLimit removes the broker's default delivery limit, because Waybill counts attempts
// itself.
func (b *Broker) disableDeliveryLimit(args amqp.Table) {
	if b.isVersion4.Load() {
		args[argumentLimit] = int64(-1)
	}
}

// Is makes a ConflictError match driver.ErrHoldingConflict.
func (e *ConflictError) Is(target error) bool { return target == driver.ErrHoldingConflict }

// declare creates a queue and its dead-letter queue. An existing queue with different arguments is
// used unchanged, unless it could lose messages, in which case declare returns CONFLICT.
func (b *Broker) declare(ctx context.Context, n names, d driver.QueueSpec) error {
	if err := b.declareDead(ctx, n); err != nil {
		return err
	}
	return b.ensureQueue(ctx, n, n.queue, b.queueArgs(n, d))
}

// ensureQueue creates a queue or validates the existing one.
func (b *Broker) ensureQueue(ctx context.Context, n names, name string, args amqp.Table) error {
	err := b.declareQueue(ctx, name, args)
	if err == nil {
		b.recordArgs(n, name, args)
	}
	c, ok := errors.AsType[*ConflictError](err)
	if !ok {
		return err
	}
	err = b.checkExisting(ctx, n, args, c)
	b.conflicts.report(b, c)
	return err
}

// restore recreates a queue if it was deleted. It returns CONFLICT if the existing queue could lose
// messages.
func (b *Broker) restore(ctx context.Context, n names) error {
	args := b.queueArgs(n, driver.QueueSpec{})
	err := b.declareQueue(ctx, n.queue, args)
	if c, ok := errors.AsType[*ConflictError](err); ok {
		return b.checkExisting(ctx, n, args, c)
	}
	return err
}

// deadArgs returns the arguments of a dead-letter queue.
func (b *Broker) deadArgs() amqp.Table {
	args := amqp.Table{argumentType: typeQuorum}
	b.disableDeliveryLimit(args)
	return args
}

// declareDead creates and binds a queue's dead-letter queue.
func (b *Broker) declareDead(ctx context.Context, n names) error {
	if err := b.ensureQueue(ctx, n, n.dead, b.deadArgs()); err != nil {
		return err
	}
	return b.manage(ctx, func(ch *amqp.Channel) error {
		if err := ch.ExchangeDeclare(b.deadExchange(), amqp.ExchangeDirect, true, false, false, false, nil); err != nil {
			return b.Wrap("failed to declare exchange "+b.deadExchange(), err)
		}
		return b.Wrap("failed to bind queue "+n.dead, ch.QueueBind(n.dead, n.dead, b.deadExchange(), false, nil))
	})
}

// declareQueue declares one queue and returns a ConflictError if it exists with different
// arguments. Declarations of one name are serialized: RabbitMQ reports a quorum queue as existing
// while another declaration is still creating it, and using it then closes the connection.
func (b *Broker) declareQueue(ctx context.Context, name string, args amqp.Table) error {
	defer b.declaring.Lock(name)()
	epoch := b.control.Epoch.Load()
	absent, err := b.isAbsent(ctx, name)
	if err != nil {
		return b.Wrap("failed to declare queue "+name, err)
	}
	if absent && args[argumentType] == typeQuorum {
		q := b.newQueues.add(name)
		// A declaration that fails may still have created the queue.
		defer b.Running.Go(func() { b.watchNewQueue(ctx, name, q, epoch) })
	}
	err = b.sendDeclaration(ctx, name, args)
	if c, ok := errors.AsType[*ConflictError](err); ok && c.Argument == argumentLimit && b.o.DeliveryLimitPolicy {
		args = maps.Clone(args)
		delete(args, argumentLimit) // as the queue was declared on RabbitMQ 3
		return b.sendDeclaration(ctx, name, args)
	}
	return err
}

// sendDeclaration makes the request of declareQueue.
func (b *Broker) sendDeclaration(ctx context.Context, name string, args amqp.Table) error {
	var declareErr error
	err := b.manage(ctx, func(ch *amqp.Channel) error {
		_, declareErr = ch.QueueDeclare(name, true, false, false, false, args)
		return declareErr
	})
	if d := parseMismatch(declareErr); d != nil {
		return &ConflictError{Queue: name, Argument: d.argument, Text: declareErr.Error()}
	}
	return b.Wrap("failed to declare queue "+name, err)
}

// bind subscribes a queue to a topic. A topic has two exchanges: messages are published to the
// first, which forwards them to the second, to which the queue is bound. Other programs can bind to
// either.
func (b *Broker) bind(ctx context.Context, n names, topic string) error {
	own, members, err := b.exchanges(topic)
	if err != nil {
		return err
	}
	return b.manage(ctx, func(ch *amqp.Channel) error {
		for _, name := range []string{own, members} {
			if err := ch.ExchangeDeclare(name, amqp.ExchangeFanout, true, false, false, false, nil); err != nil {
				return b.Wrap("failed to declare exchange "+name, err)
			}
		}
		if err := ch.ExchangeBind(members, "", own, false, nil); err != nil {
			return b.Wrap("failed to bind exchange "+members, err)
		}
		return b.Wrap("failed to bind queue "+n.queue, ch.QueueBind(n.queue, "", members, false, nil))
	})
}

// exchanges returns a topic's two exchanges: the one that is published to and the one that
// subscriber queues are bound to.
func (b *Broker) exchanges(topic string) (own, members string, err error) {
	own, err = b.names.Format(scope.TopicName(topic))
	return own, b.o.Prefix + "." + topic + ".exchange", err
}

func (b *Broker) unbind(ctx context.Context, n names, topic string) error {
	_, members, err := b.exchanges(topic)
	if err != nil {
		return err
	}
	return b.manage(ctx, func(ch *amqp.Channel) error {
		return b.Wrap("failed to unbind queue "+n.queue, ch.QueueUnbind(n.queue, "", members, nil))
	})
}

// remove deletes queues, ignoring those that do not exist.
func (b *Broker) remove(ctx context.Context, queues ...string) error {
	errs := make([]error, 0, len(queues))
	for _, name := range queues {
		unlock := b.declaring.Lock(name)
		err := b.manage(ctx, func(ch *amqp.Channel) error {
			_, err := ch.QueueDelete(name, false, false, false)
			return err
		})
		unlock()
		errs = append(errs, b.Wrap("failed to delete queue "+name, err))
	}
	return errors.Join(errs...)
}

func (b *Broker) passive(ctx context.Context, queue string) (q amqp.Queue, exists bool, err error) {
	unlock, err := b.declaring.LockContext(ctx, queue)
	if err != nil {
		return q, true, b.Wrap("failed to inspect queue "+queue, err)
	}
	defer unlock()
	err = b.inspect(ctx, func(ch *amqp.Channel) (err error) {
		q, err = ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		return err
	})
	if isCode(err, amqp.NotFound) {
		return amqp.Queue{}, false, nil
	}
	return q, true, b.Wrap("failed to inspect queue "+queue, err)
}

// reliableDepth returns a queue's message and consumer counts, reliably enough to decide that it is
// empty and can be deleted. The broker reports zero for a queue that responds slowly or is still
// starting, so such results are verified with a probe.
func (b *Broker) reliableDepth(ctx context.Context, queue string) (messages, consumers int64, err error) {
	q, exists, slow, err := b.timedPassive(ctx, queue)
	if err != nil || !exists || q.Messages+q.Consumers > 0 || !slow && b.control.age() > startupPeriod {
		return int64(q.Messages), int64(q.Consumers), err
	}
	n, err := b.probeDepth(ctx, queue)
	switch {
	case isCode(err, amqp.NotFound):
		return 0, 0, nil
	case isCode(err, amqp.ResourceLocked): // the queue is FIFO and responsive
		if q, exists, slow, err = b.timedPassive(ctx, queue); err == nil && exists && slow {
			err = errBusy
		}
		return int64(q.Messages), int64(q.Consumers), b.Wrap("failed to inspect queue "+queue, err)
	}
	return n, 0, b.Wrap("failed to probe queue "+queue, err)
}

// timedPassive declares a queue passively to get its counts. slow reports that the counts were zero
// and the reply took so long that the broker may have timed out waiting for the queue.
func (b *Broker) timedPassive(ctx context.Context, queue string) (q amqp.Queue, exists, slow bool, err error) {
	start := time.Now()
	q, exists, err = b.passive(ctx, queue)
	return q, exists, q.Messages+q.Consumers == 0 && time.Since(start) >= slowReply, err
}

var errBusy = errors.New("the queue did not report its depth in time")

const (
	slowReply     = 200 * time.Millisecond // the broker waits 250 ms for the queue
	startupPeriod = 30 * time.Second
)

// conflictLog logs each queue's argument conflict once.
type conflictLog struct {
	mu       sync.Mutex
	reported map[string]*ConflictError
}

func (c *conflictLog) report(b *Broker, e *ConflictError) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.reported == nil {
		c.reported = make(map[string]*ConflictError)
	}
	if known := c.reported[e.Queue]; known == nil || known.Argument != e.Argument {
		b.Log.Error("queue differs from its configuration", "code", protocol.CodeConflict, "queue", e.Queue, "argument", e.Argument, "error", e.Text)
	}
	c.reported[e.Queue] = e
}
