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

// Gather sends a request to every instance and collects replies until ctx ends or none has arrived
// for idleTimeout (default 250 ms). If there are no responders, it returns no replies and no error.
// Error replies are joined into the returned error, alongside the successful replies. If ctx
// expires before the first reply, the error is TIMEOUT.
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
	request := newRequest(ctx, nc, subject, body)
	request.Reply = nc.NewInbox()
	sub, err := nc.SubscribeSync(request.Reply)
	if err != nil {
		return nil, requestError(subject, err)
	}
	defer sub.Unsubscribe() //nolint:errcheck // fails only if the connection is closed, which also ends the subscription
	if err := nc.PublishMsg(request); err != nil {
		return nil, requestError(subject, err)
	}
	return collect(ctx, sub, subject, wait)
}

func collect[R any](ctx context.Context, sub *nats.Subscription, subject string, wait func([]R) time.Duration) ([]R, error) {
	var (
		replies []R
		errs    []error
	)
	idleTimeout := defaultIdleTimeout
	for first := true; ; first = false {
		msg, err := nextReply(ctx, sub, idleTimeout, first)
		switch {
		case errors.Is(err, nats.ErrNoResponders), err == nil && isNoRespondersStatus(msg):
			return replies, errors.Join(errs...)
		case err == nil:
			var r R
			if err := decodeReply(msg, &r); err != nil {
				errs = append(errs, err)
				continue
			}
			replies = append(replies, r)
			if idleTimeout = wait(replies); idleTimeout <= 0 {
				return replies, errors.Join(errs...)
			}
		case first:
			return nil, requestError(subject, err)
		default:
			return replies, errors.Join(errs...)
		}
	}
}

// nextReply waits for a reply. Only ctx limits the first reply; idleTimeout also limits later ones.
func nextReply(ctx context.Context, sub *nats.Subscription, idleTimeout time.Duration, first bool) (*nats.Msg, error) {
	if !first {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, idleTimeout)
		defer cancel()
	}
	return sub.NextMsgWithContext(ctx)
}

// isNoRespondersStatus reports whether msg is the server's "no responders" status message.
func isNoRespondersStatus(msg *nats.Msg) bool {
	return len(msg.Data) == 0 && msg.Header.Get(protocol.HeaderStatus) != ""
}
