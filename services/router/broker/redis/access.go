//go:build !no_redis

package redis

import (
	"context"
	"strings"

	client "github.com/redis/go-redis/v9"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// isDenied reports whether the user's ACL refuses a command or its channel.
func isDenied(err error) bool { return isServerError(err) && strings.HasPrefix(err.Error(), "NOPERM") }

// channelError returns the FORBIDDEN error for a channel that Redis has denied with err.
func (b *Broker) channelError(channel string, err error) error {
	return b.Errorf(protocol.CodeForbidden, "denied access to the channel %s (%v); grant it with ACL SETUSER", channel, err)
}

// CheckAccess returns FORBIDDEN if the user may not subscribe to the channel of a subscriber's queue.
func (b *Broker) CheckAccess(ctx context.Context, queue string) error {
	topic := scope.SubscribedTopic(queue)
	if topic == "" || b.Unavailable() != nil {
		return nil //nolint:nilerr // an outage does not deny access
	}
	if err := b.trySubscriber(ctx, (*client.PubSub).Subscribe, b.channelOf(topic)); isDenied(err) {
		return b.channelError(b.channelOf(topic), err)
	}
	return nil
}

// checkCommands returns Redis's error for the first command that the driver needs and the user may not run. Redis checks
// a command before its channel, so the user needs no access to the channel that this method uses.
func (b *Broker) checkCommands(ctx context.Context) error {
	channel := b.channelPrefix + "waybill:permission-check"
	for _, err := range []error{
		b.client().Publish(ctx, channel, "").Err(),
		b.trySubscriber(ctx, (*client.PubSub).Subscribe, channel),
		b.trySubscriber(ctx, (*client.PubSub).Unsubscribe, channel),
	} {
		if isDenied(err) && strings.Contains(err.Error(), "permissions to run") {
			return err
		}
	}
	return nil
}

// trySubscriber sends one command on a new subscriber connection and returns the error of its reply.
func (b *Broker) trySubscriber(ctx context.Context, send func(*client.PubSub, context.Context, ...string) error, channel string) error {
	conn := b.client().Subscribe(ctx)
	defer conn.Close() //nolint:errcheck // the reply has been read
	if err := send(conn, ctx, channel); err != nil {
		return err
	}
	_, err := conn.ReceiveTimeout(ctx, requestTimeout)
	return err
}
