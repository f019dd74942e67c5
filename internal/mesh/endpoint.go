package mesh

import (
	"context"
	"encoding/json"
	"fmt"
	"runtime/debug"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// QueueGroup is the queue group that the instances of a service share.
const QueueGroup = "q"

// maxConcurrent limits the concurrent requests of one endpoint. Further requests stay in the
// connection's buffer.
const maxConcurrent = 256

// Endpoint serves JSON requests on subject, load-balanced across the service's instances.
//
// A coded error from h is returned to the requester with its code. Any other error or a panic
// becomes INTERNAL. Malformed JSON yields INVALID_ARGS, unknown fields are ignored, and an empty
// body is a zero Q.
//
// Each request runs in its own goroutine, at most 256 at a time. Stop waits for these goroutines
// and cancels their context when its own context ends.
func Endpoint[Q, R any](s *Service, name, subject string, h func(ctx context.Context, q Q) (R, error)) error {
	_, err := endpoint(s, &Subscription{name: name, subject: subject, queue: QueueGroup}, h)
	return err
}

// BroadcastEndpoint is like Endpoint, but every instance receives and replies to each request.
func BroadcastEndpoint[Q, R any](s *Service, name, subject string, h func(ctx context.Context, q Q) (R, error)) error {
	_, err := endpoint(s, &Subscription{name: name, subject: subject}, h)
	return err
}

// Serve is like BroadcastEndpoint for a resource that only this instance currently owns, such as a
// shard. The endpoint lasts until it is drained or the service stops.
func Serve[Q, R any](s *Service, name, subject string, h func(ctx context.Context, q Q) (R, error)) (*Subscription, error) {
	return endpoint(s, &Subscription{name: name, subject: subject, ownerOnly: true}, h)
}

func endpoint[Q, R any](s *Service, e *Subscription, h func(ctx context.Context, q Q) (R, error)) (*Subscription, error) {
	slots := make(chan struct{}, maxConcurrent)
	err := s.subscribe(e, &s.subs, func(m *nats.Msg) {
		slots <- struct{}{}
		e.running.Add(1)
		s.requests.Go(func() {
			defer e.running.Done()
			defer func() { <-slots }()
			start := time.Now()
			reply, err := handle(withSender(extractTrace(s.ctx, m), m), m.Data, h)
			e.counts.requests.Add(1)
			e.counts.processingTime.Add(int64(time.Since(start)))
			if err != nil {
				e.counts.recordError(err)
				s.respondError(m, err)
				return
			}
			s.respondJSON(m, reply)
		})
	})
	if err != nil {
		return nil, err
	}
	return e, nil
}

func handle[Q, R any](ctx context.Context, body []byte, h func(ctx context.Context, q Q) (R, error)) (r R, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("handler panicked: %v\n%s", p, debug.Stack())
		}
	}()
	var q Q
	if len(body) > 0 {
		if err := json.Unmarshal(body, &q); err != nil {
			return r, protocol.Errorf(protocol.CodeInvalidArgs, "invalid JSON request: %v", err)
		}
	}
	bindActor(ctx, &q)
	return h(ctx, q)
}

// respondError replies to m with err. An error without a code is an internal failure: it is logged,
// and the requester receives only a generic message.
func (s *Service) respondError(m *nats.Msg, err error) {
	if protocol.CodeOf(err) == "" {
		s.o.Logger.Error("request failed", "subject", m.Subject, "error", err)
	}
	if err := m.RespondMsg(ErrorReply(err)); err != nil {
		s.o.Logger.Debug("failed to send reply", "subject", m.Subject, "error", err)
	}
}

// ErrorReply returns the reply for err, with the protocol's error body and the NATS micro error
// headers. An error without a code becomes INTERNAL, and its text is omitted.
func ErrorReply(err error) *nats.Msg {
	e := protocol.AsError(err)
	if protocol.CodeOf(err) == "" {
		e = protocol.Errorf(protocol.CodeInternal, "internal error while handling the request; see the service's log")
	}
	oneLine := strings.NewReplacer("\r", " ", "\n", " ").Replace(e.Error())
	return &nats.Msg{
		Header: nats.Header{
			protocol.HeaderServiceError:     {oneLine},
			protocol.HeaderServiceErrorCode: {strconv.Itoa(e.Code.Status())},
		},
		Data: protocol.MarshalErrorBody(e),
	}
}
