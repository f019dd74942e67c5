// Package router accepts publishes, delivers messages to workers and settles them according to
// their outcomes. Queues are hashed to a fixed number of shards. Each shard has one ledger (an
// append-only log in JetStream) and is owned by one router at a time.
package router

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/pause"
	"github.com/waybill-mq/waybill/internal/ops/upgrade"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/drivers"
	"github.com/waybill-mq/waybill/services/router/internal/admin/stall"
	"github.com/waybill-mq/waybill/services/router/internal/ingress"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
)

const (
	serviceName  = "router"
	closeTimeout = 5 * time.Second
)

// Each message id needs random bytes, which a pool makes cheap. The pool must be enabled before any
// id is generated.
var _ = func() bool {
	uuid.EnableRandPool()
	return true
}()

// Options configures a router.
type Options struct {
	// Mesh configures the connections to NATS.
	Mesh mesh.ConnectOptions
	// Instance is the router's unique name. The default is random. A router that restarts with the
	// same name regains its shards immediately.
	Instance string
	Version  string
	Logger   *slog.Logger
	// Shards is the number of shards, which is fixed at the first start of a router. The default is
	// DefaultShards, or else 16. Later starts must pass the same Shards or 0.
	Shards, DefaultShards int
	// ExternalSyncAlways declares that an external NATS syncs every write, which it does
	// not report to clients. The sync mode that an embedded NATS reports takes precedence.
	ExternalSyncAlways bool
	// MemoryLimit is the process's memory limit in bytes, from which the backlog's memory quota is
	// derived. By default it is detected from GOMEMLIMIT, the cgroup, the rlimits and physical
	// memory.
	MemoryLimit int64
	// Limits are optional quotas in addition to those derived from memory and storage.
	Limits Limits
	// Space returns the free and total storage of a NATS server that runs in this process. If Space
	// is nil, the router measures the storage over its NATS connection.
	Space func() (wire.DiskSpace, error)
	// Slack is the number of bytes by which the log may exceed twice its live data before it is
	// compacted. The default is ledger.DefaultSlack, or less on a small disk.
	Slack int64
	// Local is the NATS server if it runs in this process and is not clustered, and otherwise nil.
	Local lease.LocalServer
	// InMemory stores the log in memory. It takes effect only at the mesh's first start. Messages
	// are then lost when NATS stops, which publish receipts report.
	InMemory bool
	// MaxPayload is the maximum payload size in bytes. The default is 1 MiB. It is reduced if NATS
	// has a lower limit.
	MaxPayload int
	// BodyCacheBytes limits the message bodies that are cached in memory. The default is 64 MiB, or
	// 1/16 of the memory limit if that is less.
	BodyCacheBytes int64
	// DrainTimeout is how long Drain waits for the outcomes of in-flight deliveries, unless its
	// context ends first. The default is 10 s.
	DrainTimeout time.Duration
	// StallThreshold is how long a queue with ready messages and idle workers must deliver nothing before
	// it is reported as stalled. The default is DefaultStallThreshold, and the minimum is one second.
	StallThreshold time.Duration
	// AcceptLoss allows the router to open a corrupt log and lose the unreadable records.
	AcceptLoss bool
	// BrokerSecrets is the directory of the files that broker URLs refer to as {file:NAME}. If it is
	// empty, they cannot refer to files.
	BrokerSecrets string
	// NewBroker creates the client of a remote broker. The default selects one of drivers.All and
	// resolves the secrets in its options.
	NewBroker func(b wire.PlacedBroker, log *slog.Logger) (broker.Remote, error)
}

// DefaultStallThreshold is the default of Options.StallThreshold.
const DefaultStallThreshold = stall.DefaultThreshold

// Limits are quotas on publishes. Zero means unlimited, except in ExecutionRoutes.
type Limits = limits.Limits

// DefaultExecutionRoutes is the default of Limits.ExecutionRoutes, the maximum number of routes of one execution.
const DefaultExecutionRoutes = limits.DefaultExecutionRoutes

// Service is a router instance.
type Service struct {
	gate *format.Gate
	opts Options
	log  *slog.Logger

	conn       *nats.Conn // publishes, deliveries, outcomes and endpoints
	ledgerConn *nats.Conn // ledger writes and reads
	maxPayload ingress.PayloadLimit
	mesh       *mesh.Service
	host       *host
	users      *users.Cache
	member     *upgrade.Member
	pause      pause.State // of the mesh; see also host.pause

	lifecycle mesh.Lifecycle
	drained   sync.Once
}

// New validates o and returns a router. Call Start to run it.
func New(o Options) (*Service, error) {
	o.Instance = cmp.Or(o.Instance, nuid.Next())
	o.MemoryLimit = cmp.Or(o.MemoryLimit, quota.MemoryLimit())
	o.MaxPayload = cmp.Or(o.MaxPayload, protocol.DefaultMaxPayload)
	o.BodyCacheBytes = cmp.Or(o.BodyCacheBytes, quota.CacheSize(o.MemoryLimit))
	o.DrainTimeout = cmp.Or(o.DrainTimeout, 10*time.Second)
	o.StallThreshold = cmp.Or(o.StallThreshold, DefaultStallThreshold)
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if o.MaxPayload < 1 || o.DrainTimeout < 0 || o.Limits.ExecutionRoutes < 0 {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid router options: MaxPayload, DrainTimeout and Limits.ExecutionRoutes must not be negative")
	}
	if o.StallThreshold < stall.MinThreshold {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid stall threshold %v: must be at least %v", o.StallThreshold, stall.MinThreshold)
	}
	if err := cmp.Or(o.Limits.Validate(), layout.CheckShards(o.Shards), layout.CheckShards(o.DefaultShards), scope.CheckToken(o.Instance)); err != nil {
		return nil, err
	}
	if o.NewBroker == nil {
		o.NewBroker = drivers.WithSecrets(o.BrokerSecrets)
	}
	return &Service{opts: o, gate: format.NewGate(format.Current()), log: o.Logger.With("service", serviceName)}, nil
}

// Start connects to NATS, reads the mesh configuration from the registry, acquires this router's
// shards and begins serving. It returns UNAVAILABLE if NATS or the registry is unreachable until ctx
// ends, and a *ledger.CorruptionError if a log is corrupt.
func (s *Service) Start(ctx context.Context) (err error) {
	defer func() {
		if err != nil {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
			defer cancel()
			err = errors.Join(err, s.Stop(ctx))
		}
	}()
	steps := []func(context.Context) error{
		s.connect, s.checkProvider, s.join, s.watchUsers, s.wire, s.loadConfig, s.loadHandoverTargets, s.acquireShards, s.startBackground, s.serve,
	}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// connect opens both NATS connections. Message traffic uses TCP, which pipelines better. Ledger
// writes are sequential, so they use the in-process connection, if there is one, for its lower
// latency.
func (s *Service) connect(ctx context.Context) error {
	o := s.opts.Mesh
	o.Logger, o.Name = s.log, cmp.Or(o.Name, "waybill-router")
	bulk := o
	if bulk.URL != "" {
		bulk.InProcess = nil
	}
	var err error
	if s.conn, err = mesh.Connect(ctx, bulk); err != nil {
		return err
	}
	s.lifecycle.Add("connection", func(context.Context) error { return closeConn(s.conn) })
	o.Name, o.NoBuffer = o.Name+"-ledgers", true
	if s.ledgerConn, err = mesh.Connect(ctx, o); err != nil {
		return err
	}
	s.lifecycle.Add("ledger connection", func(context.Context) error { return closeConn(s.ledgerConn) })
	remote, builtin := LargestPayloads(s.conn.MaxPayload())
	limit := min(s.opts.MaxPayload, remote)
	s.maxPayload = ingress.PayloadLimit{Any: limit, Builtin: builtin}
	if limit < 1 {
		return protocol.Errorf(protocol.CodeUnsupported, "the NATS max_payload of %d bytes is too small: raise it, to 8 MiB if possible", s.conn.MaxPayload())
	}
	if limit < s.opts.MaxPayload {
		s.log.Warn("payload limit reduced to fit the NATS max_payload", "bytes", limit, "configured", s.opts.MaxPayload)
	}
	if s.maxPayload.Builtin < limit {
		s.log.Warn("builtin queues have a lower payload limit than max_payload; route larger messages to a remote broker", "bytes", s.maxPayload.Builtin, "configured", limit)
	}
	return nil
}

// LargestPayloads returns the sizes in bytes to which a router lowers Options.MaxPayload, with a warning, for remote
// brokers and for the builtin broker. natsPayload is the max_payload of the NATS server.
func LargestPayloads(natsPayload int64) (remote, builtin int) {
	return int(natsPayload) - protocol.MaxHeaderBytes - 2*protocol.MaxErrorText, ledger.MaxPayloadSize(natsPayload)
}

// join advertises this router's version and follows the mesh's format level.
func (s *Service) join(ctx context.Context) (err error) {
	s.member, err = upgrade.Join(ctx, s.conn, upgrade.Options{
		Service: serviceName, Instance: s.opts.Instance, Version: s.opts.Version, Gate: s.gate, Pause: &s.pause, OnUnsupported: s.lifecycle.End,
		AcceptLoss: s.opts.AcceptLoss, Logger: s.log,
	})
	if err == nil {
		s.lifecycle.Add("format level", s.member.Stop)
	}
	return err
}

// closeConn flushes and closes nc.
func closeConn(nc *nats.Conn) error {
	defer nc.Close()
	if nc.IsConnected() {
		if err := nc.FlushTimeout(closeTimeout); err != nil && !errors.Is(err, nats.ErrConnectionClosed) {
			return err
		}
	}
	return nil
}

// Stop shuts the router down. It calls Drain, and then refuses publishes, commits and disconnects. It returns
// early if ctx ends. The shards' next owner takes over unfinished deliveries. Further calls wait for the first
// one.
func (s *Service) Stop(ctx context.Context) error {
	return s.lifecycle.Stop(ctx)
}

// Done returns a channel that is closed when the router has stopped, or must be stopped because the
// mesh's format level was raised beyond this version's or another program serves the subject for enqueueing jobs.
func (s *Service) Done() <-chan struct{} { return s.lifecycle.Done() }

// Err returns the error with which the router stopped. Call it only after Done is closed.
func (s *Service) Err() error { return s.lifecycle.Err() }
