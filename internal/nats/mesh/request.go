package mesh

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Request sends a request to one instance and decodes the reply. It returns UNAVAILABLE if there
// are no responders or no connection, TIMEOUT if ctx's deadline passes, and ctx's error if ctx is
// canceled. An error reply is returned as a *protocol.Error.
func Request[R any](ctx context.Context, nc *nats.Conn, subject string, q any) (R, error) {
	return exchange[R](ctx, nc, subject, q, func(request *nats.Msg) (*nats.Msg, error) {
		return awaitResponders(ctx, nc, func() (*nats.Msg, error) { return nc.RequestMsgWithContext(ctx, request) })
	})
}

// Query is like Request, for a request that changes nothing. On a cluster, the request or its reply can
// be lost with a node. Query therefore sends the request again after a reconnect, and after 2, 4, 8 and
// so on seconds without a reply. It accepts the reply to any copy, because the service may only be slow.
// It also applies RepeatInterrupted.
func Query[R any](ctx context.Context, nc *nats.Conn, subject string, q any) (R, error) {
	return RepeatInterrupted(func() (R, error) { return query[R](ctx, nc, subject, q) })
}

func query[R any](ctx context.Context, nc *nats.Conn, subject string, q any) (R, error) {
	if nc.ConnectedClusterName() == "" && nc.IsConnected() {
		return Request[R](ctx, nc, subject, q)
	}
	return exchange[R](ctx, nc, subject, q, func(request *nats.Msg) (*nats.Msg, error) {
		request.Reply = nc.NewInbox()
		sub, err := nc.SubscribeSync(request.Reply)
		if err != nil {
			return nil, err
		}
		defer sub.Unsubscribe() //nolint:errcheck // fails only if the connection is closed, which also ends the subscription
		return resendUntilReply(ctx, nc, sub, func() error { return nc.PublishMsg(request) })
	})
}

// exchange encodes q, passes the request to send, and decodes the reply that send returns.
func exchange[R any](ctx context.Context, nc *nats.Conn, subject string, q any, send func(*nats.Msg) (*nats.Msg, error)) (r R, _ error) {
	body, err := json.Marshal(q)
	if err != nil {
		return r, fmt.Errorf("failed to encode request to %s: %w", subject, err)
	}
	msg, err := send(newRequest(ctx, nc, subject, body))
	if err != nil {
		return r, requestError(subject, err)
	}
	err = decodeReply(msg, &r)
	return r, err
}

func requestError(subject string, err error) error {
	switch {
	case errors.Is(err, nats.ErrNoResponders):
		return noRespondersError{
			error:       protocol.Errorf(protocol.CodeUnavailable, "no responders on %s (check that the mesh is running and the service is ready)", subject),
			undelivered: true,
		}
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, nats.ErrTimeout):
		if rule, _ := access.RuleFor(subject); rule.Action != "" { // the audit log records the requests that change something
			return protocol.Errorf(protocol.CodeTimeout, "request on %s timed out, and its outcome is unknown: check the result before you repeat it", subject)
		}
		return protocol.Errorf(protocol.CodeTimeout, "request on %s timed out", subject)
	case errors.Is(err, nats.ErrMaxPayload):
		return protocol.Errorf(protocol.CodePayloadTooLarge, "request on %s exceeds the NATS max_payload; reduce its size or raise max_payload", subject)
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("request on %s: %w", subject, err)
	default:
		return noRespondersError{error: protocol.Errorf(protocol.CodeUnavailable, "failed to send request on %s: %v", subject, err)}
	}
}

// noRespondersError marks a request that reached no service.
type noRespondersError struct {
	error

	undelivered bool // confirmed by NATS
}

func (n noRespondersError) Unwrap() error { return n.error }

// IsNoResponders reports whether err means that a request reached no service, as opposed to
// receiving an error reply.
func IsNoResponders(err error) bool {
	_, is := errors.AsType[noRespondersError](err)
	return is
}

// IsUndelivered reports whether NATS confirmed that a request had no subscriber, which proves that
// it had no effect. Unlike IsNoResponders, it is false if the connection closed before the reply.
func IsUndelivered(err error) bool {
	n, _ := errors.AsType[noRespondersError](err)
	return n.undelivered
}

// Bytes is a reply that Endpoint sends, and Request returns, without JSON encoding. It suits binary
// data that could exceed the NATS max_payload in base64.
type Bytes []byte

func encodeReply(reply any) ([]byte, error) {
	if raw, ok := reply.(Bytes); ok {
		return raw, nil
	}
	return json.Marshal(reply)
}

// decodeReply decodes a reply into r, or returns the error that the reply carries.
func decodeReply(msg *nats.Msg, r any) error {
	if err := replyError(msg); err != nil {
		return err
	}
	if raw, ok := r.(*Bytes); ok {
		*raw = msg.Data
		return nil
	}
	if err := json.Unmarshal(msg.Data, r); err != nil {
		return protocol.Errorf(protocol.CodeInternal, "invalid JSON reply from %s: %v", msg.Subject, err)
	}
	return nil
}

// replyError returns the error that a reply carries, or nil. Waybill services send the code in the
// body; a stock NATS micro service sends only error headers.
func replyError(msg *nats.Msg) error {
	if e := protocol.ParseErrorBody(msg.Data); e != nil {
		return e
	}
	if text := msg.Header.Get(protocol.HeaderServiceError); text != "" {
		return protocol.Errorf(protocol.CodeInternal, "%s (%s)", text, msg.Header.Get(protocol.HeaderServiceErrorCode))
	}
	return nil
}
