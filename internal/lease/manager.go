// Package lease assigns a service's ledgers to its instances and keeps this instance's share open.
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

	"github.com/waybill-mq/waybill/internal/jslog"
	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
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

// Options configures a Manager.
type Options struct {
	Conn    *nats.Conn
	Service string // router, retry or dlq
	// Ledgers is the number of ledgers created at the service's first start. Later starts use the
	// number stored in the stream. The default is 16 for the router and 4 for other services.
	Ledgers int
	// Instance names the lease holder and must be a single subject token. An instance that restarts
	// under the same name reclaims its ledgers immediately. Two running instances with the same
	// name keep fencing each other.
	Instance string
	// Replicas is the replication factor of the stream and the lease bucket. The default is 1.
	Replicas int
	// Open opens a ledger. It is called in one goroutine per ledger, and again whenever the ledger
	// closes unexpectedly.
	Open func(ctx context.Context, name string) (Handle, error)
	// Lease is how long an instance may miss heartbeats before other instances acquire its ledgers.
	// All instances must use the same value. The default is DefaultTTL.
	Lease time.Duration
	// AcceptLoss allows starting with a stream that ends before the last sequence known to be
	// committed. If it is false, Start returns a *ledger.CorruptionError in that case.
	AcceptLoss bool
	// Slack sets Compactor.Slack, in bytes. The default is SlackForCapacity of the measured
	// storage, or DefaultSlack if it cannot be measured.
	Slack int64
	// Memory creates the stream, if it does not exist, with memory storage. Its contents are then
	// lost when NATS stops.
	Memory bool
	Logger *slog.Logger // nil discards logs
}

func (o Options) heartbeatInterval() time.Duration { return o.Lease / 5 }

// Manager keeps this instance's share of a service's ledgers open and runs the Compactor for
// their stream. Leases only decide which instance tries to open a ledger. The log's fencing
// guarantees a single writer.
type Manager struct {
	o      Options
	stream jetstream.Stream
	kv     jetstream.KeyValue
	all    []string // names of all ledgers of the service

	cancel  context.CancelFunc
	tasks   sync.WaitGroup // the heartbeat goroutine and the Compactor
	wake    chan struct{}  // signaled when a released ledger closes or a peer reports a change
	hints   *nats.Subscription
	stop    sync.Once
	stopErr error

	peers peerView // used only by Start and then by the heartbeat goroutine

	storage  atomic.Pointer[StreamStorage]
	throttle ledger.Throttle

	mu          sync.Mutex
	runners     map[string]*leaseRunner
	leaving     map[string]*leaseRunner // released locally but not yet in the lease table
	held        map[string]bool         // ledgers assigned to this instance at the last renewal
	orphans     []string                // readiness messages for ledgers without a live owner
	others      int                     // number of other live instances
	lastRenewal time.Time               // start time of the last successful renewal
}

// NewManager returns a Manager that is idle until Start.
func NewManager(o Options) *Manager {
	o.Lease = cmp.Or(o.Lease, DefaultTTL)
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	o.Logger = o.Logger.With("service", o.Service)
	return &Manager{
		o: o, wake: make(chan struct{}, 1),
		peers: peerView{}, runners: map[string]*leaseRunner{}, leaving: map[string]*leaseRunner{},
	}
}

// Start creates the stream and the lease bucket if needed, acquires this instance's share of the
// ledgers and waits until they are open. On failure, including the first *ledger.CorruptionError, it
// closes all ledgers again. Start must be called at most once.
func (k *Manager) Start(ctx context.Context) error {
	if err := k.prepare(ctx); err != nil {
		return err
	}
	if err := k.firstRenewal(ctx); err != nil {
		return errors.Join(err, k.Stop(context.WithoutCancel(ctx)))
	}
	hints, err := k.o.Conn.Subscribe(k.hintSubject(), func(*nats.Msg) { k.wakeUp() })
	if err != nil {
		return errors.Join(err, k.Stop(context.WithoutCancel(ctx)))
	}
	k.hints = hints
	k.notifyPeers()
	working, cancel := context.WithCancel(context.Background())
	k.cancel = cancel
	k.tasks.Go(func() { k.run(working) })
	compactor := ledger.Compactor{Conn: k.o.Conn, Stream: shardmap.StreamName(k.o.Service), LocalLedgers: k.openLedgers, Slack: k.o.Slack, Throttle: &k.throttle, Logger: k.o.Logger}
	k.tasks.Go(func() {
		if compactor.Slack == 0 {
			compactor.Slack = ledger.MeasureSlack(working, k.o.Conn, k.o.Logger)
		}
		compactor.Run(working)
	})
	if err := k.awaitOpen(ctx); err != nil {
		return errors.Join(err, k.Stop(context.WithoutCancel(ctx)))
	}
	return nil
}

func (k *Manager) prepare(ctx context.Context) error {
	js, err := jetstream.New(k.o.Conn)
	if err != nil {
		return err
	}
	if k.stream, err = jslog.EnsureStream(ctx, js, jslog.StreamOptions{
		Service: k.o.Service, Shards: k.o.Ledgers, Replicas: k.o.Replicas, Memory: k.o.Memory, Logger: k.o.Logger,
	}); err != nil {
		return err
	}
	n, err := jslog.ShardCountOf(k.stream)
	if err != nil {
		return err
	}
	for i := range n {
		k.all = append(k.all, shardmap.Name(k.o.Service, i))
	}
	k.kv, err = mesh.EnsureBucket(ctx, js, jetstream.KeyValueConfig{
		Bucket: shardmap.LeaseBucket, Description: "Waybill: shard ownership leases", History: 1, Replicas: cmp.Or(k.o.Replicas, 1),
	})
	return err
}

// firstRenewal acquires the initial leases. It retries because a stream or bucket that another
// instance has just created may not be visible on this server yet.
func (k *Manager) firstRenewal(ctx context.Context) error {
	_, err := mesh.Ensure(ctx, func(context.Context) (struct{}, error) { return struct{}{}, k.renew(ctx) })
	return err
}

// awaitOpen waits until each currently assigned ledger has been opened once.
func (k *Manager) awaitOpen(ctx context.Context) error {
	k.mu.Lock()
	slots := slices.Collect(maps.Values(k.runners))
	k.mu.Unlock()
	for _, s := range slots {
		select {
		case <-s.first:
		case <-ctx.Done():
			_, reasons := k.Ready()
			return protocol.Errorf(protocol.CodeUnavailable, "timed out opening ledgers: %v", reasons)
		}
		if _, err := s.status(); isCorruption(err) {
			return err
		}
	}
	return nil
}

// run renews the leases at every heartbeat interval and whenever it is woken.
func (k *Manager) run(ctx context.Context) {
	tick := time.NewTicker(k.o.heartbeatInterval())
	defer tick.Stop()
	failing := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-k.wake:
		case <-tick.C:
		}
		bounded, cancel := context.WithTimeout(ctx, k.o.Lease)
		err := k.renew(bounded)
		cancel()
		if err != nil && !failing && ctx.Err() == nil {
			k.o.Logger.Warn("failed to renew leases; retrying", "error", err)
		}
		failing = err != nil
	}
}

// Stop closes all ledgers, waiting at most until ctx ends, and releases their leases. Further calls
// wait for the first. Stop may be called without Start.
func (k *Manager) Stop(ctx context.Context) error {
	k.stop.Do(func() { k.stopErr = k.shutdown(ctx) })
	return k.stopErr
}

func (k *Manager) shutdown(ctx context.Context) error {
	if k.hints != nil {
		_ = k.hints.Unsubscribe() // fails only if the connection is closed
	}
	if k.cancel != nil {
		k.cancel()
		k.tasks.Wait()
	}
	k.mu.Lock()
	for name, s := range k.runners {
		s.release(ctx)
		k.leaving[name] = s
	}
	clear(k.runners)
	leaving := slices.Collect(maps.Values(k.leaving))
	k.mu.Unlock()
	for _, s := range leaving {
		<-s.done
	}
	k.mu.Lock()
	k.held = nil
	k.mu.Unlock()
	if k.kv == nil {
		return nil
	}
	err := k.updateLeases(ctx, func(t *leaseTable) { t.leave(k.o.Instance) })
	if err == nil {
		k.notifyPeers()
	}
	return err
}

func (k *Manager) hintSubject() string { return protocol.SubjectLeases + k.o.Service }

// notifyPeers makes the other instances read the lease table immediately. If the notification is
// lost, they read it at their next heartbeat.
func (k *Manager) notifyPeers() {
	if err := k.o.Conn.Publish(k.hintSubject(), nil); err != nil {
		k.o.Logger.Debug("failed to notify peers of lease change", "error", err)
	}
}

// Owned returns the sorted names of the ledgers that this instance has leased.
func (k *Manager) Owned() []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Sorted(maps.Keys(k.runners))
}

// openLedgers returns the ledgers that are open on this instance.
func (k *Manager) openLedgers() []ledger.Compactable {
	k.mu.Lock()
	defer k.mu.Unlock()
	var open []ledger.Compactable
	for _, s := range k.runners {
		if h := s.handle(); h != nil {
			open = append(open, h)
		}
	}
	return open
}

// Alone reports whether no other instance of the service is known to be alive.
func (k *Manager) Alone() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.others == 0
}

// StreamStorage describes how NATS stores a service's stream.
type StreamStorage struct {
	Memory   bool
	Replicas int
}

// Storage returns the stream's actual settings as of the last lease renewal. It must
// be called after Start.
func (k *Manager) Storage() StreamStorage { return *k.storage.Load() }

// Throttle returns the value for Options.Throttle of the managed ledgers.
func (k *Manager) Throttle() *ledger.Throttle { return &k.throttle }

// Total returns the number of the service's ledgers, or 0 before Start.
func (k *Manager) Total() int { return len(k.all) }

// Holds reports whether this instance certainly still holds the lease on a ledger: it was renewed
// less than Lease ago on the monotonic clock and has not been released. Owners check it before side
// effects that fencing cannot prevent, such as deliveries.
func (k *Manager) Holds(name string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.runners[name] != nil && k.currentLocked()
}

// LeaseState is what an instance knows about its lease on a ledger.
type State int

const (
	// NotHeld means that the ledger is free or belongs to another instance.
	NotHeld State = iota
	// Expired means that the renewal is overdue, so the ledger may have a new owner.
	Expired
	// Held means that no other instance can have opened the ledger.
	Held
)

// LeaseState returns the state of the lease on a ledger. Unlike Holds, it counts a
// ledger that is closing for a planned move as held.
func (k *Manager) LeaseState(name string) State {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch {
	case !k.held[name]:
		return NotHeld
	case !k.currentLocked():
		return Expired
	default:
		return Held
	}
}

func (k *Manager) currentLocked() bool { return time.Since(k.lastRenewal) < k.o.Lease }

// Ready reports whether every ledger of the service has a live owner and all ledgers of this
// instance are open and able to commit. If not, it returns the reasons.
func (k *Manager) Ready() (ok bool, reasons []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.currentLocked() {
		reasons = append(reasons, fmt.Sprintf("the leases of the %s ledgers have not been renewed; check that NATS is running with JetStream enabled", k.o.Service))
	}
	for _, name := range slices.Sorted(maps.Keys(k.runners)) {
		switch open, err := k.runners[name].status(); {
		case open && err != nil:
			reasons = append(reasons, fmt.Sprintf("%s cannot commit: %v; check that JetStream is healthy and has free space, and that no other client publishes to %s",
				name, err, shardmap.Subject(k.o.Service, name)))
		case open:
		case err != nil:
			reasons = append(reasons, fmt.Sprintf("%s is not open: %v", name, err))
		default:
			reasons = append(reasons, name+" is being opened")
		}
	}
	return len(reasons)+len(k.orphans) == 0, append(reasons, k.orphans...)
}
