//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nuid"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// The permissions of a RabbitMQ user.
const (
	configurePermission = "configure"
	writePermission     = "write"
	readPermission      = "read"
)

const (
	accessTimeout         = 5 * time.Second // of one list of probes
	accessRecheckInterval = time.Minute
	defaultExchange       = "amq.default" // the name under which RabbitMQ checks permissions on the default exchange
	probeKey              = "waybill-access-check"
)

// accessChecker detects missing permissions. AMQP cannot read them, but RabbitMQ checks a permission before it looks up
// the object. The checker therefore deletes and purges queues, and removes bindings, that do not exist.
type accessChecker struct {
	*driverutil.Base
	layout *layout
	links  *links
	// restricted reports whether the user's patterns exclude some queues or topics.
	restricted atomic.Bool
}

// accessProbe is a request that RabbitMQ refuses if the user lacks a permission on an object.
type accessProbe struct {
	permission, object string
	send               func(ch *amqp.Channel) error
}

// errAccessUnknown is the result of a check that the broker did not answer in time.
var errAccessUnknown = errors.New("the permissions could not be checked")

// start returns FORBIDDEN if the user lacks a permission that every queue needs. Patterns may exclude executions, topics
// or named queues on purpose, so those cause warnings. The check is repeated until it finds every permission.
func (c *accessChecker) start(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, accessTimeout) // a slow broker must not delay a configuration change
	defer cancel()
	complete, err := c.check(ctx)
	if protocol.CodeOf(err) == protocol.CodeForbidden {
		return err
	}
	c.Running.Go(func() {
		for !complete && driverutil.Sleep(c.Ctx, accessRecheckInterval) {
			var err error
			if complete, err = c.check(c.Ctx); protocol.CodeOf(err) == protocol.CodeForbidden {
				c.SetWarnings(c.Log, probeKey, protocol.AsError(err).Message)
			}
		}
	})
	return nil
}

// check probes the shared objects and one unused name of each kind of queue. It reports whether all are permitted, and
// updates the warnings unless it returns an error.
func (c *accessChecker) check(ctx context.Context) (complete bool, err error) {
	if err := c.run(ctx, c.sharedProbes()); err != nil {
		return false, err
	}
	var warnings []string
	for _, sample := range []scope.Name{
		{Kind: scope.KindQueue, Execution: probeKey, Route: probeKey},
		{Kind: scope.KindJobs, Route: probeKey},
		{Kind: scope.KindGroup, Topic: probeKey, Member: probeKey},
	} {
		err := c.run(ctx, c.queueProbes(sample, func(ch *amqp.Channel, exchange string) error { return ch.ExchangeDelete(exchange, true, false) }))
		if errors.Is(err, errAccessUnknown) {
			return false, err
		}
		if err != nil {
			warnings = append(warnings, "cannot use every queue and topic: "+protocol.AsError(err).Message)
		}
	}
	c.SetWarnings(c.Log, probeKey, warnings...)
	c.restricted.Store(len(warnings) > 0)
	return len(warnings) == 0, nil
}

// CheckAccess returns FORBIDDEN if the user's patterns exclude the queue or its topic, and CONFLICT if checkNames would
// refuse to create it. A topic rejects publishes while it has a subscriber without a queue.
func (b *Broker) CheckAccess(ctx context.Context, queue string) error {
	n, err := b.layout.namesOf(queue)
	if err != nil {
		return nil //nolint:nilerr // ValidateName reports an invalid name
	}
	if err := b.topology.checkNames(ctx, n, n.dead, n.queue); protocol.CodeOf(err) == protocol.CodeConflict {
		return err
	}
	if !b.access.restricted.Load() {
		return nil
	}
	err = b.access.run(ctx, b.access.queueProbes(n.scoped, func(ch *amqp.Channel, exchange string) error {
		return ch.ExchangeDeclare(exchange, amqp.ExchangeFanout, true, false, false, false, nil)
	}))
	if errors.Is(err, errAccessUnknown) {
		return nil
	}
	return err
}

// sharedProbes covers the objects that every queue uses. Removing a binding needs write on its destination and then
// read on its source, so each probe relies on the permissions of the earlier ones.
func (c *accessChecker) sharedProbes() []accessProbe {
	dlx := c.layout.deadExchange()
	return append([]accessProbe{
		{configurePermission, dlx, func(ch *amqp.Channel) error {
			return ch.ExchangeDeclare(dlx, amqp.ExchangeDirect, true, false, false, false, nil)
		}},
		{writePermission, defaultExchange, func(ch *amqp.Channel) error {
			err := unbindProbe(defaultExchange, dlx)(ch)
			if isCode(err, amqp.AccessRefused) && strings.Contains(err.Error(), "'"+dlx+"'") {
				return nil // the next probe reports the refusal of the source
			}
			return err
		}},
		{readPermission, dlx, unbindProbe(defaultExchange, dlx)},
		{writePermission, dlx, unbindProbe(dlx, dlx)},
	}, absentQueueProbes(c.layout.lockQueue(names{dead: nuid.Next()}), c.layout.o.Prefix+".reading.HASH")...)
}

// queueProbes covers one queue and its topic. configure must need that permission on an exchange. It returns nil for a
// name that RabbitMQ cannot represent.
func (c *accessChecker) queueProbes(n scope.Name, configure func(ch *amqp.Channel, exchange string) error) []accessProbe {
	// No holding queue has this delay, so it stands in for the queue, which may have messages.
	absent, err := c.layout.names.Format(n.Delayed(maxTTL + 1))
	if err != nil {
		return nil
	}
	queue, _ := c.layout.names.Format(n) // valid if the holding queue's name is
	dead, _ := c.layout.names.Format(n.DeadLetters())
	dlx := c.layout.deadExchange()
	probes := append(absentQueueProbes(absent, queue+" or its .retry queues"),
		accessProbe{writePermission, dead, func(ch *amqp.Channel) error { return ch.QueueUnbind(dead, probeKey, dlx, nil) }})
	own, members, err := c.layout.exchanges(n.Topic)
	if err != nil { // the queue has no topic
		return probes
	}
	for _, name := range []string{own, members} {
		probes = append(probes,
			accessProbe{configurePermission, name, func(ch *amqp.Channel) error { return configure(ch, name) }},
			accessProbe{writePermission, name, unbindProbe(name, dlx)},
			accessProbe{readPermission, name, unbindProbe(dlx, name)})
	}
	return probes
}

// absentQueueProbes covers configure and read on a queue that must not exist. object names the queue in errors.
func absentQueueProbes(queue, object string) []accessProbe {
	return []accessProbe{
		{configurePermission, object, func(ch *amqp.Channel) error {
			_, err := ch.QueueDelete(queue, false, false, false)
			return err
		}},
		{readPermission, object, func(ch *amqp.Channel) error {
			_, err := ch.QueuePurge(queue, false)
			return err
		}},
	}
}

func unbindProbe(destination, source string) func(ch *amqp.Channel) error {
	return func(ch *amqp.Channel) error { return ch.ExchangeUnbind(destination, probeKey, source, false, nil) }
}

// run returns FORBIDDEN for the first probe that RabbitMQ refuses, or errAccessUnknown if a probe gets no reply.
func (c *accessChecker) run(ctx context.Context, probes []accessProbe) error {
	ctx, cancel := context.WithTimeout(ctx, accessTimeout)
	defer cancel()
	denied := make(chan error, 1)
	c.Running.Go(func() { // a request cannot be canceled
		defer close(denied)
		for _, p := range probes {
			err := c.links.manage(ctx, p.send)
			if isCode(err, amqp.AccessRefused) {
				denied <- c.denial(p)
				return
			}
			if err != nil && !isCode(err, amqp.NotFound) && !isCode(err, amqp.PreconditionFailed) {
				denied <- errAccessUnknown
				return
			}
		}
	})
	select {
	case err := <-denied:
		return err
	case <-ctx.Done():
		return errAccessUnknown
	}
}

// denial returns the error for a refused probe, with the pattern that grants all that Waybill needs.
func (c *accessChecker) denial(p accessProbe) error {
	pattern := "queue:|topic:|" + regexp.QuoteMeta(c.layout.o.Prefix+".")
	if p.permission == writePermission {
		pattern += "|" + regexp.QuoteMeta(defaultExchange) + "$"
	}
	return c.Errorf(protocol.CodeForbidden, "denies the user %s on %s; grant %s on ^(%s) with rabbitmqctl set_permissions", p.permission, p.object, p.permission, pattern)
}
