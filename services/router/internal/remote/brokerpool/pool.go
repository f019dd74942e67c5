// Package brokerpool connects to the configured remote brokers and maintains the placement: the
// mapping that determines which broker stores each queue.
package brokerpool

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/pause"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

const (
	configRetryInterval       = 250 * time.Millisecond
	configTimeout             = 10 * time.Second
	brokerConnectTimeout      = 6 * time.Second
	unusedBrokerTTL           = 30 * time.Second // how long an unused connection stays open
	brokerMaintenanceInterval = 500 * time.Millisecond
	brokerRetryDelay          = 3 * time.Second // after a failed connection attempt
	closeTimeout              = 5 * time.Second
)

// Options configures a Pool.
type Options struct {
	// Conn reaches the registry. Only Sync and Run use it.
	Conn *nats.Conn
	Log  *slog.Logger
	// NewBroker creates a broker that is not connected yet.
	NewBroker func(b wire.PlacedBroker, log *slog.Logger) (broker.Remote, error)
	// WantedRevision returns the latest revision of the placement (the mapping of queues to
	// brokers) that the registry has announced. Only SyncSoon and Run use it.
	WantedRevision func() uint64
	// OnChange is called with each placement that becomes current, in order.
	OnChange func(p *Placement)
	// Pause is the mesh's pause, or nil. During it, the pool connects to no broker, and all brokers are pending.
	Pause *pause.State
}

// Pool holds a router's open broker connections and its current placement. It is safe for
// concurrent use.
type Pool struct {
	opts    Options
	changed chan struct{} // signals that the configured placement may have changed
	current atomic.Pointer[Placement]

	mu   sync.Mutex // held while a placement is built
	open []*Broker
}

// New returns a pool without connections. Its placement is empty until Open succeeds.
func New(o Options) *Pool {
	pl := &Pool{opts: o, changed: make(chan struct{}, 1)}
	pl.current.Store(&Placement{})
	return pl
}

// Current returns the active placement.
func (pl *Pool) Current() *Placement { return pl.current.Load() }

// HasBrokers reports whether the router is connected to any remote broker.
func (pl *Pool) HasBrokers() bool { return len(pl.Current().Connected) > 0 }

// AwaitConfig reads the mesh configuration. It waits for the registry until ctx ends, because a
// message stored on the wrong broker would never be delivered.
func AwaitConfig(ctx context.Context, conn *nats.Conn) (wire.StoredConfig, error) {
	for {
		stored, err := readConfig(ctx, conn)
		if err == nil {
			return stored, nil
		}
		if !mesh.Sleep(ctx, configRetryInterval) {
			return stored, protocol.Errorf(protocol.CodeUnavailable, "failed to read the mesh configuration from the registry (%v): start the registry", err)
		}
	}
}

// readConfig requests the configuration once. It has its own timeout, because the reply can be lost and the
// context of a request handler has no deadline.
func readConfig(ctx context.Context, conn *nats.Conn) (wire.StoredConfig, error) {
	ctx, cancel := context.WithTimeout(ctx, configTimeout)
	defer cancel()
	// ctx may name the user who changed the configuration, and users receive masked passwords.
	return mesh.Query[wire.StoredConfig](mesh.WithUser(ctx, ""), conn, wire.OpConfig.Subject, wire.ConfigRequest{})
}

// Close closes all connections.
func (pl *Pool) Close(ctx context.Context) error {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	errs := make([]error, 0, len(pl.open))
	for _, r := range pl.open {
		errs = append(errs, r.Close(ctx))
	}
	pl.open = nil
	return errors.Join(errs...)
}

// WithStartupRemedy adds recovery instructions to the error of an unavailable broker that prevents
// startup.
func WithStartupRemedy(err error) error {
	if protocol.CodeOf(err) != protocol.CodeUnavailable {
		return err
	}
	return protocol.Errorf(protocol.CodeUnavailable, "%s; restore the broker, or set it to drain and move its routes to another broker: waybill config apply, with --data DIR if the whole mesh is stopped", protocol.AsError(err).Message)
}

// slowConnectThreshold distinguishes a connection timeout from a refused connection.
const slowConnectThreshold = 2 * time.Second

// Open activates the first placement. It retries once after a timeout, because a broker
// that has just started can be slow to accept its first connection.
func (pl *Pool) Open(ctx context.Context, p wire.Placement) error {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	began := time.Now()
	err := pl.replacePlacementLocked(ctx, p)
	if protocol.CodeOf(err) == protocol.CodeUnavailable && time.Since(began) > slowConnectThreshold && ctx.Err() == nil {
		pl.opts.Log.Warn("broker connection timed out; retrying once", "error", err)
		err = pl.replacePlacementLocked(ctx, p)
	}
	if err != nil {
		return err
	}
	return pl.checkDuplicateBrokers(ctx)
}

// checkDuplicateBrokers returns an error if two active entries refer to the same broker, because
// each would treat the other's queues as its own. A draining duplicate only causes a warning: its
// address may have been reused by another entry's broker.
func (pl *Pool) checkDuplicateBrokers(ctx context.Context) error {
	p := pl.Current()
	for _, duplicate := range p.findDuplicates(ctx) {
		a, b := p.BrokerByID(duplicate.ID), p.BrokerByID(duplicate.Other)
		err := config.DuplicateBrokerError(a, b)
		if a.State != wire.BrokerActive || b.State != wire.BrokerActive {
			pl.opts.Log.Warn("two configured brokers are the same broker", "broker", a.Name, "other", b.Name, "error", err)
			continue
		}
		return protocol.Errorf(protocol.CodeOf(err), "%s; set one entry to drain and move its routes to the other: waybill config apply, with --data DIR if the whole mesh is stopped; retire it once it is empty", protocol.AsError(err).Message)
	}
	return nil
}

// Prepare connects to the brokers of a proposed placement and validates it, without
// activating it. It returns the entries that refer to the same broker.
func (pl *Pool) Prepare(ctx context.Context, p wire.Placement, validate func(context.Context, *Placement) error) ([]wire.DuplicateBroker, error) {
	ctx, cancel := context.WithTimeout(ctx, brokerConnectTimeout)
	defer cancel()
	pl.mu.Lock()
	defer pl.mu.Unlock()
	built, err := pl.buildPlacementLocked(ctx, &p)
	if err == nil {
		err = validate(ctx, built)
	}
	if err != nil {
		return nil, err
	}
	return built.findDuplicates(ctx), nil
}

// Sync activates the registry's placement if the current one is older than revision.
func (pl *Pool) Sync(ctx context.Context, revision uint64) error {
	if pl.Current().Revision >= revision {
		return nil
	}
	pl.mu.Lock()
	defer pl.mu.Unlock()
	if pl.Current().Revision >= revision {
		return nil
	}
	stored, err := readConfig(ctx, pl.opts.Conn)
	if err != nil {
		return err
	}
	if stored.Placement.Revision < revision {
		return protocol.Errorf(protocol.CodeUnavailable, "the registry has not seen the latest configuration change yet: try again")
	}
	return pl.replacePlacementLocked(ctx, stored.Placement)
}

// replacePlacementLocked connects to the brokers of a placement and activates it. The caller must
// hold pl.mu.
func (pl *Pool) replacePlacementLocked(ctx context.Context, to wire.Placement) error {
	p, err := pl.buildPlacementLocked(ctx, &to)
	if err == nil {
		pl.activatePlacementLocked(p)
	}
	return err
}

// activatePlacementLocked makes p the current placement and calls OnChange. The caller must
// hold pl.mu.
func (pl *Pool) activatePlacementLocked(p *Placement) {
	p.Sequence = pl.Current().Sequence + 1
	pl.current.Store(p)
	pl.opts.OnChange(p)
}

// buildPlacementLocked connects to the brokers of a placement. It fails if an active broker is
// unreachable; other unreachable brokers become pending and are retried later. The caller must hold
// pl.mu.
func (pl *Pool) buildPlacementLocked(ctx context.Context, to *wire.Placement) (*Placement, error) {
	p := &Placement{Placement: *to}
	var err error
	if p.Routing, err = config.NewRouting(to); err != nil {
		return nil, err
	}
	paused := pl.opts.Pause.Err()
	for _, b := range to.Brokers {
		if paused != nil {
			p.Pending = append(p.Pending, PendingBroker{b, paused, pl.pendingSince(b.ID)})
			continue
		}
		r, err := pl.connectBrokerLocked(ctx, b)
		switch {
		case err == nil:
			p.Connected = append(p.Connected, r)
		case b.State == wire.BrokerActive:
			return nil, err
		default:
			p.Pending = append(p.Pending, PendingBroker{b, err, pl.pendingSince(b.ID)})
		}
	}
	return p, nil
}

// pendingSince returns when the connection to a pending broker first failed.
func (pl *Pool) pendingSince(id string) time.Time {
	for _, b := range pl.Current().Pending {
		if b.ID == id {
			return b.since
		}
	}
	return meshtime.Now()
}

// connectBrokerLocked returns the open connection to b, connecting if there is none. The caller
// must hold pl.mu.
func (pl *Pool) connectBrokerLocked(ctx context.Context, b wire.PlacedBroker) (*Broker, error) {
	for _, r := range pl.open {
		if r.ID == b.ID && r.Adapter.Name == b.Adapter.Name && bytes.Equal(r.Adapter.Config, b.Adapter.Config) {
			r.lastRequested = time.Now()
			return r, nil
		}
	}
	built, err := pl.opts.NewBroker(b, pl.opts.Log)
	if err != nil {
		return nil, err
	}
	if err := built.Open(ctx); err != nil {
		return nil, errors.Join(err, built.Close(ctx))
	}
	r := &Broker{Remote: built, ID: b.ID, Adapter: b.Adapter, displayName: b.Name, address: b.Address, lastRequested: time.Now()}
	pl.open = append(pl.open, r)
	return r, nil
}

// SyncSoon triggers an immediate Sync if the current placement is older than the wanted one.
func (pl *Pool) SyncSoon() {
	if pl.opts.WantedRevision() > pl.Current().Revision {
		driverutil.Signal(pl.changed)
	}
}

// Run applies placement changes, connects to pending brokers and closes unused
// connections until ctx ends.
func (pl *Pool) Run(ctx context.Context) {
	t := time.NewTicker(brokerMaintenanceInterval)
	defer t.Stop()
	var lastFailure time.Time
	for {
		select {
		case <-pl.changed:
		case <-t.C:
		case <-ctx.Done():
			return
		}
		if time.Since(lastFailure) > brokerRetryDelay && !pl.reconcilePlacement(ctx) {
			lastFailure = time.Now()
		}
		pl.closeUnusedBrokers(ctx)
	}
}

// reconcilePlacement applies the configured placement and reports whether all of its brokers are
// connected.
func (pl *Pool) reconcilePlacement(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, brokerConnectTimeout)
	defer cancel()
	if err := pl.Sync(ctx, pl.opts.WantedRevision()); err != nil {
		pl.opts.Log.Warn("failed to apply the mapping of queues to brokers; retrying", "error", err)
		return false
	}
	pl.connectPendingBrokers(ctx)
	return len(pl.Current().Pending) == 0
}

// connectPendingBrokers retries the connections to pending brokers.
func (pl *Pool) connectPendingBrokers(ctx context.Context) {
	if len(pl.Current().Pending) == 0 {
		return
	}
	pl.mu.Lock()
	defer pl.mu.Unlock()
	before := pl.Current()
	p, err := pl.buildPlacementLocked(ctx, &before.Placement)
	if err == nil && len(p.Pending) < len(before.Pending) {
		pl.activatePlacementLocked(p)
	}
}

// closeUnusedBrokers closes the connections that are no longer used, and updates each broker's
// outage start time.
func (pl *Pool) closeUnusedBrokers(ctx context.Context) {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	p := pl.Current()
	pl.open = slices.DeleteFunc(pl.open, func(r *Broker) bool {
		r.updateUnavailableSince()
		if slices.Contains(p.Connected, r) || r.AttachedShards.Load() > 0 || time.Since(r.lastRequested) < unusedBrokerTTL {
			return false
		}
		ctx, cancel := context.WithTimeout(ctx, closeTimeout)
		defer cancel()
		if err := r.Close(ctx); err != nil {
			pl.opts.Log.Warn("failed to close unused broker", "broker", r.ID, "error", err)
		}
		return true
	})
}
