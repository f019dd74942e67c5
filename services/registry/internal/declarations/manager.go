// Package declarations applies the queue options and the schedules that applications declare.
//
// Worker records hold what each worker declares, and the configuration's record holds what applies. Every registry
// compares the two when either changes, and stores the difference with a compare-and-swap. Routers read the result with
// the definitions of the named queues, so no step depends on the registry that began it.
package declarations

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/fanout"
	"github.com/waybill-mq/waybill/services/registry/internal/meshconfig"
	"github.com/waybill-mq/waybill/services/registry/internal/workers"
)

const (
	requestTimeout = 8 * time.Second
	// checkTimeout limits the counting of stored messages, and optionalTimeout the requests whose failure is harmless.
	checkTimeout        = 4 * time.Second
	optionalTimeout     = time.Second
	maxConcurrentChecks = 8
	// retryInterval is the time between attempts to apply a pending or failed change.
	retryInterval = 2 * time.Second
)

// Manager stores, applies and reports declarations. It is safe for concurrent use once its fields are set.
type Manager struct {
	Config  *meshconfig.Manager
	Workers *workers.Directory
	Gate    *format.Gate
	// New creates Schedules and Dropped. The caller must set their fields and run them too.
	Schedules *Schedules
	Dropped   *DroppedStages

	shards    *fanout.Client
	log       *slog.Logger
	changed   chan struct{}
	confirmed atomic.Pointer[meshconfig.State] // a revision that all router shards have applied
}

// New returns a manager. The caller must set its fields, whose values notify it, and then call Run.
func New(shards *fanout.Client, log *slog.Logger) *Manager {
	return &Manager{
		shards: shards, log: log, changed: make(chan struct{}, 1),
		Schedules: &Schedules{log: log, changed: make(chan struct{}, 1), applied: map[string]appliedSchedules{}},
		Dropped:   &DroppedStages{log: log, changed: make(chan struct{}, 1)},
	}
}

// Notify reports that the cached workers or the cached configuration have changed.
func (m *Manager) Notify() {
	for _, changed := range []chan struct{}{m.changed, m.Schedules.changed, m.Dropped.changed} {
		select {
		case changed <- struct{}{}:
		default:
		}
	}
}

// Run keeps the stored declarations up to date until ctx ends. It sends no request while they match the workers'.
func (m *Manager) Run(ctx context.Context) {
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.changed:
		case <-retry:
		}
		if !m.keepsDeclarations() { // finalizing an upgrade sends no notification
			retry = time.After(retryInterval)
		}
		applications := map[string]bool{}
		for _, d := range m.elect(m.Workers.CachedDeclarers(), m.Config.Current()).outstanding() {
			applications[d.Application] = true
		}
		for name := range applications {
			if _, err := m.reconcile(ctx, name); err != nil && ctx.Err() == nil {
				m.log.Warn("failed to apply declared queue options; retrying", "application", name, "error", err)
			}
			retry = time.After(retryInterval)
		}
	}
}

func (m *Manager) keepsDeclarations() bool { return m.Gate.Require(format.KeptDeclarations) == nil }

func (m *Manager) elect(declarers []*wire.Declarer, now *meshconfig.State) election {
	return newElection(declarers, now.Declarations(), m.keepsDeclarations())
}

// Apply stores what an application's registered workers declare, and returns once the routers apply it.
func (m *Manager) Apply(ctx context.Context, application string) error {
	now, err := m.reconcile(ctx, application)
	if err != nil {
		return err
	}
	if err := m.confirm(ctx, now, application); err != nil {
		return err
	}
	return m.Schedules.apply(ctx, application)
}

// reconcile stores what an application's registered workers declare.
func (m *Manager) reconcile(ctx context.Context, application string) (*meshconfig.State, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return m.update(ctx, nil, func(now *meshconfig.State, next wire.Declarations) error {
		// The workers are read after the configuration, so a write never replaces one that is based on newer workers.
		declarers, err := m.Workers.Declarers(ctx)
		if err != nil {
			return err
		}
		wanted := m.elect(declarers, now).outstanding()
		maps.DeleteFunc(wanted, func(_ string, d wire.Declaration) bool { return d.Application != application })
		m.applyPossible(ctx, now, wanted, next)
		return nil
	})
}

// update calls change with the newest configuration and a copy of its declarations, and stores the modified copy. It
// repeats this until nothing changes, and returns the last configuration.
func (m *Manager) update(ctx context.Context, creator *wire.User, change func(now *meshconfig.State, next wire.Declarations) error) (*meshconfig.State, error) {
	for {
		now, err := m.Config.Load(ctx)
		if err != nil {
			return nil, err
		}
		next := wire.Declarations{}
		maps.Copy(next, now.Declarations())
		if err := change(now, next); err != nil || maps.EqualFunc(next, now.Declarations(), wire.Declaration.Equal) {
			return now, err
		}
		for key, d := range next {
			if !d.Equal(now.Declarations()[key]) {
				d.UpdatedAt = meshtime.Now()
				next[key] = d
			}
		}
		if err := m.Config.Declare(ctx, now, next, creator); err != nil && !errors.Is(err, kvdoc.ErrConflict) {
			return nil, err
		}
	}
}

// applyPossible copies the wanted declarations to next, and advances each by one step.
func (m *Manager) applyPossible(ctx context.Context, now *meshconfig.State, wanted, next wire.Declarations) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	var mu sync.Mutex
	var checks errgroup.Group
	checks.SetLimit(maxConcurrentChecks)
	for key, d := range wanted {
		checks.Go(func() error {
			d := m.advance(ctx, now, key, d)
			mu.Lock()
			defer mu.Unlock()
			next[key] = d
			return nil
		})
	}
	_ = checks.Wait() // no check returns an error
}

// advance returns the next state of a wanted declaration. A pending change first fences its queue if that is empty, and
// applies if the queue is still empty behind the fence. A queue whose messages cannot be counted is not empty.
func (m *Manager) advance(ctx context.Context, now *meshconfig.State, key string, d wire.Declaration) wire.Declaration {
	isEmpty := func() bool { return m.Config.CheckEmpty(ctx, key, "") == nil }
	d.Applied, d.Fenced = m.applicable(now, key, d.Declared), false
	switch {
	case !d.IsPending():
	case !now.Declarations()[key].Fenced:
		d.Fenced = isEmpty() && m.awaitRouters(ctx, now) == nil // a missing shard would prolong the fence
	case m.awaitRouters(ctx, now) == nil && isEmpty():
		if isEmpty() { // one count can miss a message that moves between the retry service and a router
			d.Applied = d.Declared
		}
	}
	return d
}

// applicable returns the part of a declaration that can apply even if its queue holds messages. That is all of it once
// every router can revise stored messages.
func (m *Manager) applicable(now *meshconfig.State, key string, declared protocol.QueueOptions) protocol.QueueOptions {
	if m.keepsDeclarations() || !wire.IsStage(key) && !exists(now, key) { // a stage accepts messages before it is declared
		return declared
	}
	return applicableWithBacklog(key, now.Declarations()[key], declared, func(o protocol.QueueOptions) protocol.QueueOptions { return now.Resolve(key, o) })
}

// exists reports whether key is a named queue that exists, or a declared stage.
func exists(now *meshconfig.State, key string) bool {
	_, isDeclared := now.Declarations()[key]
	return isDeclared || now.Definition(key) != nil
}

// confirm waits until all router shards apply an application's declarations in now. It sends no request if they have
// confirmed those before, so that further workers can register while a shard fails over.
func (m *Manager) confirm(ctx context.Context, now *meshconfig.State, application string) error {
	confirmed := m.confirmed.Load()
	for key, d := range now.Declarations() {
		if d.Application == application && (confirmed == nil || !confirmed.Declarations()[key].Equal(d)) {
			return m.awaitRouters(ctx, now)
		}
	}
	return nil
}

func (m *Manager) awaitRouters(ctx context.Context, now *meshconfig.State) error {
	err := m.shards.AwaitDefinitions(ctx, now.Revision())
	if err == nil {
		m.confirmed.Store(now)
	}
	return err
}
