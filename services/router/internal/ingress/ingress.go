// Package ingress validates publishes and passes each to its shard, or to the router that owns it.
package ingress

import (
	"log/slog"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// Subject tokens of the publishes that are forwarded to a shard's owner.
const (
	verbQueue   = "pub"   // followed by the execution and the route
	verbTopic   = "topic" // followed by the topic
	verbJob     = "job"   // followed by the namespace and the named queue
	verbEnqueue = "enqueue"
	verbData    = "data"
)

// Shard is a shard that this router owns. Its methods must be safe for concurrent use.
type Shard interface {
	// Submit passes a copy of r to the shard, which replies to the publisher. If it returns an
	// error, the caller must reply.
	Submit(r *publish.Request) error
	// RecordRejection records the producer's sequence number of a publish that was refused with
	// err, so that the producer's next publish does not appear to be out of order.
	RecordRejection(to *publish.Route, stamp clientwire.PublishStamp, err error)
	// StorageFull reports whether the shard cannot commit because its storage is full.
	StorageFull() bool
}

// Conn is the NATS connection on which publishes are forwarded.
type Conn interface {
	publish.Sender
	IsConnected() bool
}

// Leases is the part of lease.Manager that this package uses.
type Leases interface {
	// LeaseState returns the state of this router's lease on a shard.
	LeaseState(shard string) lease.State
}

// Definitions holds the definitions of the named queues. *workers.Definitions implements it.
type Definitions interface {
	shardenv.Definitions
	// NamespaceOf returns the namespace of a job that names none.
	NamespaceOf(name string) (string, error)
}

// Options configures an Ingress. All fields except Tracer are required.
type Options struct {
	Conn        Conn
	Replier     *publish.Replier
	Log         *slog.Logger
	Tracer      *tracing.Tracer
	Definitions Definitions
	Leases      Leases
	// MaxPayload limits the payload size.
	MaxPayload PayloadLimit
	// ProbeInbox, followed by a shard name, is the reply subject of a probe, which checks that the
	// shard has an owner. The caller must pass the replies to HandleProbeReply.
	ProbeInbox string
	// User returns the record of a user. It is called for each message whose destination NATS permissions cannot check.
	User func(name string) (*wire.User, error)
}

// Ingress routes publishes to shards. It is safe for concurrent use.
type Ingress struct {
	opts     Options
	targets  atomic.Pointer[[]*target]
	draining atomic.Bool
}

// target is one shard of the mesh, whether this router or another one owns it.
type target struct {
	name      string
	index     int
	local     atomic.Pointer[Shard] // nil unless this router owns the shard
	forwarded forwardedPublishes
}

// subject returns the subject for sending verb to the shard's owner.
func (t *target) subject(verb string) string {
	return wire.SubjectRouterShard + t.name + "." + verb
}

// Endpoint is a subscription that the router must serve. Calls of Handle must not overlap.
type Endpoint struct {
	Name, Subject string
	Handle        nats.MsgHandler
}

// New returns an ingress. Call SetShards before serving its endpoints.
func New(o Options) *Ingress { return &Ingress{opts: o} }

// SetShards sets the names of all shards of the mesh, by index. Only the first call has an effect.
func (in *Ingress) SetShards(names []string) {
	all := make([]*target, len(names))
	for i, name := range names {
		all[i] = &target{name: name, index: i}
	}
	in.targets.CompareAndSwap(nil, &all)
}

func (in *Ingress) allTargets() []*target { return *in.targets.Load() }

// targetOf returns the shard to which hash assigns name.
func (in *Ingress) targetOf(hash func(name string, shards int) int, name string) *target {
	all := in.allTargets()
	return all[hash(name, len(all))]
}

// Attach directs a shard's publishes to shard until detach is called. It fails the publishes that
// were forwarded to the previous owner.
func (in *Ingress) Attach(index int, shard Shard) (detach func()) {
	t := in.allTargets()[index]
	in.failForwarded(t)
	t.forwarded.markOwned()
	t.local.Store(&shard)
	return func() { t.local.CompareAndSwap(&shard, nil) }
}

// Drain makes the ingress refuse all further publishes.
func (in *Ingress) Drain() { in.draining.Store(true) }

// Draining reports whether Drain has been called.
func (in *Ingress) Draining() bool { return in.draining.Load() }

// PublicEndpoints returns the endpoints that accept publishes for any shard. All routers must serve
// them in one queue group.
func (in *Ingress) PublicEndpoints() []Endpoint {
	newHandler := func(prefix, verb string) *handler { return in.newHandler(prefix, verb, true) }
	return []Endpoint{
		{"publish-queue", clientwire.SubjectPublishQueue + ">", newHandler(clientwire.SubjectPublishQueue, verbQueue).handlePublish},
		{"publish-topic", clientwire.SubjectPublishTopic + ">", newHandler(clientwire.SubjectPublishTopic, verbTopic).handlePublish},
		{"publish-job", clientwire.SubjectPublishJob + ">", newHandler(clientwire.SubjectPublishJob, verbJob).handlePublish},
		{"enqueue", clientwire.FunctionSubject(protocol.DefaultNamespace, protocol.FunctionEnqueue), newHandler("", verbEnqueue).handleCalls(parseEnqueueCall)},
		{"publish-data", clientwire.FunctionSubject("*", clientwire.FunctionPublish), newHandler("", verbData).handleCalls(parsePublishCall)},
	}
}

// ShardEndpoints returns the endpoints for the publishes that are addressed to a shard's owner.
// Without the lease they drop publishes and do not reply: the new owner may have received and stored
// the same publishes, so "not stored" could be false.
func (in *Ingress) ShardEndpoints(index int, shard Shard) []Endpoint {
	t := in.allTargets()[index]
	forwarded := func(name, verb string) Endpoint {
		h := in.newHandler(t.subject(verb)+".", verb, false)
		return Endpoint{name, h.prefix + ">", h.handlePublish}
	}
	stamped := func(name, plainSubject, verb string) Endpoint {
		h := in.newHandler(clientwire.ShardSubject(index, plainSubject), verb, false)
		return Endpoint{name, h.prefix + ">", func(m *nats.Msg) { h.handleShardMessage(t, shard, m) }}
	}
	all := []Endpoint{
		forwarded("publish", verbQueue),
		forwarded("topic", verbTopic),
		forwarded("job", verbJob),
		{"enqueue", t.subject(verbEnqueue), in.newHandler("", verbEnqueue, false).handleCalls(parseEnqueueCall)},
		{"data", t.subject(verbData), in.newHandler("", verbData, false).handleCalls(parsePublishCall)},
		stamped("shard-queue", clientwire.SubjectPublishQueue, verbQueue),
		stamped("shard-topic", clientwire.SubjectPublishTopic, verbTopic),
		stamped("shard-job", clientwire.SubjectPublishJob, verbJob),
	}
	for i, e := range all {
		var gate leaseGate
		all[i].Handle = func(m *nats.Msg) {
			if !in.awaitLease(&gate, t, shard) {
				in.opts.Replier.Drop()
				return
			}
			e.Handle(m)
		}
	}
	return all
}

func (in *Ingress) newHandler(prefix, verb string, canForward bool) *handler {
	h := &handler{Ingress: in, prefix: prefix, verb: verb, canForward: canForward, routes: make(map[string]*route)}
	switch verb {
	case verbQueue:
		h.resolve = in.resolveQueue
	case verbTopic, verbData:
		h.resolve = in.resolveTopic
	case verbJob:
		h.resolve = in.resolveJob
	case verbEnqueue:
		h.resolve = in.resolveNamedQueue
	}
	return h
}

// awaitLease reports whether this router may reply to a publish for the shard, which normally
// requires the shard's lease. It also returns true if storage is full: that prevents lease renewal,
// and the producer must receive the storage error.
func (in *Ingress) awaitLease(gate *leaseGate, t *target, shard Shard) bool {
	return shard.StorageFull() || gate.wait(func() lease.State { return in.opts.Leases.LeaseState(t.name) })
}

// PayloadLimit returns the maximum payload size of a publish in bytes.
func (in *Ingress) PayloadLimit() int { return in.opts.MaxPayload.Any }
