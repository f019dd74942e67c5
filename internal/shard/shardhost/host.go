package shardhost

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/pause"
	"github.com/waybill-mq/waybill/internal/ops/upgrade"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

const roundTripTimeout = 5 * time.Second // bounds a flush, or the cleanup after a failed start

// Options configures an instance of the retry or dlq service.
type Options struct {
	Mesh     mesh.ConnectOptions
	Instance string // a single subject token; random by default
	Version  string
	Logger   *slog.Logger // nil discards logs
	// Ledgers is the number of shards created at the service's first start. The default is 4.
	// Later starts must pass the same number or 0.
	Ledgers int
	// BodyCacheSize limits the message bodies kept in memory, in bytes. The default is 64 MiB, or
	// 1/16 of the memory limit if that is less.
	BodyCacheSize int64
	// AcceptLoss opens a corrupt ledger by skipping the unreadable records.
	AcceptLoss bool
	// Slack is the number of bytes by which the log may exceed twice its live size before
	// compaction. The default is ledger.DefaultSlack, or less on a small disk.
	Slack int64
	// Local is the NATS server if it runs in this process and is not clustered, and otherwise nil.
	Local lease.LocalServer
	// InMemory creates the streams with memory storage at the service's first start. All messages
	// are then lost when NATS stops.
	InMemory bool
}

// HostOptions configures a Host. The function fields supply the service-specific behavior.
type HostOptions[O Owner[O]] struct {
	Options
	Service string // retry or dlq

	// NewOwner returns the service logic for a shard whose ledger (log and state) is about to be
	// opened.
	NewOwner func() O
	// Requests returns the requests that each open shard serves.
	Requests func() []Endpoint[O]
	// Attach, if not nil, starts background work for a shard that has opened. The returned function,
	// which may be nil, must end that work and wait for it. It is called before a planned close, and
	// again with an ended context after any close.
	Attach func(shard *Shard[O]) (detach func(ctx context.Context))
	// Queues is the service's operation that lists its queues.
	Queues wire.Operation[wire.QueuesRequest, wire.QueuesPage]
	// Fill is called for each queue in the queue listing. It stores idle, the number
	// of messages that are not being transferred to another service, in the field of info that this
	// service reports, such as Delayed or Dead.
	Fill func(info *wire.QueueInfo, idle int64)
	// Gauge is the name of the gauge that counts the service's messages in wire.Stats.
	Gauge string
	// Overdue returns how long the owner's oldest message has been past its due time. It is nil for
	// a service without due times.
	Overdue func(owner O) time.Duration
}

// Host runs the parts that the retry and dlq services share: connections, shard ownership and the
// reporting endpoints.
type Host[O Owner[O]] struct {
	// Owned holds the shards that are open on this instance.
	Owned Set[O]
	// Routers maps each queue to the router shard to which this service returns the queue's
	// messages.
	Routers RouterShards
	// Mesh and Conn are set by Start.
	Mesh *mesh.Service
	Conn *nats.Conn

	o      HostOptions[O]
	gate   *format.Gate
	pause  pause.State
	bodies *ledger.BodyCache
	leases *lease.Manager
	loads  *ledger.LoadReporter
	stop   mesh.Lifecycle
	served sync.WaitGroup // goroutines that drain the endpoints of closed shards

	mu       sync.Mutex
	started  chan struct{} // closed when Start has returned; nil before Start
	cancel   context.CancelFunc
	stopping bool
}

// NewHost returns a host that is idle until Start. It returns INVALID_NAME or INVALID_ARGS if the
// options are invalid.
func NewHost[O Owner[O]](o HostOptions[O]) (*Host[O], error) {
	o.Instance = cmp.Or(o.Instance, nuid.Next())
	if err := cmp.Or(scope.CheckToken(o.Instance), layout.CheckShards(o.Ledgers)); err != nil {
		return nil, err
	}
	if o.BodyCacheSize < 0 {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid body cache size %d: must not be negative (0 selects the default)", o.BodyCacheSize)
	}
	o.BodyCacheSize = cmp.Or(o.BodyCacheSize, quota.CacheSize(quota.MemoryLimit()))
	o.Mesh.Name = cmp.Or(o.Mesh.Name, "waybill-"+o.Service)
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	o.Mesh.Logger = cmp.Or(o.Mesh.Logger, o.Logger)
	return &Host[O]{o: o, gate: format.NewGate(format.Current()), bodies: ledger.NewBodyCache(o.BodyCacheSize), loads: ledger.NewLoadReporter()}, nil
}

// Start connects to NATS, opens this instance's share of the shards and starts serving requests. It
// calls endpoints to add the service's own endpoints. If Start fails, it releases all resources. It
// returns CONFLICT if the host was already started or stopped.
func (h *Host[O]) Start(ctx context.Context, endpoints func() error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	started := make(chan struct{})
	h.mu.Lock()
	if h.started != nil || h.stopping {
		h.mu.Unlock()
		return protocol.Errorf(protocol.CodeConflict, "the %s service was already started or stopped; create a new one", h.o.Service)
	}
	h.started, h.cancel = started, cancel
	h.mu.Unlock()

	err := h.start(ctx, endpoints)
	close(started)
	if err == nil {
		return nil
	}
	ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), roundTripTimeout)
	defer cancel()
	return errors.Join(err, h.Stop(ctx))
}

func (h *Host[O]) start(ctx context.Context, endpoints func() error) (err error) {
	if h.Conn, err = h.stop.Connect(ctx, h.o.Mesh); err != nil {
		return err
	}
	h.Routers.conn = h.Conn
	conn, err := h.stop.Connect(ctx, ledgerConnOptions(h.o.Mesh))
	if err != nil {
		return err
	}
	js, err := jetstream.New(conn)
	if err != nil {
		return err
	}
	member, err := upgrade.Join(ctx, h.Conn, upgrade.Options{
		Service: h.o.Service, Instance: h.o.Instance, Version: h.o.Version, Gate: h.gate, Pause: &h.pause, OnUnsupported: h.stop.End,
		AcceptLoss: h.o.AcceptLoss, Logger: h.o.Logger,
	})
	if err != nil {
		return err
	}
	h.stop.Add("format level", member.Stop)
	store, err := users.Open(ctx, js, h.o.Logger)
	if err != nil {
		return err
	}
	senders := users.NewCache(store, h.o.Logger)
	h.stop.Go("users", senders.Run)
	h.Mesh, err = mesh.NewService(h.Conn, mesh.ServiceOptions{
		Name: h.o.Service, Instance: h.o.Instance, Version: h.o.Version, Logger: h.o.Logger, User: senders.Get, CheckChange: h.pause.Err,
	})
	if err != nil {
		return err
	}
	h.leases = h.newLeaseManager(conn)
	h.stop.Add("ledgers", h.closeLedgers)
	_ = h.Routers.lookup(ctx, js) // so that the first requests cover remote brokers; repeated in the background
	h.startBackground(js)
	h.stop.Add("endpoints", h.Mesh.Stop)
	if err := mesh.Handle(h.Mesh, wire.OpReady, h.ready); err != nil {
		return err
	}
	if err := h.leases.Start(ctx); err != nil {
		return err
	}
	if err := errors.Join(h.addCommonEndpoints(), endpoints()); err != nil {
		return err
	}
	h.stop.Add("successors", h.leases.PrepareSuccessors)
	ctx, cancel := context.WithTimeout(ctx, roundTripTimeout)
	defer cancel()
	return h.Mesh.Flush(ctx) // ensure that the server has registered the subscriptions
}

// Stop handles the requests already received, commits pending changes, releases the shards and
// disconnects. It gives up when ctx ends. Stop cancels a Start in progress, and further calls wait
// for the first.
func (h *Host[O]) Stop(ctx context.Context) error {
	h.mu.Lock()
	h.stopping = true
	started := h.started
	if h.cancel != nil {
		h.cancel()
	}
	h.mu.Unlock()
	if started != nil {
		select {
		case <-started:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return h.stop.Stop(ctx)
}

// Done returns a channel that is closed when the host has stopped, or must be stopped because the mesh's
// format level was raised beyond this version's.
func (h *Host[O]) Done() <-chan struct{} { return h.stop.Done() }

// Err returns the error with which Done was closed. It must only be called after Done is closed.
func (h *Host[O]) Err() error { return h.stop.Err() }

// Require returns UNSUPPORTED if the mesh's format level does not allow f.
func (h *Host[O]) Require(f format.Feature) error { return h.gate.Require(f) }

// Total returns the number of the service's shards across all instances.
func (h *Host[O]) Total() int { return h.leases.Total() }

// Go calls run in a goroutine once the mesh is not paused, with a context that ends when the host stops. Stop waits for
// run to return. Go must only be called from the function that is passed to Start.
func (h *Host[O]) Go(name string, run func(ctx context.Context, log *slog.Logger)) {
	h.stop.Go(name, h.pause.Defer(func(ctx context.Context) { run(ctx, h.o.Logger) }))
}

// ledgerConnOptions returns the options for the ledgers' connection. It disables the reconnect
// buffer and prefers TCP, which pipelines better than an in-process connection.
func ledgerConnOptions(o mesh.ConnectOptions) mesh.ConnectOptions {
	o.Name += "-ledgers"
	o.NoBuffer = true
	if o.URL != "" {
		o.InProcess = nil
	}
	return o
}

func (h *Host[O]) newLeaseManager(conn *nats.Conn) *lease.Manager {
	classifier, _ := any(h.o.NewOwner()).(ledger.Classifier)
	return lease.NewManager(lease.Options{
		Classifier: classifier,
		Conn:       conn, Service: h.o.Service, Ledgers: h.o.Ledgers, Instance: h.o.Instance,
		AcceptLoss: h.o.AcceptLoss, Slack: h.o.Slack, Local: h.o.Local, Memory: h.o.InMemory, Gate: h.gate, Logger: h.o.Logger,
		Open: func(ctx context.Context, name string) (lease.Handle, error) {
			shard, err := h.Owned.Open(ctx, ledger.Options{
				Conn: conn, Stream: h.leases.Stream(name), Name: name, Owner: h.o.Instance,
				BodyCache: h.bodies, Reporter: h.loads, Throttle: h.leases.Throttle(name), SweepTrigger: h.leases.SweepTrigger(name),
				Preload: h.leases.TakePreload(ctx, name), AcceptLoss: h.o.AcceptLoss, Gate: h.gate, PausedUntil: h.pause.Until(), Logger: h.o.Logger,
			}, h.o.NewOwner())
			if err != nil {
				return nil, err
			}
			return h.serve(ctx, shard)
		},
	})
}

// startBackground starts the goroutines that discover the router shards and report load. They run
// until the host stops.
func (h *Host[O]) startBackground(js jetstream.JetStream) {
	h.stop.Go("discovery", func(ctx context.Context) {
		if err := h.Routers.Discover(ctx, js); err == nil {
			h.Owned.Wake()
		}
	})
	h.stop.Go("load reports", func(ctx context.Context) {
		load := wire.Load{Service: h.o.Service, Instance: h.o.Instance, MemoryLimit: quota.MemoryLimit()}
		h.loads.Run(ctx, h.Conn, h.o.Logger, func() {
			if err := reportLoad(ctx, &h.Owned, h.Conn, load); err != nil {
				h.o.Logger.Debug("failed to report load", "error", err)
			}
		})
	})
}

func (h *Host[O]) closeLedgers(ctx context.Context) error {
	err := h.leases.Stop(ctx)
	h.served.Wait()
	return err
}

// addCommonEndpoints adds the storage, stats, history and queues endpoints.
func (h *Host[O]) addCommonEndpoints() error {
	return errors.Join(
		jslog.ServeStorage(h.Mesh),
		mesh.Handle(h.Mesh, wire.OpStats, h.stats),
		mesh.Endpoint(h.Mesh, "history", wire.HistorySubject(h.o.Service), NewHistorySearcher(h.Conn, h.o.Service, h.leases.Total()).Find),
		mesh.Handle(h.Mesh, h.o.Queues, h.listQueues),
	)
}

func (h *Host[O]) ready(context.Context, protocol.Empty) (wire.Ready, error) { //nolint:unparam // the signature of a handler
	open, waiting := h.leases.Ready()
	if !h.Routers.Known() {
		waiting = append(waiting, "no router has started on this NATS server yet, so messages cannot be returned to their queues")
	}
	return wire.Ready{
		Service: h.o.Service, Instance: h.o.Instance, Ready: open && h.Routers.Known(), NotReady: waiting,
		Warnings: h.pause.Warnings(), Version: h.o.Version, ShardCoverage: h.leases.Coverage(),
	}, nil
}

// stats includes the shards whose leases have expired, so that monitoring continues during an outage.
func (h *Host[O]) stats(ctx context.Context, _ protocol.Empty) (wire.Stats, error) {
	sum, err := h.sum(ctx)
	return wire.Stats{
		Shards: sum.Shards, Total: h.leases.Total(),
		Service: h.o.Service, Instance: h.o.Instance, Version: h.o.Version,
		Counters: sum.Counts.ByName(), Routes: sum.Counts.ByRoute(),
		Depths: sum.Depths.ByRoute(sum.Counts.Owners), RouteOwners: sum.Counts.RouteOwners(),
		Gauges: map[string]float64{
			h.o.Gauge:              float64(sum.Messages - sum.InHandover),
			"messages_in_handover": float64(sum.InHandover),
			"stored_bytes":         float64(sum.Bytes),
			"queues":               float64(sum.Queues),
			"shards":               float64(len(sum.Shards)),
			"overdue_seconds":      sum.Overdue.Seconds(),
		},
	}, err
}
