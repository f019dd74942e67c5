//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// topology declares, binds, validates and deletes queues.
type topology struct {
	*driverutil.Base
	layout *layout
	links  *links
	prober *prober

	newQueues newQueues
	nameTable nameTable
	declaring driverutil.KeyedMutex       // serializes declaring, counting and deleting a queue
	conflicts sync.Map                    // the conflicting argument that was logged last, by the queue's name on the broker
	traits    driverutil.Map[queueTraits] // by broker-independent queue name; zero until the queue is declared
}

// Is makes a ConflictError match driver.ErrHoldingConflict.
func (e *ConflictError) Is(target error) bool { return target == driver.ErrHoldingConflict }

// declare creates a queue and its dead-letter queue. An existing queue with different arguments is
// used unchanged, unless it could lose messages, in which case declare returns CONFLICT.
func (t *topology) declare(ctx context.Context, n names, d driver.QueueSpec) error {
	args := t.layout.queueArgs(n, d)
	if scope.ExecutionOf(n.ledger) == "" { // another program may write to the queue as soon as it exists
		if err := t.declareDead(ctx, n); err != nil {
			return err
		}
		return t.ensureQueue(ctx, n, n.queue, args)
	}
	if err := t.ensureQueue(ctx, n, n.queue, args); err != nil || t.deferDead(ctx, n) {
		return err
	}
	return t.declareDead(ctx, n)
}

// ensureQueue creates a queue or validates the existing one.
func (t *topology) ensureQueue(ctx context.Context, n names, name string, args amqp.Table) error {
	err := t.declareQueue(ctx, n, name, args)
	if err == nil {
		t.recordArgs(n, name, args)
	}
	c, ok := errors.AsType[*ConflictError](err)
	if !ok {
		return err
	}
	err = t.checkExisting(ctx, n, args, c)
	t.reportConflict(c)
	return err
}

// restore recreates a queue if it was deleted. It returns CONFLICT if the existing queue could lose
// messages.
func (t *topology) restore(ctx context.Context, n names) error {
	args := t.layout.queueArgs(n, driver.QueueSpec{})
	err := t.declareQueue(ctx, n, n.queue, args)
	if c, ok := errors.AsType[*ConflictError](err); ok {
		return t.checkExisting(ctx, n, args, c)
	}
	return err
}

// declareDead creates and binds a queue's dead-letter queue.
func (t *topology) declareDead(ctx context.Context, n names) error {
	if err := t.ensureQueue(ctx, n, n.dead, t.layout.deadArgs()); err != nil {
		return err
	}
	return t.links.manage(ctx, func(ch *amqp.Channel) error {
		if err := ch.ExchangeDeclare(t.layout.deadExchange(), amqp.ExchangeDirect, true, false, false, false, nil); err != nil {
			return t.Wrap("failed to declare exchange "+t.layout.deadExchange(), err)
		}
		return t.Wrap("failed to bind queue "+n.dead, ch.QueueBind(n.dead, n.dead, t.layout.deadExchange(), false, nil))
	})
}

// declareQueue declares one of the queues of n and returns a ConflictError if it exists with different
// arguments. Declarations of one name are serialized: RabbitMQ reports a quorum queue as existing
// while another declaration is still creating it, and using it then closes the connection.
func (t *topology) declareQueue(ctx context.Context, n names, name string, args amqp.Table) (err error) {
	if args[argumentType] == typeQuorum && t.guardsNames(n) {
		if err := t.checkNames(ctx, n, name); err != nil {
			return err
		}
		defer func() {
			if _, differs := errors.AsType[*ConflictError](err); err == nil || differs {
				t.nameTable.add(name)
			}
		}()
	}
	defer t.declaring.Lock(name)()
	if q := t.newQueues.find(name); q != nil && t.newQueues.isInterrupted(q) {
		driverutil.Signal(q.needed)
		if q.isSuspect() {
			return t.Wrap("failed to declare queue "+name, errRecovering)
		}
	}
	absent, err := t.isAbsent(ctx, name)
	switch {
	case err != nil:
	case !absent:
		err = t.adoptNewQueue(ctx, name)
	case args[argumentType] == typeQuorum:
		_, err = t.onMarker(ctx, name, createMarker)
	}
	if err != nil {
		return t.Wrap("failed to declare queue "+name, err)
	}
	if absent && args[argumentType] == typeQuorum {
		q := t.newQueues.add(name, false)
		if err = t.sendDeclaration(ctx, name, args); err == nil {
			close(q.created)
		}
		// A declaration that fails may still have created the queue.
		t.Running.Go(func() { t.watchNewQueue(ctx, name, q) })
		return err
	}
	err = t.sendDeclaration(ctx, name, args)
	if c, ok := errors.AsType[*ConflictError](err); ok && c.Argument == argumentLimit && t.layout.o.DeliveryLimitPolicy {
		args = maps.Clone(args)
		delete(args, argumentLimit) // as the queue was declared on RabbitMQ 3
		return t.sendDeclaration(ctx, name, args)
	}
	return err
}

// sendDeclaration makes the request of declareQueue.
func (t *topology) sendDeclaration(ctx context.Context, name string, args amqp.Table) error {
	var declareErr error
	err := t.links.manage(ctx, func(ch *amqp.Channel) error {
		_, declareErr = ch.QueueDeclare(name, true, false, false, false, args)
		return declareErr
	})
	if d := parseMismatch(declareErr); d != nil {
		return &ConflictError{Queue: name, Argument: d.argument, Text: declareErr.Error()}
	}
	if isCode(err, amqp.InternalError) && strings.Contains(err.Error(), "cluster_not_formed") {
		err = fmt.Errorf("%w; if this persists after a crash of RabbitMQ, restart its node again, and set `delay: mesh` to prevent it", err)
	}
	return t.Wrap("failed to declare queue "+name, err)
}

// bind subscribes a queue to a topic. A topic has two exchanges: messages are published to the
// first, which forwards them to the second, to which the queue is bound. Other programs can bind to
// either.
func (t *topology) bind(ctx context.Context, n names, topic string) error {
	own, members, err := t.layout.exchanges(topic)
	if err != nil {
		return err
	}
	return t.links.manage(ctx, func(ch *amqp.Channel) error {
		for _, name := range []string{own, members} {
			if err := ch.ExchangeDeclare(name, amqp.ExchangeFanout, true, false, false, false, nil); err != nil {
				return t.Wrap("failed to declare exchange "+name, err)
			}
		}
		if err := ch.ExchangeBind(members, "", own, false, nil); err != nil {
			return t.Wrap("failed to bind exchange "+members, err)
		}
		return t.Wrap("failed to bind queue "+n.queue, ch.QueueBind(n.queue, "", members, false, nil))
	})
}

func (t *topology) unbind(ctx context.Context, n names, topic string) error {
	_, members, err := t.layout.exchanges(topic)
	if err != nil {
		return err
	}
	return t.links.manage(ctx, func(ch *amqp.Channel) error {
		return t.Wrap("failed to unbind queue "+n.queue, ch.QueueUnbind(n.queue, "", members, nil))
	})
}

// remove deletes queues, ignoring those that do not exist.
func (t *topology) remove(ctx context.Context, queues ...string) error {
	errs := make([]error, 0, len(queues))
	for _, name := range queues {
		errs = append(errs, t.Wrap("failed to delete queue "+name, t.removeQueue(ctx, name)))
	}
	return errors.Join(errs...)
}

// removeQueue deletes one queue. A crash of the broker can leave a queue half deleted and without a leader, so the queue has
// its marker during the deletion.
func (t *topology) removeQueue(ctx context.Context, name string) error {
	defer t.declaring.Lock(name)()
	q := t.newQueues.find(name)
	if !t.newQueues.isRunning(q) { // otherwise it still has the marker of its creation
		absent, err := t.isAbsent(ctx, name)
		if err == nil && !absent {
			_, err = t.onMarker(ctx, name, createMarker)
		}
		if err != nil {
			return err
		}
	}
	if err := t.sendDeletion(ctx, name); err != nil {
		return err
	}
	t.nameTable.remove(name)
	if q != nil {
		t.newQueues.remove(name, q)
	}
	_, err := t.onMarker(ctx, name, deleteMarker)
	return err
}

func (t *topology) sendDeletion(ctx context.Context, name string) error {
	return t.links.manage(ctx, func(ch *amqp.Channel) error {
		_, err := ch.QueueDelete(name, false, false, false)
		return err
	})
}

// isDeadDeferred reports whether the declaration of the dead-letter queue of n is still postponed; see deferDead.
func (t *topology) isDeadDeferred(n names) bool {
	q := t.newQueues.find(n.queue)
	return t.newQueues.isRunning(q) && q.deferred.Load() != nil
}

// reportConflict logs each queue's argument conflict once.
func (t *topology) reportConflict(e *ConflictError) {
	if known, _ := t.conflicts.Swap(e.Queue, e.Argument); known != e.Argument {
		t.Log.Error("queue differs from its configuration", "code", protocol.CodeConflict, "queue", e.Queue, "argument", e.Argument, "error", e.Text)
	}
}

// queueTraits holds the properties of a declared queue that affect publishes and consumers.
type queueTraits struct{ classic, singleConsumer bool }

// recordArgs records the properties of n's main queue that the driver needs later. It does nothing if
// name is another queue.
func (t *topology) recordArgs(n names, name string, args amqp.Table) {
	if name != n.queue {
		return
	}
	single, _ := args[argumentSingle].(bool)
	t.traits.Store(n.ledger, queueTraits{classic: args[argumentType] != typeQuorum, singleConsumer: single})
}
