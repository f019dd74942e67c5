package mesh

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"runtime/debug"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/security/admission"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// QueueGroup is the queue group that the instances of a service share.
const QueueGroup = "q"

// Endpoint serves JSON requests on subject, load-balanced across the service's instances.
//
// A coded error from h is returned to the requester with its code. Any other error or a panic
// becomes INTERNAL. Malformed JSON yields INVALID_ARGS, and an empty body is a zero Q. An unknown
// field yields UNSUPPORTED if users may send the request, and is ignored if only services do. If the
// subject's access.Rule has an Action, each request is recorded in the audit log before the reply is sent.
//
// Each request runs in its own goroutine, once the service's admission.Budget admits it. Stop waits for
// these goroutines and cancels their context when its own context ends.
func Endpoint[Q, R any](s *Service, name, subject string, h func(ctx context.Context, q Q) (R, error)) error {
	_, err := endpoint(s, &Subscription{name: name, subject: subject, queue: QueueGroup}, handler[Q, R]{decoderFor(subject), h})
	return err
}

// NamedEndpoint is like Endpoint for the subjects that consist of prefix and one more token. It passes that
// token to h as target, which h must validate.
func NamedEndpoint[Q, R any](s *Service, name, prefix string, h func(ctx context.Context, target string, q Q) (R, error)) error {
	serve := func(ctx context.Context, q Q) (R, error) {
		m, _ := ctx.Value(requestKey{}).(*nats.Msg)
		return h(ctx, strings.TrimPrefix(m.Subject, prefix), q)
	}
	_, err := endpoint(s, &Subscription{name: name, subject: prefix + "*", queue: QueueGroup, named: true}, handler[Q, R]{decoderFor(prefix + "*"), serve})
	return err
}

// requestKey is the context key of a request to a NamedEndpoint, which has the plain subject.
type requestKey struct{}

// PrefersMinimal reports whether the request to a NamedEndpoint has the header clientwire.HeaderPrefer.
func PrefersMinimal(ctx context.Context) bool {
	m, _ := ctx.Value(requestKey{}).(*nats.Msg)
	return m != nil && m.Header.Get(clientwire.HeaderPrefer) == clientwire.PreferMinimal
}

// BroadcastEndpoint is like Endpoint, but every instance receives and replies to each request.
func BroadcastEndpoint[Q, R any](s *Service, name, subject string, h func(ctx context.Context, q Q) (R, error)) error {
	_, err := endpoint(s, &Subscription{name: name, subject: subject}, handler[Q, R]{decoderFor(subject), h})
	return err
}

// Serve is like BroadcastEndpoint for a resource that only this instance currently owns, such as a
// shard. The endpoint lasts until it is drained or the service stops.
func Serve[Q, R any](s *Service, name, subject string, h func(ctx context.Context, q Q) (R, error)) (*Subscription, error) {
	return endpoint(s, &Subscription{name: name, subject: subject, ownerOnly: true}, handler[Q, R]{decoderFor(subject), h})
}

// FunctionEndpoint is like Endpoint for the built-in function with the given namespace and id. It
// decodes the input with ReadInput, which rejects unknown fields.
func FunctionEndpoint[Q, R any](s *Service, name, namespace, id string, h func(ctx context.Context, q Q) (R, error)) error {
	decode := func(input []byte, into any) error { return ReadInput(id, input, into) }
	_, err := endpoint(s, &Subscription{name: name, subject: clientwire.FunctionSubject(namespace, id), queue: QueueGroup}, handler[Q, R]{decode, h})
	return err
}

func endpoint[Q, R any](s *Service, e *Subscription, h handler[Q, R]) (*Subscription, error) {
	rule, isPublic := access.RuleFor(e.subject)
	if check := s.o.CheckSender; check != nil && rule.Action != "" {
		h = h.after(check)
	}
	admit := func(r *admitted, m *nats.Msg) (err error) {
		var structure int64
		if isPublic {
			if structure, err = admission.Measure(m.Data, reflect.TypeFor[Q]()); err != nil {
				return err
			}
		}
		return r.ticket.Run(s.ctx, structure)
	}
	serve := func(ctx context.Context, r *admitted, m *nats.Msg, err error) {
		defer r.ticket.Leave()
		var reply R
		if err == nil {
			start := time.Now()
			reply, err = handleAndRecord(context.WithValue(ctx, admittedKey{}, r), s, rule.Action, m, h)
			e.counts.processingTime.Add(int64(time.Since(start)))
		}
		e.counts.requests.Add(1)
		if err != nil {
			e.counts.recordError(err)
			s.respondError(m, err)
			return
		}
		s.respondJSON(m, reply, r)
	}
	pool := goroutinePool{&s.requests, make(chan func())}
	spawn := func(f func()) {
		e.running.Add(1)
		pool.run(func() {
			defer e.running.Done()
			f()
		})
	}
	err := s.subscribe(e, &s.subs, func(m *nats.Msg) {
		ctx := withSender(extractTrace(s.ctx, m), m)
		if e.named {
			ctx = context.WithValue(ctx, requestKey{}, m)
		}
		switch r, err := s.budgets.enter(e, isPublic, UserOf(ctx), m); {
		case err != nil:
			s.respondError(m, err)
		case UserOf(ctx) == "": // it is never refused, so further requests must stay in the connection's buffer
			err := admit(r, m)
			spawn(func() { serve(ctx, r, m, err) })
		default:
			spawn(func() { serve(ctx, r, m, admit(r, m)) })
		}
	})
	if err != nil {
		return nil, err
	}
	return e, nil
}

// handler decodes and serves the requests of one endpoint.
type handler[Q, R any] struct {
	decode func(body []byte, into any) error
	serve  func(ctx context.Context, q Q) (R, error)
}

// after returns a handler that serves a request only if check succeeds.
func (h handler[Q, R]) after(check func(context.Context) error) handler[Q, R] {
	return handler[Q, R]{h.decode, func(ctx context.Context, q Q) (r R, err error) {
		if err := check(ctx); err != nil {
			return r, err
		}
		return h.serve(ctx, q)
	}}
}

// handle returns the decoded request and its reply. A panic is returned as an error.
func (h handler[Q, R]) handle(ctx context.Context, body []byte) (q Q, r R, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("handler panicked: %v\n%s", p, debug.Stack())
		}
	}()
	if err := h.decode(body, &q); err != nil {
		return q, r, err
	}
	bindActor(ctx, &q)
	r, err = h.serve(ctx, q)
	return q, r, err
}

// decoderFor returns the decoder for the requests on subject. A request from a user may carry a setting
// of a newer version, such as a filter of a bulk deletion, which must not be ignored. The requests with
// which a worker maintains its deliveries have no settings.
func decoderFor(subject string) func(body []byte, into any) error {
	if _, fromUsers := access.RuleFor(subject); !fromUsers || subject == clientwire.SubjectDeregister || strings.HasPrefix(subject, clientwire.SubjectRevalidate) {
		return decodeRequest
	}
	return decodeKnownFields
}

// decodeKnownFields is like decodeRequest, but returns UNSUPPORTED for an unknown field.
func decodeKnownFields(body []byte, into any) error {
	if !json.Valid(body) {
		return decodeRequest(body, into)
	}
	d := json.NewDecoder(bytes.NewReader(body))
	d.DisallowUnknownFields()
	err := d.Decode(into)
	if err == nil {
		return nil
	}
	if field, unknown := strings.CutPrefix(err.Error(), unknownFieldPrefix); unknown {
		return protocol.Errorf(protocol.CodeUnsupported, "the request has the field %.100s, which this version of Waybill does not know, and nothing was changed: "+
			"check its spelling, remove it, or upgrade the mesh (see `waybill mesh upgrade status`)", field)
	}
	return protocol.Errorf(protocol.CodeInvalidArgs, "invalid JSON request: %v", err)
}

// decodeRequest decodes a JSON request. It ignores unknown fields and accepts an empty body.
func decodeRequest(body []byte, into any) error {
	if len(body) == 0 {
		return nil
	}
	if err := json.Unmarshal(body, into); err != nil {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid JSON request: %v", err)
	}
	return nil
}

// respondError replies to m with err. An error without a code is an internal failure: it is logged,
// and the requester receives only a generic message.
func (s *Service) respondError(m *nats.Msg, err error) {
	if protocol.CodeOf(err) == "" && (errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)) {
		err = errInterrupted
	}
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
	if len(e.Message) > admission.MaxErrorBytes {
		e = protocol.Errorf(e.Code, "%s", admission.Shorten(e.Message, admission.MaxErrorBytes))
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
