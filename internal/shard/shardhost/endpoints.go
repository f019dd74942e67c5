package shardhost

import (
	"cmp"
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/wire"
)

// Endpoints holds the subscriptions of one open shard of any service. They must be drained when the shard closes.
// Otherwise both this instance and the next owner would reply to a request.
type Endpoints struct {
	Service *mesh.Service
	Leases  *lease.Manager
	Shard   string
	// Err is the first error from adding a subscription.
	Err error

	subs []*mesh.Subscription
}

// ServeVerb subscribes h to the shard's requests for verb. h is called only while this instance holds the lease.
func ServeVerb[Q, R any](e *Endpoints, verb string, h func(context.Context, Q) (R, error)) {
	e.Add(mesh.Serve(e.Service, verb+"-"+e.Shard, wire.OwnerSubject(e.Shard, verb), lease.RequireHeld(e.Leases, e.Shard, h)))
}

// Raw subscribes h to one of the shard's subjects. It uses no queue group, because a shard has one owner and NATS
// reports "no responders" only to a plain subscription.
func (e *Endpoints) Raw(name, subject string, h nats.MsgHandler) {
	e.Add(e.Service.Raw(name+"-"+e.Shard, subject, "", h))
}

// Add records the result of subscribing.
func (e *Endpoints) Add(sub *mesh.Subscription, err error) {
	if e.Err = cmp.Or(e.Err, err); err == nil {
		e.subs = append(e.subs, sub)
	}
}

// Drain ends the subscriptions, and waits for the requests that were already received. It may be called repeatedly.
func (e *Endpoints) Drain(ctx context.Context) error { return mesh.DrainAll(ctx, e.subs) }
