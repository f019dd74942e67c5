package mesh

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// ownerWait is how long a request waits for a shard to get a new owner, which takes a few seconds.
	ownerWait          = 15 * time.Second
	ownerRetryInterval = 50 * time.Millisecond
)

// RequestOwner sends a request to the owner of a shard, and waits while the shard has none. It never sends a request
// again that may have been received, so the request need not be idempotent.
func RequestOwner[R any](ctx context.Context, nc *nats.Conn, shard, verb string, q any) (R, error) {
	return AwaitOwner(ctx, shard, IsUndelivered, func() (R, error) { return Request[R](ctx, nc, wire.OwnerSubject(shard, verb), q) })
}

// QueryOwner is like RequestOwner for an idempotent request, which it also sends again after UNAVAILABLE.
func QueryOwner[R any](ctx context.Context, nc *nats.Conn, shard, verb string, q any) (R, error) {
	return AwaitOwner(ctx, shard, IsUnavailable, func() (R, error) { return Query[R](ctx, nc, wire.OwnerSubject(shard, verb), q) })
}

// AwaitOwner calls send, a request to a shard, again while its error is retryable. It returns the last error when ctx
// ends or after 15 s.
func AwaitOwner[R any](ctx context.Context, shard string, retryable func(error) bool, send func() (R, error)) (R, error) {
	deadline := time.Now().Add(ownerWait)
	reply, err := send()
	for err != nil && retryable(err) && time.Now().Before(deadline) && Sleep(ctx, ownerRetryInterval) {
		reply, err = send()
	}
	if err != nil && retryable(err) && errors.Is(context.Cause(ctx), errInterrupted) {
		return reply, errInterrupted
	}
	if IsUndelivered(err) {
		err = protocol.Errorf(protocol.CodeUnavailable, "no instance owns shard %s: check the services with `waybill mesh stats`", shard)
	}
	return reply, err
}

// IsUnavailable reports whether err has the code UNAVAILABLE.
func IsUnavailable(err error) bool { return protocol.CodeOf(err) == protocol.CodeUnavailable }

// FanOut calls request for all members concurrently and waits for them. It returns the replies in the order of
// members, and the first error in that order.
func FanOut[M, R any](members []M, request func(M) (R, error)) ([]R, error) {
	replies, errs := make([]R, len(members)), make([]error, len(members))
	var requests sync.WaitGroup
	for i, member := range members {
		requests.Go(func() { replies[i], errs[i] = request(member) })
	}
	requests.Wait()
	return replies, cmp.Or(errs...)
}
