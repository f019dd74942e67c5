// Package brokerpool connects to the configured remote brokers and resolves which of them stores a
// queue.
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
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

const (
	configRetryInterval       = 250 * time.Millisecond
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
	NewBroker func(b protocol.PlacedBroker, log *slog.Logger) (broker.Remote, error)
	// WantedRevision returns the placement revision that the registry has announced. Only SyncSoon
	// and Run use it.
	WantedRevision func() uint64
	// OnChange is called with each placement that becomes current, in order.
	OnChange func(p *Placement)
}

// Pool holds a router's open broker connections and its current placement. It is safe for
// concurrent use.
type Pool struct {
	opts    Options
	changed chan struct{} // signals that the configured placement may have changed
	current atomic.Pointer[Placement]

	mu       sync.Mutex // held while a placement is built
	open     []*Broker
	sequence uint64
}

// New returns a pool without connections. Its placement is empty until Open succeeds.
func New(o Options) *Pool {
	pool := &Pool{opts: o, changed: make(chan struct{}, 1)}
	pool.current.Store(&Placement{})
	return pool
}

// Current returns the active placement.
func (pool *Pool) Current() *Placement { return pool.current.Load() }

// HasBrokers reports whether the router is connected to any remote broker.
func (pool *Pool) HasBrokers() bool { return len(pool.Current().Connected) > 0 }

// AwaitConfig reads the mesh configuration. It waits for the registry until ctx ends, because a
// message stored on the wrong broker would never be delivered.
func AwaitConfig(ctx context.Context, conn *nats.Conn) (protocol.StoredConfig, error) {
	for {
		stored, err := mesh.Request[protocol.StoredConfig](ctx, conn, protocol.SubjectConfig, protocol.ConfigRequest{})
		if err == nil {
			return stored, nil
		}
		if !mesh.Sleep(ctx, configRetryInterval) {
			return stored, protocol.Errorf(protocol.CodeUnavailable, "failed to read the mesh configuration from the registry (%v): start the registry", err)
		}
	}
}

// Close closes all connections.
func (pool *Pool) Close(ctx context.Context) error {
	pool.mu.Lock()
	defer pool.mu.Unlock()
	errs := make([]error, 0, len(pool.open))
	for _, r := range pool.open {
		errs = append(errs, r.Close(ctx))
	}
	pool.open = nil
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
func (pool *Pool) Open(ctx context.Context, p protocol.Placement) error {
	pool.mu.Lock()
	defer pool.mu.Unlock()
	began := time.Now()
	err := pool.replacePlacementLocked(ctx, p)
	if protocol.CodeOf(err) == protocol.CodeUnavailable && time.Since(began) > slowConnectThreshold && ctx.Err() == nil {
		pool.opts.Log.Warn("broker connection timed out; retrying once", "error", err)
		err = pool.replacePlacementLocked(ctx, p)
	}
	if err != nil {
		return err
	}
	return pool.checkDuplicateBrokers(ctx)
}

// checkDuplicateBrokers returns an error if two active entries refer to the same broker, because
// each would treat the other's queues as its own. A draining duplicate only causes a warning: its
// address may have been reused by another entry's broker.
func (pool *Pool) checkDuplicateBrokers(ctx context.Context) error {
	p := pool.Current()
	for _, duplicate := range p.findDuplicates(ctx) {
		a, b := p.BrokerByID(duplicate.ID), p.BrokerByID(duplicate.Other)
		err := config.DuplicateBrokerError(a, b)
		if a.State != protocol.BrokerActive || b.State != protocol.BrokerActive {
			pool.opts.Log.Warn("two configured brokers are the same broker", "broker", a.Name, "other", b.Name, "error", err)
			continue
		}
		return protocol.Errorf(protocol.CodeOf(err), "%s; set one entry to drain and move its routes to the other: waybill config apply, with --data DIR if the whole mesh is stopped; retire it once it is empty", protocol.AsError(err).Message)
	}
	return nil
}

// Prepare connects to the brokers of a proposed placement and validates it, without
// activating it. It returns the entries that refer to the same broker.
func (pool *Pool) Prepare(ctx context.Context, p protocol.Placement, validate func(context.Context, *Placement) error) ([]protocol.DuplicateBroker, error) {
	ctx, cancel := context.WithTimeout(ctx, brokerConnectTimeout)
	defer cancel()
	pool.mu.Lock()
	defer pool.mu.Unlock()
	built, err := pool.buildPlacementLocked(ctx, &p)
	if err == nil {
		err = validate(ctx, built)
	}
	if err != nil {
		return nil, err
	}
	return built.findDuplicates(ctx), nil
}

// Sync activates the registry's placement if the current one is older than revision.
func (pool *Pool) Sync(ctx context.Context, revision uint64) error {
	if pool.Current().Revision >= revision {
		return nil
	}
	pool.mu.Lock()
	defer pool.mu.Unlock()
	if pool.Current().Revision >= revision {
		return nil
	}
	stored, err := mesh.Request[protocol.StoredConfig](ctx, pool.opts.Conn, protocol.SubjectConfig, protocol.ConfigRequest{})
	if err != nil {
		return err
	}
	if stored.Placement.Revision < revision {
		return protocol.Errorf(protocol.CodeUnavailable, "the registry has not seen the latest configuration change yet: try again")
	}
	return pool.replacePlacementLocked(ctx, stored.Placement)
}

// replacePlacementLocked connects to the brokers of a placement and activates it. The caller must
// hold pool.mu.
func (pool *Pool) replacePlacementLocked(ctx context.Context, to protocol.Placement) error {
	p, err := pool.buildPlacementLocked(ctx, &to)
	if err == nil {
		pool.activatePlacementLocked(p)
	}
	return err
}

// activatePlacementLocked makes p the current placement and calls OnChange. The caller must
// hold pool.mu.
func (pool *Pool) activatePlacementLocked(p *Placement) {
	pool.sequence++
	p.Sequence = pool.sequence
	pool.current.Store(p)
	pool.opts.OnChange(p)
}

// buildPlacementLocked connects to the brokers of a placement. It fails if an active broker is
// unreachable; other unreachable brokers become pending and are retried later. The caller must hold
// pool.mu.
func (pool *Pool) buildPlacementLocked(ctx context.Context, to *protocol.Placement) (*Placement, error) {
	p := &Placement{Placement: *to}
	var err error
	if p.Routing, err = config.NewRouting(to); err != nil {
		return nil, err
	}
	for _, b := range to.Brokers {
		r, err := pool.connectBrokerLocked(ctx, b)
		switch {
		case err == nil:
			p.Connected = append(p.Connected, r)
		case b.State == protocol.BrokerActive:
			return nil, err
		default:
			p.Pending = append(p.Pending, PendingBroker{b, err, pool.pendingSince(b.ID)})
		}
	}
	return p, nil
}

// pendingSince returns when the connection to a pending broker first failed.
func (pool *Pool) pendingSince(id string) time.Time {
	for _, b := range pool.Current().Pending {
		if b.ID == id {
			return b.since
		}
	}
	return time.Now().UTC()
}

// connectBrokerLocked returns the open connection to b, connecting if there is none. The caller
// must hold pool.mu.
func (pool *Pool) connectBrokerLocked(ctx context.Context, b protocol.PlacedBroker) (*Broker, error) {
	for _, r := range pool.open {
		if r.ID == b.ID && r.Adapter.Name == b.Adapter.Name && bytes.Equal(r.Adapter.Config, b.Adapter.Config) {
			r.lastRequested = time.Now()
			return r, nil
		}
	}
	built, err := pool.opts.NewBroker(b, pool.opts.Log)
	if err != nil {
		return nil, err
	}
	if err := built.Open(ctx); err != nil {
		return nil, errors.Join(err, built.Close(ctx))
	}
	r := &Broker{Remote: built, ID: b.ID, Adapter: b.Adapter, displayName: b.Name, address: b.Address, lastRequested: time.Now()}
	pool.open = append(pool.open, r)
	return r, nil
}

// SyncSoon triggers an immediate Sync if the current placement is older than the wanted one.
func (pool *Pool) SyncSoon() {
	if pool.opts.WantedRevision() <= pool.Current().Revision {
		return
	}
	select {
	case pool.changed <- struct{}{}:
	default:
	}
}

// Run applies placement changes, connects to pending brokers and closes unused
// connections until ctx ends.
func (pool *Pool) Run(ctx context.Context) {
	t := time.NewTicker(brokerMaintenanceInterval)
	defer t.Stop()
	var lastFailure time.Time
	for {
		select {
		case <-pool.changed:
		case <-t.C:
		case <-ctx.Done():
			return
		}
		if time.Since(lastFailure) > brokerRetryDelay && !pool.reconcilePlacement(ctx) {
			lastFailure = time.Now()
		}
		pool.closeUnusedBrokers(ctx)
	}
}

// reconcilePlacement applies the configured placement and reports whether all of its brokers are
// connected.
func (pool *Pool) reconcilePlacement(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, brokerConnectTimeout)
	defer cancel()
	if err := pool.Sync(ctx, pool.opts.WantedRevision()); err != nil {
		pool.opts.Log.Warn("failed to apply broker placement; retrying", "error", err)
		return false
	}
	pool.connectPendingBrokers(ctx)
	return len(pool.Current().Pending) == 0
}

// connectPendingBrokers retries the connections to pending brokers.
func (pool *Pool) connectPendingBrokers(ctx context.Context) {
	if len(pool.Current().Pending) == 0 {
		return
	}
	pool.mu.Lock()
	defer pool.mu.Unlock()
	before := pool.Current()
	p, err := pool.buildPlacementLocked(ctx, &before.Placement)
	if err == nil && len(p.Pending) < len(before.Pending) {
		pool.activatePlacementLocked(p)
	}
}

// closeUnusedBrokers closes the connections that are no longer used, and updates each broker's
// outage start time.
func (pool *Pool) closeUnusedBrokers(ctx context.Context) {
	pool.mu.Lock()
	defer pool.mu.Unlock()
	p := pool.Current()
	pool.open = slices.DeleteFunc(pool.open, func(r *Broker) bool {
		r.updateUnavailableSince()
		if slices.Contains(p.Connected, r) || r.AttachedShards.Load() > 0 || time.Since(r.lastRequested) < unusedBrokerTTL {
			return false
		}
		ctx, cancel := context.WithTimeout(ctx, closeTimeout)
		defer cancel()
		if err := r.Close(ctx); err != nil {
			pool.opts.Log.Warn("failed to close unused broker", "broker", r.ID, "error", err)
		}
		return true
	})
}
