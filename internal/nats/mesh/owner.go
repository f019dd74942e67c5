package mesh

import (
	"cmp"
	"context"
	"errors"
	"slices"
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
	// During a long request, a shard's owner must claim the shard at every claimInterval, within claimTimeout.
	claimInterval = time.Second
	claimTimeout  = 4 * time.Second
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

// SilentShards returns those of shards that no instance claims, because they have no owner or their owner hangs. It
// takes 7.5 s unless the result is empty.
func SilentShards(ctx context.Context, nc *nats.Conn, shards ...string) []string {
	// Early attempts find a shard that was being handed over, and late ones a busy owner.
	for timeout := claimInterval / 2; len(shards) > 0 && timeout <= claimTimeout; timeout *= 2 {
		attempt, cancel := context.WithTimeout(ctx, timeout)
		_, shards, _ = Gather(attempt, nc, wire.OpReady.Subject, protocol.Empty{}, Members[wire.Ready]{Timeout: timeout, Missing: func(replies []wire.Ready) Missing {
			return slices.DeleteFunc(slices.Clone(shards), func(shard string) bool {
				return slices.ContainsFunc(replies, func(r wire.Ready) bool { return slices.Contains(r.Shards, shard) })
			})
		}})
		if len(shards) > 0 {
			<-attempt.Done()
		}
		cancel()
	}
	return shards
}

// WhileOwned calls send, a request to a shard that changes nothing but may take any time. If the shard becomes silent
// (see SilentShards), WhileOwned cancels the request and returns the error of a request without responders.
func WhileOwned[R any](ctx context.Context, nc *nats.Conn, shard string, send func(context.Context) (R, error)) (R, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	var probes sync.WaitGroup
	defer probes.Wait()
	defer cancel(nil)
	probes.Go(func() {
		for Sleep(ctx, claimInterval) && len(SilentShards(ctx, nc, shard)) == 0 {
		}
		cancel(noRespondersError{protocol.Errorf(protocol.CodeUnavailable, "the owner of shard %s does not respond", shard), true})
	})
	reply, err := send(ctx)
	if cause := context.Cause(ctx); err != nil && IsUndelivered(cause) {
		err = cause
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
