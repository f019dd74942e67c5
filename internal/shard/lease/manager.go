// Package lease assigns a service's ledgers to its instances and keeps this instance's share open.
// A ledger is the append-only log and state of one shard.
package lease

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

// DefaultTTL is how long an instance may miss heartbeats before other instances acquire its
// ledgers.
const DefaultTTL = 5 * time.Second

// Handle is the Manager's view of an open ledger. *ledger.Running implements it.
type Handle interface {
	ledger.Compactable
	// Stop closes the ledger and waits until it is closed.
	Stop(ctx context.Context) error
	// Done returns a channel that is closed when the ledger has closed for any reason.
	Done() <-chan struct{}
	// Err returns the reason that the ledger closed without a call to Stop.
	Err() error
	// CommitErr returns the reason that the open ledger cannot commit, or nil.
	CommitErr() error
}

// LocalServer is an unclustered NATS server in this process. *natsserver.Server implements it.
type LocalServer interface {
	// Subscribers returns the number of subscriptions that match a subject.
	Subscribers(subject string) int
	// ProbeStore reports whether the server could store a message now. It writes nothing, and returns
	// false when ctx ends.
	ProbeStore(ctx context.Context) bool
	// HoldBlocks is ledger.Compactor.HoldBlocks.
	HoldBlocks(stream string) (release func())
}

// Options configures a Manager.
type Options struct {
	Conn    *nats.Conn
	Service string // router, retry or dlq
	// Ledgers and DefaultLedgers are layout.Options.Shards and DefaultShards.
	Ledgers, DefaultLedgers int
	// Instance names the lease holder and must be a single subject token. An instance that restarts
	// under the same name reclaims its ledgers immediately. Two running instances with the same
	// name keep fencing each other.
	Instance string
	// Open opens a ledger. It is called in one goroutine per ledger, and again whenever the ledger
	// closes unexpectedly.
	Open func(ctx context.Context, name string) (Handle, error)
	// Classifier is that of the ledgers' owners, or nil. Preloaded, if set, is called with each preload, to set its OwnerState.
	Classifier ledger.Classifier
	Preloaded  func(*ledger.Preload)
	// Lease is how long an instance may miss heartbeats before other instances acquire its ledgers.
	// All instances must use the same value. The default is DefaultTTL. Leases last longer while renewals are slow.
	Lease time.Duration
	// AcceptLoss allows starting with a stream that is missing or ends before the last sequence
	// known to be committed. If it is false, Start returns CONFLICT or a *ledger.CorruptionError.
	AcceptLoss bool
	// Slack is the number of bytes by which the streams together may exceed twice their live data before they are
	// compacted. The default is ledger.SlackForCapacity of the measured storage, or
	// ledger.DefaultSlack if the storage cannot be measured.
	Slack int64
	// Memory creates the streams, if they do not exist, with memory storage. Their contents are then
	// lost when NATS stops.
	Memory bool
	// Local is the NATS server if it runs in this process and is not clustered, and otherwise nil.
	Local LocalServer
	// Gate provides the mesh's format level, which is stored in the lease table so that an older instance
	// cannot acquire a lease. If it is nil, the level is format.Oldest.
	Gate   *format.Gate
	Logger *slog.Logger // nil discards logs
}

func (o Options) heartbeatInterval() time.Duration { return o.Lease / 5 }

// Manager keeps this instance's share of a service's ledgers open and maintains
// their streams. Leases only decide which instance tries to open a ledger. The log's fencing
// guarantees a single writer.
type Manager struct {
	o         Options
	streams   *streamSet
	kv        jetstream.KeyValue
	term      jswait.Term        // of the lease bucket
	elections *nats.Subscription // ends term; nil before Start
	all       []string           // names of all ledgers of the service
	total     atomic.Int64       // len(all), for readiness requests during Start

	cancel  context.CancelFunc
	tasks   sync.WaitGroup // the heartbeat goroutine and streamSet.run
	wake    chan struct{}  // signaled when a released ledger closes or a peer reports a change
	subs    []*nats.Subscription
	stop    sync.Once
	stopErr error

	peers     *peerView
	beacon    beacon
	preloader preloader
	pace      pace // used only by the goroutine that renews

	mu          sync.Mutex
	runners     map[string]*runner
	leaving     map[string]*runner  // released locally but not yet in the lease table
	held        map[string]bool     // ledgers assigned to this instance at the last renewal
	successors  map[string][]string // see PrepareSuccessors
	orphans     []string            // readiness messages for ledgers without a live owner
	others      int                 // number of other live instances
	lastRenewal time.Time           // start time of the last successful renewal
	extension   time.Duration       // by which the lease from lastRenewal exceeds Options.Lease
}

// NewManager returns a Manager that is idle until Start.
func NewManager(o Options) *Manager {
	o.Lease = cmp.Or(o.Lease, DefaultTTL)
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	o.Logger = o.Logger.With("service", o.Service)
	peers := newPeerView(o.Instance, o.Lease)
	m := &Manager{
		o: o, wake: make(chan struct{}, 1), pace: pace{base: o.Lease},
		peers: peers, beacon: beacon{conn: o.Conn, subject: wire.SubjectLeases + o.Service + ".beacon", view: peers},
		runners: map[string]*runner{}, leaving: map[string]*runner{}, successors: map[string][]string{},
	}
	m.preloader = preloader{load: m.preload, preloads: map[string]*preload{}}
	return m
}

// Start creates the streams and the lease bucket if needed, acquires this instance's share of the
// ledgers and waits until they are open. On failure, including the first *ledger.CorruptionError, it
// closes all ledgers again. Start must be called at most once.
func (m *Manager) Start(ctx context.Context) error {
	if err := m.prepare(ctx); err != nil {
		return err
	}
	checked, err := checkConsistency(ctx, m.o)
	if err != nil {
		return err
	}
	m.subs = append(m.subs, checked)
	if m.elections, err = m.o.Conn.Subscribe(jswait.ElectionSubject("KV_"+shardmap.LeaseBucket), func(*nats.Msg) { m.term.End() }); err != nil {
		return errors.Join(err, m.Stop(context.WithoutCancel(ctx)))
	}
	beacons, err := m.beacon.subscribe()
	if err != nil {
		return errors.Join(err, m.Stop(context.WithoutCancel(ctx)))
	}
	m.subs = append(m.subs, beacons)
	standbys, err := m.o.Conn.Subscribe(wire.SubjectStandby, func(msg *nats.Msg) { m.peers.observeStandby(time.Now(), string(msg.Data)) })
	if err != nil {
		return errors.Join(err, m.Stop(context.WithoutCancel(ctx)))
	}
	m.subs = append(m.subs, standbys)
	preloads, err := m.o.Conn.Subscribe(m.preloadSubject(m.o.Instance), subjectguard.Requests(m.o.Logger, m.preloader.handle))
	if err != nil {
		return errors.Join(err, m.Stop(context.WithoutCancel(ctx)))
	}
	m.subs = append(m.subs, preloads)
	if err := m.firstRenewal(ctx); err != nil {
		return errors.Join(err, m.Stop(context.WithoutCancel(ctx)))
	}
	hints, err := m.o.Conn.Subscribe(m.hintSubject(), func(*nats.Msg) { m.wakeUp() })
	if err != nil {
		return errors.Join(err, m.Stop(context.WithoutCancel(ctx)))
	}
	m.subs = append(m.subs, hints)
	m.notifyPeers()
	working, cancel := context.WithCancel(context.Background())
	m.cancel = cancel
	m.tasks.Go(func() { m.run(working) })
	m.tasks.Go(func() { m.streams.run(working, m.openLedgers) })
	m.tasks.Go(func() { m.beacon.run(working, m.o.heartbeatInterval()) })
	if err := m.awaitOpen(ctx); err != nil {
		return errors.Join(err, m.Stop(context.WithoutCancel(ctx)))
	}
	return nil
}

func (m *Manager) prepare(ctx context.Context) error {
	js, err := jetstream.New(m.o.Conn)
	if err != nil {
		return err
	}
	if m.streams, err = openStreams(ctx, js, m.o); err != nil {
		return err
	}
	m.all = shardmap.Names(m.o.Service, m.streams.shards)
	m.total.Store(int64(len(m.all)))
	m.kv, err = layout.OpenBucket(ctx, js, shardmap.LeaseBucket, m.o.Logger)
	return err
}

// firstRenewal checks that no stream has lost commits and acquires the initial leases. It waits while
// a stream or the lease bucket has no leader.
func (m *Manager) firstRenewal(ctx context.Context) error {
	_, err := jswait.Ensure(ctx, m.o.Logger, func(attempt context.Context) (none struct{}, err error) {
		var t table
		if _, err := m.read(attempt, &t); err != nil {
			return none, err
		}
		m.streams.expect(t.Tails)
		if err := m.streams.pollAll(attempt); err != nil {
			return none, err
		}
		m.preloadShare(ctx, &t)
		return none, m.renew(ctx)
	})
	return err
}

// awaitOpen waits until each currently assigned ledger has been opened once.
func (m *Manager) awaitOpen(ctx context.Context) error {
	m.mu.Lock()
	slots := slices.Collect(maps.Values(m.runners))
	m.mu.Unlock()
	for _, s := range slots {
		select {
		case <-s.first:
		case <-ctx.Done():
			_, reasons := m.Ready()
			return protocol.Errorf(protocol.CodeUnavailable, "timed out opening ledgers (the shards' message logs): %v", reasons)
		}
		if _, err := s.status(); isUnreadable(err) {
			return err
		}
	}
	return nil
}

// run renews the leases at every heartbeat interval and whenever it is woken.
func (m *Manager) run(ctx context.Context) {
	tick := time.NewTicker(m.o.heartbeatInterval())
	defer tick.Stop()
	failing := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.wake:
		case <-tick.C:
		}
		bounded, cancel := context.WithTimeout(ctx, m.pace.timeout(time.Now()))
		err := m.renew(bounded)
		cancel()
		if err != nil && !failing && ctx.Err() == nil {
			m.o.Logger.Warn("failed to renew leases; retrying", "error", err)
		}
		if failing = err != nil; !failing {
			mesh.Sleep(ctx, m.turnDelay())
		}
	}
}

// turnDelay returns how long to leave the lease table to the other instances after a renewal. Only one write can be in
// progress, so an instance that renewed continuously on slow storage could keep the others from renewing.
func (m *Manager) turnDelay() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.extension == 0 {
		return 0
	}
	elapsed := time.Since(m.lastRenewal)
	return min(time.Duration(m.others)*elapsed, (m.o.Lease+m.extension-elapsed)/3)
}

// Stop closes all ledgers, waiting at most until ctx ends, and releases their leases. Further calls
// wait for the first. Stop may be called without Start.
func (m *Manager) Stop(ctx context.Context) error {
	m.stop.Do(func() { m.stopErr = m.shutdown(ctx) })
	return m.stopErr
}

func (m *Manager) shutdown(ctx context.Context) error {
	defer m.elections.Unsubscribe() //nolint:errcheck // fails only if it is nil or the connection is closed
	for _, sub := range m.subs {
		_ = sub.Unsubscribe() // fails only if the connection is closed
	}
	m.preloader.stop()
	defer m.preloader.tasks.Wait()
	if m.cancel != nil {
		m.cancel()
		m.tasks.Wait()
	}
	m.mu.Lock()
	for name, s := range m.runners {
		s.release(ctx)
		m.leaving[name] = s
	}
	clear(m.runners)
	leaving := slices.Collect(maps.Values(m.leaving))
	m.mu.Unlock()
	for _, s := range leaving {
		<-s.done
	}
	m.mu.Lock()
	m.held = nil
	successors := maps.Clone(m.successors)
	m.mu.Unlock()
	if m.kv == nil {
		return nil
	}
	if m.Alone() { // otherwise the other instances record the final tails
		bounded, cancel := context.WithTimeout(ctx, m.o.Lease/2)
		_ = m.streams.pollAll(bounded) // on failure, the tails of the previous poll are recorded
		cancel()
	}
	err := m.updateLeases(ctx, func(t *table) { t.handOver(m.o.Instance, successors) })
	if err == nil {
		m.notifyPeers()
	}
	return err
}

func (m *Manager) hintSubject() string { return wire.SubjectLeases + m.o.Service }

// notifyPeers makes the other instances read the lease table immediately. If the notification is
// lost, they read it at their next heartbeat.
func (m *Manager) notifyPeers() {
	if err := m.o.Conn.Publish(m.hintSubject(), nil); err != nil {
		m.o.Logger.Debug("failed to notify peers of lease change", "error", err)
	}
}

// Owned returns the sorted names of the ledgers that this instance has leased.
func (m *Manager) Owned() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Sorted(maps.Keys(m.runners))
}

// openLedgers returns the ledgers of a stream that are open on this instance.
func (m *Manager) openLedgers(stream string) []ledger.Compactable {
	m.mu.Lock()
	defer m.mu.Unlock()
	var open []ledger.Compactable
	for name, s := range m.runners {
		if h := s.handle(); h != nil && m.Stream(name) == stream {
			open = append(open, h)
		}
	}
	return open
}

// Alone reports whether no other instance of the service is known to be alive.
func (m *Manager) Alone() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.others == 0
}

// StreamStorage describes how NATS stores a service's streams.
type StreamStorage struct {
	Memory   bool
	Replicas int
}

// Storage returns the least durable actual settings of the service's streams. It must be called
// after Start or from Options.Open.
func (m *Manager) Storage() StreamStorage { return m.streams.weakestStorage() }

// Stream returns the name of the stream that holds a ledger. Pass it as ledger.Options.Stream in
// Options.Open.
func (m *Manager) Stream(name string) string { return m.streams.of(name).name }

// Throttle returns the rate limiter for message transfers into a ledger's stream. Pass it as
// ledger.Options.Throttle in Options.Open.
func (m *Manager) Throttle(name string) *ledger.Throttle { return &m.streams.of(name).throttle }

// SweepTrigger returns the ledger.Options.SweepTrigger of a ledger.
func (m *Manager) SweepTrigger(name string) *ledger.SweepTrigger { return m.streams.of(name).trigger }

// Total returns the number of the service's ledgers, or 0 until Start has opened the streams.
func (m *Manager) Total() int { return int(m.total.Load()) }

// Holds reports whether this instance certainly still holds the lease on a ledger: it has neither
// expired on the monotonic clock nor been released. Owners check it before side
// effects that fencing cannot prevent, such as deliveries.
func (m *Manager) Holds(name string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.runners[name] != nil && m.currentLocked()
}

// State is what an instance knows about its lease on a ledger.
type State int

const (
	// NotHeld means that the ledger is free or belongs to another instance.
	NotHeld State = iota
	// Expired means that the renewal is overdue, so the ledger may have a new owner.
	Expired
	// Held means that no other instance can have opened the ledger.
	Held
)

// LeaseState returns the state of the lease on a ledger. Unlike Holds, it counts a ledger as held
// while this instance is closing it to pass it to another instance.
func (m *Manager) LeaseState(name string) State {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case !m.held[name]:
		return NotHeld
	case !m.currentLocked():
		return Expired
	default:
		return Held
	}
}

func (m *Manager) currentLocked() bool {
	now := time.Now()
	age := now.Sub(m.lastRenewal)
	return age < m.o.Lease || m.extension > 0 && age < m.o.Lease+m.peers.usableExtension(now, m.extension)
}

// Disrupted reports whether this instance has missed two renewals, or another instance two beacons. That
// is the first sign of a failed NATS node.
func (m *Manager) Disrupted() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	since := time.Now().Add(-2 * m.o.heartbeatInterval())
	return m.lastRenewal.Before(since) || m.peers.anySilent(since)
}

// HasOutage reports whether the leases of this instance have run out, or were last renewed more than limit ago.
func (m *Manager) HasOutage(limit time.Duration) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return !m.currentLocked() || time.Since(m.lastRenewal) > limit
}

// Outage describes why this instance cannot renew its leases, for the error of a publish. It returns ""
// while the leases are current.
func (m *Manager) Outage() string {
	m.mu.Lock()
	current := m.currentLocked()
	m.mu.Unlock()
	switch {
	case current:
		return ""
	case m.o.Conn.ConnectedClusterName() == "":
		return "storage unavailable: JetStream accepts no writes"
	default:
		return "storage unavailable: the NATS cluster has no quorum or is electing a leader (check `waybill cluster status`)"
	}
}

// Ready reports whether every ledger of the service has a live owner and all ledgers of this
// instance are open and able to commit. If not, it returns the reasons.
func (m *Manager) Ready() (ok bool, reasons []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.currentLocked() {
		reasons = append(reasons, fmt.Sprintf("the leases of the %s ledgers have not been renewed; check that NATS is running with JetStream enabled", m.o.Service))
	}
	for _, name := range slices.Sorted(maps.Keys(m.runners)) {
		switch open, err := m.runners[name].status(); {
		case open && err != nil:
			reasons = append(reasons, fmt.Sprintf("%s cannot commit: %v; check that JetStream is healthy and has free space, and that no other client publishes to %s",
				name, err, shardmap.Subject(m.o.Service, name)))
		case open:
		case err != nil:
			reasons = append(reasons, fmt.Sprintf("%s is not open: %v", name, err))
		default:
			reasons = append(reasons, name+" is being opened")
		}
	}
	return len(reasons)+len(m.orphans) == 0, append(reasons, m.orphans...)
}

// Coverage names the shards that this instance owns, for a reply that covers all of them.
func (m *Manager) Coverage() wire.ShardCoverage {
	return wire.ShardCoverage{Shards: m.Owned(), Total: m.Total()}
}
