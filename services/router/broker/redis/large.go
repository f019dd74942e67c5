//go:build !no_redis

package redis

import (
	"context"
	"net"
	"strings"

	client "github.com/redis/go-redis/v9"
)

// safeSize is the size up to which every server accepts a message. The lowest value of both proto-max-bulk-len and
// client-query-buffer-limit is 1 MiB, and the latter also counts the command and the channel.
const safeSize = 1<<20 - 4<<10

// isLarge reports whether Redis may refuse o for its size, and then close the connection.
func isLarge(o outgoing) bool { return len(o.body) > safeSize }

// isTooLarge reports whether Redis has refused an argument that exceeds proto-max-bulk-len.
func isTooLarge(err error) bool {
	return isServerError(err) && strings.Contains(err.Error(), "invalid bulk length")
}

// publishLarge publishes o on its own connection, so that a refusal affects no other message.
func (b *Broker) publishLarge(ctx context.Context, o *outgoing) error {
	opts := b.optionsOf(b.Endpoints.Current())
	dial := opts.Dialer
	if dial == nil {
		dial = client.NewDialer(opts)
	}
	opts.MinIdleConns = 0
	opts.Dialer = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return replyConn{conn}, nil
	}
	c := client.NewClient(opts)
	defer c.Close() //nolint:errcheck // the reply has been read
	return c.Publish(ctx, o.channel, o.body).Err()
}

// replyConn hides write errors, so that the client library reads the reply. Redis refuses an argument by its declared
// length, and closes the connection before the rest is written. If there is no reply, the read fails instead.
type replyConn struct{ net.Conn }

func (c replyConn) Write(p []byte) (int, error) {
	c.Conn.Write(p) //nolint:errcheck // see the type's comment
	return len(p), nil
}
