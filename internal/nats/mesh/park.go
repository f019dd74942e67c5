package mesh

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// MaxParkedReply is the size of the largest reply that a parked request may receive or keep, in bytes.
const MaxParkedReply = 8 << 10

// Park calls wait, which waits for an event. Meanwhile the request that ctx belongs to does not count as running; see
// admission.Ticket.Park. The context of wait also ends when the endpoint is drained. Park fails only if ctx ends.
func Park(ctx context.Context, wait func(context.Context)) error {
	r, ok := ctx.Value(admittedKey{}).(*admitted)
	if !ok {
		wait(ctx)
		return nil
	}
	parked, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if e := r.endpoint; e != nil {
		defer context.AfterFunc(e.serving, func() { cancel(errInterrupted) })()
	}
	return r.ticket.Park(ctx, func() { wait(parked) })
}

// ParkDuring is like Park for send, a request that may take long. A parked request has no memory for a large reply, so
// the service withholds one. ParkDuring then calls read, which must request the same reply without a wait or a change.
func ParkDuring[R any](ctx context.Context, send, read func(context.Context) (R, error)) (reply R, err error) {
	if err := Park(ctx, func(ctx context.Context) { reply, err = send(context.WithValue(ctx, parkedKey{}, true)) }); err != nil {
		return reply, errInterrupted
	}
	if err == nil || protocol.AsError(err).Message != errLargeReply.Message {
		return reply, err
	}
	if r, ok := ctx.Value(admittedKey{}).(*admitted); ok && r.isCallerParked {
		return reply, err
	}
	return read(ctx)
}

// errLargeReply replaces a reply that exceeds MaxParkedReply. ParkDuring recognizes it by its message.
var errLargeReply = protocol.Errorf(protocol.CodePayloadTooLarge, "the reply is too large for a parked request: request it again")

// errInterrupted is the reply to a request whose handler was canceled. Requesters recognize it by its message.
var errInterrupted = protocol.Errorf(protocol.CodeTimeout, "the service stopped or ran out of time during the request, which may have taken effect: check the result, or repeat the request")

// RepeatInterrupted calls send, an idempotent request, a second time if the instance that received it stopped before it
// had a result. Another instance then receives the request.
func RepeatInterrupted[R any](send func() (R, error)) (R, error) {
	reply, err := send()
	if err == nil || protocol.AsError(err).Message != errInterrupted.Message {
		return reply, err
	}
	if again, err := send(); !IsNoResponders(err) {
		return again, err
	}
	return reply, err // the first request may have taken effect
}
