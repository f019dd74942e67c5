package mesh

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// defaultIdleTimeout is much longer than the usual gap between replies within one site.
const defaultIdleTimeout = 250 * time.Millisecond

// replyCheckInterval is how often an unanswered request is checked for whether to send it again.
const replyCheckInterval = 250 * time.Millisecond

// resendDelay is how long a request on a cluster waits for a reply before it is first sent again.
const resendDelay = 2 * time.Second

// Gather sends a request to every instance and collects replies until ctx ends or none has arrived
// for idleTimeout (default 250 ms). If there are no responders, it returns no replies and no error.
// Error replies are joined into the returned error, alongside the successful replies. If ctx
// expires before the first reply, the error is TIMEOUT. The request must be idempotent, because it is
// sent again like that of Query until the first reply arrives.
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
	// Each copy of the request has its own reply subject, so that no instance is counted twice.
	request, inbox, copies := newRequest(ctx, nc, subject, body), nc.NewInbox()+".", 0
	sub, err := nc.SubscribeSync(inbox + "*")
	if err != nil {
		return nil, requestError(subject, err)
	}
	defer sub.Unsubscribe() //nolint:errcheck // fails only if the connection is closed, which also ends the subscription
	first, err := resendUntilReply(ctx, nc, sub, func() error {
		copies++
		request.Reply = inbox + strconv.Itoa(copies)
		return nc.PublishMsg(request)
	})
	switch {
	case errors.Is(err, nats.ErrNoResponders):
		return nil, nil
	case err != nil:
		return nil, requestError(subject, err)
	}
	return collect(ctx, sub, first, wait)
}

// collect decodes first and the later replies to the same copy of the request.
func collect[R any](ctx context.Context, sub *nats.Subscription, first *nats.Msg, wait func([]R) time.Duration) ([]R, error) {
	var (
		replies []R
		errs    []error
	)
	for msg, idleTimeout := first, defaultIdleTimeout; msg != nil && !isNoRespondersStatus(msg); {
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
		for msg != nil && msg.Subject != first.Subject {
			msg, _ = nextReply(ctx, sub, idleTimeout)
		}
	}
	return replies, errors.Join(errs...)
}

// resendUntilReply calls send and returns the first reply on sub. It calls send again after a reconnect
// and, on a cluster, after 2, 4, 8 and so on seconds without a reply.
func resendUntilReply(ctx context.Context, nc *nats.Conn, sub *nats.Subscription, send func() error) (*nats.Msg, error) {
	began, connection, due := time.Now(), nc.Stats().Reconnects, resendDelay
	err := send()
	for err == nil {
		if msg, err := nextReply(ctx, sub, replyCheckInterval); !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return msg, err
		}
		switch current := nc.Stats().Reconnects; {
		case current != connection:
			connection, err = current, send()
		case time.Since(began) >= due && nc.ConnectedClusterName() != "":
			due, err = 2*due, send()
		}
	}
	return nil, err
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
