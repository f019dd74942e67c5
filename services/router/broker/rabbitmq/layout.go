//go:build !no_rabbitmq

package rabbitmq

import (
	"sync/atomic"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// layout computes the names, queue arguments and message properties that Waybill uses on a broker. It sends no
// requests.
type layout struct {
	o     options
	names scope.AMQP
	// isVersion4 reports whether the node that declares queues runs RabbitMQ 4 or later. Its quorum
	// queues have a default delivery limit.
	isVersion4 atomic.Bool
	frameSize  atomic.Int64 // the negotiated frame_max in bytes, or 0 if there is none
}

// names holds a queue's broker-independent name (ledger) and its names on the broker.
type names struct {
	ledger, queue, dead string
	scoped              scope.Name
}

// namesOf returns the names of a queue, given its broker-independent name.
func (l *layout) namesOf(queue string) (names, error) {
	n, err := scope.Ledger{}.Parse(queue)
	if err != nil {
		return names{}, err
	}
	name := names{ledger: queue, scoped: n}
	if name.queue, err = l.names.Format(n); err != nil {
		return names{}, err
	}
	name.dead, err = l.names.Format(n.DeadLetters())
	return name, err
}

// exchanges returns a topic's two exchanges: the one that is published to and the one that
// subscriber queues are bound to.
func (l *layout) exchanges(topic string) (own, members string, err error) {
	own, err = l.names.Format(scope.TopicName(topic))
	return own, l.o.Prefix + "." + topic + ".exchange", err
}

// deadExchange returns the name of the dead-letter exchange, which routes by dead-letter queue
// name.
func (l *layout) deadExchange() string { return l.o.Prefix + ".dlx" }

// queueArgs returns the arguments of a main queue. Messages that the broker drops because of an
// operator's policy are dead-lettered, and a full queue rejects publishes.
func (l *layout) queueArgs(n names, d driver.QueueSpec) amqp.Table {
	args := amqp.Table{argumentDLX: l.deadExchange(), argumentDLKey: n.dead, argumentOverflow: "reject-publish"}
	if d.MaxPriority > 0 {
		args[argumentType], args[argumentPriority] = typeClassic, int64(d.MaxPriority)
		return args
	}
	args[argumentType] = typeQuorum
	// A crash during the deletion of a queue with this strategy can disable RabbitMQ.
	// See docs/design/broker-behavior.md#at-least-once-dead-lettering.
	if scope.ExecutionOf(n.ledger) == "" {
		args[argumentStrategy] = atLeastOnce
	}
	l.disableDeliveryLimit(args)
	if d.FIFO {
		args[argumentSingle] = true
	}
	return args
}

// deadArgs returns the arguments of a dead-letter queue.
func (l *layout) deadArgs() amqp.Table {
	args := amqp.Table{argumentType: typeQuorum}
	l.disableDeliveryLimit(args)
	return args
}

// disableDeliveryLimit removes the broker's default delivery limit, because Waybill counts attempts
// itself.
func (l *layout) disableDeliveryLimit(args amqp.Table) {
	if l.isVersion4.Load() {
		args[argumentLimit] = int64(-1)
	}
}
