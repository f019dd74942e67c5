//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"

	"github.com/nats-io/nuid"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// SameBroker reports whether other connects to the same cluster and virtual host. Cluster names
// need not be unique, or equal on all nodes, so it creates an exclusive queue on b and checks for it
// on other. The prefix option is not compared, because some queue names do not include the prefix
// and would still collide.
func (b *Broker) SameBroker(ctx context.Context, other driver.Driver) (same bool, err error) {
	o, is := other.(*Broker)
	if !is || o.vhost != b.vhost {
		return false, nil
	}
	name := b.layout.o.Prefix + ".__same." + nuid.Next()
	err = b.links.manage(ctx, func(ch *amqp.Channel) error {
		if _, err := ch.QueueDeclare(name, false, true, true, false, nil); err != nil {
			return err
		}
		var found error
		same, found = o.links.isLocked(ctx, name)
		_, err := ch.QueueDelete(name, false, false, false)
		return errors.Join(found, err)
	})
	return same, b.Wrap("failed to compare with broker "+o.DisplayName, err)
}

// isLocked reports whether the queue exists and is exclusive to another connection. It tries to
// create the queue, because a node may not yet know of a queue that another node has just created.
func (l *links) isLocked(ctx context.Context, name string) (bool, error) {
	err := l.manage(ctx, func(ch *amqp.Channel) error {
		if _, err := ch.QueueDeclare(name, false, true, true, false, nil); err != nil {
			return err
		}
		_, err := ch.QueueDelete(name, false, false, false)
		return err
	})
	if isCode(err, amqp.ResourceLocked) {
		return true, nil
	}
	return false, err
}
