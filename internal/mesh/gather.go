package mesh

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// defaultIdleTimeout is much longer than the usual gap between replies within one site.
const defaultIdleTimeout = 250 * time.Millisecond

// replyCheckInterval is how often an unanswered request is checked for whether to send it again.
const replyCheckInterval = 250 * time.Millisecond

var errReconnected = errors.New("the connection was replaced before the first reply")

// Gather sends a request to every instance and collects replies until ctx ends or none has arrived
// for idleTimeout (default 250 ms). If there are no responders, it returns no replies and no error.
// Error replies are joined into the returned error, alongside the successful replies. If ctx
// expires before the first reply, the error is TIMEOUT. The request must be idempotent, because it is
// sent again if nc reconnects before the first reply.
func Gather[R any](ctx context.Context, nc *nats.Conn, subject string, q any, idleTimeout time.Duration) ([]R, error) {
	return GatherUntil(ctx, nc, subject, q, idleTimeout, func([]R) bool { return false })
}

// GatherUntil is like Gather but returns as soon as enough reports true.
func GatherUntil[R any](ctx context.Context, nc *nats.Conn, subject string, q any, idleTimeout time.Duration, enough func([]R) bool) ([]R, error) {
	if idleTimeout <= 0 {
		idleTimeout = defaultIdleTimeout
	}
	return GatherWhile(ctx, nc, subject, q, func(replies []R) time.Duration {
		if enough(replies) {
			return 0
		}
		return idleTimeout
	})
}

// GatherWhile is like Gather but calls wait after each reply to get the timeout for the next. It
// returns when wait returns 0.
func GatherWhile[R any](ctx context.Context, nc *nats.Conn, subject string, q any, wait func([]R) time.Duration) ([]R, error) {
	body, err := json.Marshal(q)
	if err != nil {
		return nil, fmt.Errorf("failed to encode request to %s: %w", subject, err)
	}
	for {
		replies, err := gatherOnce(ctx, nc, subject, newRequest(ctx, nc, subject, body), wait)
		if !errors.Is(err, errReconnected) {
			return replies, err
		}
	}
}

// gatherOnce sends request with a new inbox, so that no instance is counted twice.
func gatherOnce[R any](ctx context.Context, nc *nats.Conn, subject string, request *nats.Msg, wait func([]R) time.Duration) ([]R, error) {
	connection := nc.Stats().Reconnects
	request.Reply = nc.NewInbox()
	sub, err := nc.SubscribeSync(request.Reply)
	if err != nil {
		return nil, requestError(subject, err)
	}
	defer sub.Unsubscribe() //nolint:errcheck // fails only if the connection is closed, which also ends the subscription
	if err := nc.PublishMsg(request); err != nil {
		return nil, requestError(subject, err)
	}
	first, err := awaitReply(ctx, sub, func() error {
		if nc.Stats().Reconnects != connection {
			return errReconnected
		}
		return nil
	})
	switch {
	case errors.Is(err, errReconnected):
		return nil, err
	case errors.Is(err, nats.ErrNoResponders):
		return nil, nil
	case err != nil:
		return nil, requestError(subject, err)
	}
	return collect(ctx, sub, first, wait)
}

// collect decodes msg, the first reply, and the replies that follow it.
func collect[R any](ctx context.Context, sub *nats.Subscription, msg *nats.Msg, wait func([]R) time.Duration) ([]R, error) {
	var (
		replies []R
		errs    []error
	)
	for idleTimeout := defaultIdleTimeout; msg != nil && !isNoRespondersStatus(msg); {
		var r R
		if err := decodeReply(msg, &r); err != nil {
			errs = append(errs, err)
		} else {
			replies = append(replies, r)
			if idleTimeout = wait(replies); idleTimeout <= 0 {
				break
			}
		}
		msg, _ = nextReply(ctx, sub, idleTimeout) // any error ends the replies
	}
	return replies, errors.Join(errs...)
}

// awaitReply waits for a reply until ctx ends. Meanwhile it calls check every replyCheckInterval, and
// returns its first error.
func awaitReply(ctx context.Context, sub *nats.Subscription, check func() error) (*nats.Msg, error) {
	for {
		msg, err := nextReply(ctx, sub, replyCheckInterval)
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return msg, err
		}
		if err := check(); err != nil {
			return nil, err
		}
	}
}

func nextReply(ctx context.Context, sub *nats.Subscription, timeout time.Duration) (*nats.Msg, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return sub.NextMsgWithContext(ctx)
}

// isNoRespondersStatus reports whether msg is the server's "no responders" status message.
func isNoRespondersStatus(msg *nats.Msg) bool {
	return len(msg.Data) == 0 && msg.Header.Get(protocol.HeaderStatus) != ""
}
