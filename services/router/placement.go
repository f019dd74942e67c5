package router

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivers"
)

const (
	configRetryInterval = 250 * time.Millisecond
	// legacyRegistryChecks is how many times in a row a running registry must fail to serve the
	// configuration before it counts as an older version. A starting registry can briefly behave
	// the same way.
	legacyRegistryChecks = 4

	brokerConnectTimeout      = 6 * time.Second
	unusedBrokerTTL           = 30 * time.Second // how long an unused connection stays open
	brokerMaintenanceInterval = 500 * time.Millisecond
	brokerRetryDelay          = 3 * time.Second // after a failed connection attempt
)

// placement is the mapping of queues to brokers, with this router's connections to them. It is
// replaced, never modified.
type placement struct {
	protocol.Placement

	sequence uint64 // increases with each placement that this router activates
	routing  *config.Routing
	brokers  []*remoteBroker // in the order of Placement.Brokers
	pending  []pendingBroker
}

// pendingBroker is a draining broker to which the router has not connected yet.
type pendingBroker struct {
	protocol.PlacedBroker

	err   error
	since time.Time
}

// remoteBroker is a router's connection to a remote broker.
type remoteBroker struct {
	broker.Remote
	id                  string
	adapter             protocol.Adapter
	displayName         string // for messages
	address             string // for messages
	deadLetterLocations locationCache
	breaker             circuitBreaker

	attachedShards   atomic.Int64 // shards that have a store on this broker
	unavailableSince atomic.Int64 // Unix nanoseconds; 0 while available
	lastRequested    time.Time    // when a placement last needed this connection
}

// Name returns the ID that identifies the broker in ledger metadata.
func (r *remoteBroker) Name() string { return r.id }

// Capabilities returns the broker's features.
func (r *remoteBroker) Capabilities() driver.Capabilities { return r.Info().Capabilities }

// brokerPool holds a router's open broker connections and its current placement.
type brokerPool struct {
	mu       sync.Mutex // held while a placement is built
	open     []*remoteBroker
	sequence uint64
	changed  chan struct{} // signals that the configured placement may have changed
	current  atomic.Pointer[placement]
}

func (s *Service) currentPlacement() *placement { return s.brokers.current.Load() }

// brokerByID returns the configuration of a broker, or nil.
func (p *placement) brokerByID(id string) *protocol.PlacedBroker {
	for i := range p.Brokers {
		if p.Brokers[i].ID == id {
			return &p.Brokers[i]
		}
	}
	return nil
}

// nameOf returns the name of a broker, or its id if it is not in the placement.
func (p *placement) nameOf(id string) string {
	if b := p.brokerByID(id); b != nil {
		return b.Name
	}
	return id
}

// initFixedPlacement sets the placement from Options.Brokers and Options.Adapter. It applies unless
// the mesh configuration replaces it.
func (s *Service) initFixedPlacement() error {
	p := &placement{Placement: protocol.Placement{Adapter: cmp.Or(s.opts.Adapter, s.builtin.Name())}}
	for _, b := range s.opts.Brokers {
		name := b.Info().ID
		if name == s.builtin.Name() || p.brokerByID(name) != nil {
			return protocol.Errorf(protocol.CodeInvalidArgs, "duplicate broker name %s: broker names must be unique", name)
		}
		p.brokers = append(p.brokers, &remoteBroker{Remote: b, id: name, displayName: name, address: "its address"})
		p.Brokers = append(p.Brokers, protocol.PlacedBroker{ID: name, Name: name, Adapter: protocol.Adapter{Name: name}, State: protocol.BrokerActive})
	}
	if p.Adapter != s.builtin.Name() && p.brokerByID(p.Adapter) == nil {
		return protocol.Errorf(protocol.CodeInvalidArgs, "adapter %s is not one of the configured brokers", p.Adapter)
	}
	var err error
	p.routing, err = config.NewRouting(&p.Placement)
	s.brokers.current.Store(p)
	return err
}

// openBrokers connects to Options.Brokers. It fails if any of them is unreachable.
func (s *Service) openBrokers(ctx context.Context) error {
	s.lifecycle.Add("brokers", s.closeBrokers)
	for _, r := range s.currentPlacement().brokers {
		if err := r.Open(ctx); err != nil {
			return err
		}
		s.brokers.open = append(s.brokers.open, r)
	}
	return nil
}

func (s *Service) closeBrokers(ctx context.Context) error {
	s.brokers.mu.Lock()
	defer s.brokers.mu.Unlock()
	errs := make([]error, 0, len(s.brokers.open))
	for _, r := range s.brokers.open {
		errs = append(errs, r.Close(ctx))
	}
	s.brokers.open = nil
	return errors.Join(errs...)
}

// loadPlacement reads the placement from the registry and connects to its brokers. It fails if an
// active broker is unreachable. It waits for the registry, because a message stored on the wrong
// broker would never be delivered.
func (s *Service) loadPlacement(ctx context.Context) error {
	if !s.opts.UseRegistryConfig {
		return nil
	}
	t := time.NewTicker(configRetryInterval)
	defer t.Stop()
	for legacyChecks := 0; ; {
		stored, err := mesh.Request[protocol.StoredConfig](ctx, s.conn, protocol.SubjectConfig, protocol.ConfigRequest{})
		if err == nil {
			return cmp.Or(s.configureJobNamespace(ctx, &stored.Config), withStartupRemedy(s.initPlacement(ctx, stored.Placement)))
		}
		legacyChecks++
		if protocol.CodeOf(err) != protocol.CodeUnavailable || !s.hasRegistry(ctx) {
			legacyChecks = 0
		}
		if legacyChecks == legacyRegistryChecks {
			return nil // an older registry supports only the builtin adapter
		}
		select {
		case <-t.C:
		case <-ctx.Done():
			return protocol.Errorf(protocol.CodeUnavailable, "failed to read the mesh configuration from the registry (%v): start the registry", err)
		}
	}
}

// VerifyPlacement connects to the brokers of p and disconnects again. It returns the error
// with which a router would refuse to start, such as UNAVAILABLE for an unreachable broker.
func VerifyPlacement(ctx context.Context, p protocol.Placement) error {
	s, err := New(Options{})
	if err != nil {
		return err
	}
	err = s.initPlacement(ctx, p)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	_ = s.closeBrokers(ctx) // a slow disconnect does not make the placement invalid
	return err
}

// withStartupRemedy adds recovery instructions to the error of an unavailable broker that prevents
// startup.
func withStartupRemedy(err error) error {
	if protocol.CodeOf(err) != protocol.CodeUnavailable {
		return err
	}
	return protocol.Errorf(protocol.CodeUnavailable, "%s; restore the broker, or set it to drain and move its routes to another broker: waybill config apply, with --data DIR if the whole mesh is stopped", protocol.AsError(err).Message)
}

// slowConnectThreshold distinguishes a connection timeout from a refused connection.
const slowConnectThreshold = 2 * time.Second

// initPlacement activates the first placement. It retries once after a timeout, because a broker
// that has just started can be slow to accept its first connection.
func (s *Service) initPlacement(ctx context.Context, p protocol.Placement) error {
	s.brokers.mu.Lock()
	defer s.brokers.mu.Unlock()
	began := time.Now()
	err := s.replacePlacementLocked(ctx, p)
	if protocol.CodeOf(err) == protocol.CodeUnavailable && time.Since(began) > slowConnectThreshold && ctx.Err() == nil {
		s.log.Warn("broker connection timed out; retrying once", "error", err)
		err = s.replacePlacementLocked(ctx, p)
	}
	if err != nil {
		return err
	}
	return s.checkDuplicateBrokers(ctx)
}

// checkDuplicateBrokers returns an error if two active entries refer to the same broker, because
// each would treat the other's queues as its own. A draining duplicate only causes a warning: its
// address may have been reused by another entry's broker.
func (s *Service) checkDuplicateBrokers(ctx context.Context) error {
	p := s.currentPlacement()
	for _, duplicate := range p.findDuplicates(ctx) {
		a, b := p.brokerByID(duplicate.ID), p.brokerByID(duplicate.Other)
		err := config.DuplicateBrokerError(a, b)
		if a.State != protocol.BrokerActive || b.State != protocol.BrokerActive {
			s.log.Warn("two configured brokers are the same broker", "broker", a.Name, "other", b.Name, "error", err)
			continue
		}
		return protocol.Errorf(protocol.CodeOf(err), "%s; set one entry to drain and move its routes to the other: waybill config apply, with --data DIR if the whole mesh is stopped; retire it once it is empty", protocol.AsError(err).Message)
	}
	return nil
}

// hasRegistry reports whether a registry responds.
func (s *Service) hasRegistry(ctx context.Context) bool {
	_, err := mesh.Request[protocol.WorkersPage](ctx, s.conn, protocol.SubjectWorkers, protocol.WorkersRequest{Limit: 1})
	return err == nil
}

// preparePlacement connects to the brokers of a proposed placement and validates it, without
// activating it.
func (s *Service) preparePlacement(ctx context.Context, p protocol.Placement) (protocol.PrepareReply, error) {
	ctx, cancel := context.WithTimeout(ctx, brokerConnectTimeout)
	defer cancel()
	s.brokers.mu.Lock()
	defer s.brokers.mu.Unlock()
	built, err := s.buildPlacementLocked(ctx, &p)
	if err == nil {
		err = s.checkNames(ctx, built)
	}
	if err != nil {
		return protocol.PrepareReply{}, err
	}
	return protocol.PrepareReply{Instance: s.opts.Instance, Duplicates: built.findDuplicates(ctx)}, nil
}

// findDuplicates returns the pairs of entries that refer to the same broker. Unavailable brokers
// cannot be compared and are skipped.
func (p *placement) findDuplicates(ctx context.Context) (all []protocol.DuplicateBroker) {
	for i, a := range p.brokers {
		for _, b := range p.brokers[i+1:] {
			if a.adapter.Name != b.adapter.Name {
				continue
			}
			if same, err := a.SameBroker(ctx, b.Remote); err == nil && same {
				all = append(all, protocol.DuplicateBroker{ID: a.id, Other: b.id})
			}
		}
	}
	return all
}

// syncPlacement activates the registry's placement if the current one is older than number.
func (s *Service) syncPlacement(ctx context.Context, number uint64) error {
	if !s.opts.UseRegistryConfig || s.currentPlacement().Revision >= number {
		return nil
	}
	s.brokers.mu.Lock()
	defer s.brokers.mu.Unlock()
	if s.currentPlacement().Revision >= number {
		return nil
	}
	stored, err := mesh.Request[protocol.StoredConfig](ctx, s.conn, protocol.SubjectConfig, protocol.ConfigRequest{})
	if err != nil {
		return err
	}
	if stored.Placement.Revision < number {
		return protocol.Errorf(protocol.CodeUnavailable, "the registry has not seen the latest configuration change yet: try again")
	}
	return s.replacePlacementLocked(ctx, stored.Placement)
}

// replacePlacementLocked connects to the brokers of a placement and activates it. The caller must
// hold s.brokers.mu.
func (s *Service) replacePlacementLocked(ctx context.Context, to protocol.Placement) error {
	p, err := s.buildPlacementLocked(ctx, &to)
	if err == nil {
		s.activatePlacementLocked(p)
	}
	return err
}

// activatePlacementLocked makes p the current placement and sends it to the shards. The caller must
// hold s.brokers.mu.
func (s *Service) activatePlacementLocked(p *placement) {
	s.brokers.sequence++
	p.sequence = s.brokers.sequence
	s.brokers.current.Store(p)
	s.eachShard(func(sh *shard) { sh.applyPlacement(p) })
}

// buildPlacementLocked connects to the brokers of a placement. It fails if an active broker is
// unreachable; other unreachable brokers become pending and are retried later. The caller must hold
// s.brokers.mu.
func (s *Service) buildPlacementLocked(ctx context.Context, to *protocol.Placement) (*placement, error) {
	p := &placement{Placement: *to}
	var err error
	if p.routing, err = config.NewRouting(to); err != nil {
		return nil, err
	}
	for _, b := range to.Brokers {
		r, err := s.connectBrokerLocked(ctx, b)
		switch {
		case err == nil:
			p.brokers = append(p.brokers, r)
		case b.State == protocol.BrokerActive:
			return nil, err
		default:
			p.pending = append(p.pending, pendingBroker{b, err, s.pendingSince(b.ID)})
		}
	}
	return p, nil
}

// pendingSince returns when the connection to a pending broker first failed.
func (s *Service) pendingSince(id string) time.Time {
	if current := s.currentPlacement(); current != nil {
		for _, b := range current.pending {
			if b.ID == id {
				return b.since
			}
		}
	}
	return time.Now().UTC()
}

// connectBrokerLocked returns the open connection to b, connecting if there is none. The caller
// must hold s.brokers.mu.
func (s *Service) connectBrokerLocked(ctx context.Context, b protocol.PlacedBroker) (*remoteBroker, error) {
	for _, r := range s.brokers.open {
		if r.id == b.ID && r.adapter.Name == b.Adapter.Name && bytes.Equal(r.adapter.Config, b.Adapter.Config) {
			r.lastRequested = time.Now()
			return r, nil
		}
	}
	built, err := drivers.New(b, s.log)
	if err != nil {
		return nil, err
	}
	if err := built.Open(ctx); err != nil {
		return nil, errors.Join(err, built.Close(ctx))
	}
	r := &remoteBroker{Remote: built, id: b.ID, adapter: b.Adapter, displayName: b.Name, address: b.Address, lastRequested: time.Now()}
	s.brokers.open = append(s.brokers.open, r)
	return r, nil
}

// signalPlacementChanged triggers a comparison of the current placement with the configuration.
func (s *Service) signalPlacementChanged() {
	select {
	case s.brokers.changed <- struct{}{}:
	default:
	}
}

// runBrokerMaintenance applies placement changes, connects to pending brokers and closes unused
// connections until ctx ends.
func (s *Service) runBrokerMaintenance(ctx context.Context) {
	t := time.NewTicker(brokerMaintenanceInterval)
	defer t.Stop()
	var lastFailure time.Time
	for {
		select {
		case <-s.brokers.changed:
		case <-t.C:
		case <-ctx.Done():
			return
		}
		if time.Since(lastFailure) > brokerRetryDelay && !s.reconcilePlacement(ctx) {
			lastFailure = time.Now()
		}
		s.closeUnusedBrokers(ctx)
	}
}

// reconcilePlacement applies the configured placement and reports whether all of its brokers are
// connected.
func (s *Service) reconcilePlacement(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, brokerConnectTimeout)
	defer cancel()
	if err := s.syncPlacement(ctx, s.currentSettings().PlacementRevision); err != nil {
		s.log.Warn("failed to apply broker placement; retrying", "error", err)
		return false
	}
	s.connectPendingBrokers(ctx)
	return len(s.currentPlacement().pending) == 0
}

// connectPendingBrokers retries the connections to pending brokers.
func (s *Service) connectPendingBrokers(ctx context.Context) {
	if len(s.currentPlacement().pending) == 0 {
		return
	}
	s.brokers.mu.Lock()
	defer s.brokers.mu.Unlock()
	before := s.currentPlacement()
	p, err := s.buildPlacementLocked(ctx, &before.Placement)
	if err == nil && len(p.pending) < len(before.pending) {
		s.activatePlacementLocked(p)
	}
}

// closeUnusedBrokers closes the connections that are no longer used, and updates each broker's
// outage start time.
func (s *Service) closeUnusedBrokers(ctx context.Context) {
	s.brokers.mu.Lock()
	defer s.brokers.mu.Unlock()
	p := s.currentPlacement()
	s.brokers.open = slices.DeleteFunc(s.brokers.open, func(r *remoteBroker) bool {
		r.updateUnavailableSince()
		if slices.Contains(p.brokers, r) || r.attachedShards.Load() > 0 || time.Since(r.lastRequested) < unusedBrokerTTL {
			return false
		}
		ctx, cancel := context.WithTimeout(ctx, closeTimeout)
		defer cancel()
		if err := r.Close(ctx); err != nil {
			s.log.Warn("failed to close unused broker", "broker", r.id, "error", err)
		}
		return true
	})
}

// updateUnavailableSince records when the broker's current outage was first observed.
func (r *remoteBroker) updateUnavailableSince() {
	switch {
	case r.Health().PublishErr == nil:
		r.unavailableSince.Store(0)
	case r.unavailableSince.Load() == 0:
		r.unavailableSince.Store(time.Now().UnixNano())
	}
}
