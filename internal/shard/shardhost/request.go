package shardhost

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
)

// Request describes a request to a shard's owner, which may be another instance. Its subject is
// the wire.OwnerSubject of Verb. Q and R are wire types, so fields may only be
// added. Handle is called only while the instance holds the shard's lease.
type Request[O Owner[O], Q, R any] struct {
	Verb   string
	Handle func(ctx context.Context, shard *Shard[O], q Q) (R, error)
}

const requestTimeout = 30 * time.Second

// SendRequest sends a request to a shard's owner and retries while the shard has none. It returns
// UNAVAILABLE if the shard stays unowned, and TIMEOUT if the owner does not reply.
func SendRequest[O Owner[O], Q, R any](ctx context.Context, h *Host[O], name string, req Request[O, Q, R], q Q) (r R, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return mesh.AwaitOwner(ctx, name, mesh.IsUnavailable, func() (R, error) {
		if shard := h.Owned.Get(name); shard != nil {
			return lease.RequireHeld(h.leases, name, req.on(shard))(ctx, q)
		}
		return mesh.Request[R](ctx, h.Conn, wire.OwnerSubject(name, req.Verb), q)
	})
}

// Broadcast sends a request to the owners of all shards and returns the replies in shard order.
func Broadcast[O Owner[O], Q, R any](ctx context.Context, h *Host[O], req Request[O, Q, R], q Q) ([]R, error) {
	return mesh.FanOut(h.Names(), func(name string) (R, error) { return SendRequest(ctx, h, name, req, q) })
}

// Endpoint is a Request with any request and reply types.
type Endpoint[O Owner[O]] interface {
	serve(e *Endpoints, shard *Shard[O])
}

func (r Request[O, Q, R]) serve(e *Endpoints, shard *Shard[O]) { ServeVerb(e, r.Verb, r.on(shard)) }

func (r Request[O, Q, R]) on(shard *Shard[O]) func(context.Context, Q) (R, error) {
	return func(ctx context.Context, q Q) (R, error) { return r.Handle(ctx, shard, q) }
}

// Names returns the names of the service's shards.
func (h *Host[O]) Names() []string { return shardmap.Names(h.o.Service, h.Total()) }

// Name returns the name of the service's i-th shard.
func (h *Host[O]) Name(i int) string { return shardmap.Name(h.o.Service, i) }
