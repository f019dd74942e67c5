package mesh

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Linger is the usual Members.Linger. It is much longer than the gap between replies within one site.
const Linger = 250 * time.Millisecond

// replyCheckInterval is how often an unanswered request is checked for whether to send it again.
const replyCheckInterval = 250 * time.Millisecond

// resendDelay is how long a request on a cluster waits for a reply before it is first sent again.
const resendDelay = 2 * time.Second

// Members describes the replies that Gather expects.
type Members[R any] struct {
	// Missing describes the known members that the replies do not include. It is required.
	Missing func(replies []R) Missing
	// Timeout is how long to wait for the next reply while a member is missing.
	Timeout time.Duration
	// Linger is how long to wait for the next reply once no member is missing. It is for instances that are in no
	// list, such as registries and gateways.
	Linger time.Duration
	// Roster, which is optional, avoids most of those waits. Identify returns the instance of a reply, if replies name one.
	Roster   *Roster
	Identify func(reply R) string
}

// Missing describes the members that did not reply in time. Their contents are neither listed nor counted.
type Missing []string

// Err returns UNAVAILABLE if any member is missing.
func (m Missing) Err() error {
	if len(m) == 0 {
		return nil
	}
	return protocol.Errorf(protocol.CodeUnavailable, "%s (try again, or run `waybill mesh stats` to see which services are running)", strings.Join(m, "; "))
}

// AllShards expects replies that cover every shard of a service.
func AllShards[R wire.ShardReply](service string, timeout time.Duration) Members[R] {
	return Members[R]{Timeout: timeout, Missing: func(replies []R) Missing {
		switch n, total := wire.MissingShards(replies); {
		case len(replies) == 0:
			return Missing{"the " + service + " service is unavailable"}
		case n > 0:
			return Missing{fmt.Sprintf("the %s service did not respond for %d of its %d shards", service, n, total)}
		}
		return nil
	}}
}

// AtLeast expects n replies.
func AtLeast[R any](n int, timeout time.Duration) Members[R] {
	return Members[R]{Timeout: timeout, Missing: func(replies []R) Missing {
		if len(replies) < n {
			return Missing{fmt.Sprintf("%d of %d instances did not respond", n-len(replies), n)}
		}
		return nil
	}}
}

// Gather sends a request to every instance, and returns the replies and the members that are missing from them. If
// there are no responders, every member is missing and the error is nil. If ctx expires before the first reply, the
// error is TIMEOUT. Error replies are joined into the error, alongside the other replies. The request must be
// idempotent, because it is sent again like that of Query until the first reply arrives.
func Gather[R any](ctx context.Context, nc *nats.Conn, subject string, q any, members Members[R]) ([]R, Missing, error) {
	replies, err := gather(ctx, nc, subject, q, members)
	return replies, members.Missing(replies), err
}

func gather[R any](ctx context.Context, nc *nats.Conn, subject string, q any, members Members[R]) ([]R, error) {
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
	isCutShort := false
	defer func() {
		if isCutShort {
			members.Roster.watch(sub, members.Linger)
		} else {
			_ = sub.Unsubscribe() // fails only if the connection is closed, which also ends the subscription
		}
	}()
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
	var replies []R
	if replies, isCutShort, err = collect(ctx, sub, first, members); !isCutShort {
		members.remember(replies)
	}
	return replies, err
}

// collect decodes first and the later replies to the same copy of the request. It reports whether the roster has ended the wait.
func collect[R any](ctx context.Context, sub *nats.Subscription, first *nats.Msg, members Members[R]) (replies []R, isCutShort bool, _ error) {
	var errs []error
	for msg := first; msg != nil && !isNoRespondersStatus(msg); {
		var r R
		if err := decodeReply(msg, &r); err == nil {
			replies = append(replies, r)
		} else if !slices.ContainsFunc(errs, func(other error) bool { return other.Error() == err.Error() }) {
			errs = append(errs, err)
		}
		idleTimeout := members.Timeout
		if len(members.Missing(replies)) == 0 {
			if members.isComplete(replies) {
				return replies, true, errors.Join(errs...)
			}
			idleTimeout = members.Linger
		} else if len(errs) > 0 { // the failed member stays missing
			idleTimeout = min(idleTimeout, Linger)
		}
		if idleTimeout <= 0 {
			break
		}
		msg, _ = nextReply(ctx, sub, idleTimeout) // any error ends the replies
		for msg != nil && msg.Subject != first.Subject {
			msg, _ = nextReply(ctx, sub, idleTimeout)
		}
	}
	return replies, false, errors.Join(errs...)
}

// resendUntilReply calls send and returns the first reply on sub. It calls send again after a reconnect
// and, on a cluster, after 2, 4, 8 and so on seconds without a reply.
func resendUntilReply(ctx context.Context, nc *nats.Conn, sub *nats.Subscription, send func() error) (*nats.Msg, error) {
	return awaitResponders(ctx, nc, func() (*nats.Msg, error) { return resendWhileSilent(ctx, nc, sub, send) })
}

func resendWhileSilent(ctx context.Context, nc *nats.Conn, sub *nats.Subscription, send func() error) (*nats.Msg, error) {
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
