package shardhost

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/lease"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Request describes a request to a shard's owner, which may be another instance. Its subject is
// HostOptions.ShardSubject + <shard> + "." + Verb. Q and R are wire types, so fields may only be
// added. Handle is called only while the instance holds the shard's lease.
type Request[O Owner[O], Q, R any] struct {
	Verb   string
	Handle func(ctx context.Context, shard *Shard[O], q Q) (R, error)
}

const (
	requestTimeout = 30 * time.Second
	// A shard that loses its owner gets a new one within a few seconds. Until then requests have no
	// responders, so retrying them is safe.
	requestRetryInterval = 100 * time.Millisecond
	maxRequestAttempts   = 100
)

// SendRequest sends a request to a shard's owner and retries while the shard has none. It returns
// UNAVAILABLE if the shard stays unowned, and TIMEOUT if the owner does not reply.
func SendRequest[O Owner[O], Q, R any](ctx context.Context, h *Host[O], name string, req Request[O, Q, R], q Q) (r R, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	ticker := time.NewTicker(requestRetryInterval)
	defer ticker.Stop()
	for range maxRequestAttempts {
		if shard := h.Owned.Get(name); shard != nil {
			r, err = handlerOf(h, shard, req)(ctx, q)
		} else {
			r, err = mesh.Request[R](ctx, h.Conn, h.subjectOf(name, req.Verb), q)
		}
		if protocol.CodeOf(err) != protocol.CodeUnavailable {
			return r, err
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return r, err
		}
	}
	return r, protocol.Errorf(protocol.CodeUnavailable, "no %s instance owns shard %s; check that the service is running", h.o.Service, name)
}

// Broadcast sends a request to the owners of all shards and returns the replies in shard order.
func Broadcast[O Owner[O], Q, R any](ctx context.Context, h *Host[O], req Request[O, Q, R], q Q) ([]R, error) {
	replies := make([]R, h.Total())
	group, ctx := errgroup.WithContext(ctx)
	for i := range replies {
		group.Go(func() (err error) {
			replies[i], err = SendRequest(ctx, h, h.Name(i), req, q)
			return err
		})
	}
	return replies, group.Wait()
}

// Serve subscribes to requests from other instances for a shard that is open on this instance.
func Serve[O Owner[O], Q, R any](h *Host[O], shard *Shard[O], req Request[O, Q, R]) (*mesh.Subscription, error) {
	return mesh.Serve(h.Mesh, "ledger-"+req.Verb, h.subjectOf(shard.Name(), req.Verb), handlerOf(h, shard, req))
}

// handlerOf returns the handler of req for an open shard. The handler returns UNAVAILABLE if the shard
// may have a newer owner.
func handlerOf[O Owner[O], Q, R any](h *Host[O], shard *Shard[O], req Request[O, Q, R]) func(context.Context, Q) (R, error) {
	return lease.RequireHeld(h.leases, shard.Name(), func(ctx context.Context, q Q) (R, error) { return req.Handle(ctx, shard, q) })
}

// Name returns the name of the service's i-th shard.
func (h *Host[O]) Name(i int) string { return shardmap.Name(h.o.Service, i) }

func (h *Host[O]) subjectOf(name, verb string) string { return h.o.ShardSubject + name + "." + verb }
