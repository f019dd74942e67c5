// Package upgrade coordinates the format level (see package format) of a mesh whose instances run
// different versions. Every instance is a Member, and the registry serves a Coordinator.
package upgrade

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/pause"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

const (
	// subjectReport requests a report from every Member: reportRequest → report. The readiness subject
	// cannot serve this purpose, because an instance must be visible before it first reads data.
	subjectReport = clientwire.Prefix + "upgrade.report"
	// refreshInterval is the time between a Member's reads of the mesh record, and retryInterval the time
	// after a read that failed, or found no mesh or a paused one. readTimeout limits each read.
	refreshInterval = 10 * time.Second
	retryInterval   = time.Second
	readTimeout     = 2 * time.Second
)

type reportRequest struct {
	// Level is the mesh's level. A Member at a lower level reads the mesh record before it replies.
	Level format.Level `json:"level"`
}

type report struct {
	wire.UpgradeInstance

	Features []wire.UpgradeFeature `json:"features,omitempty"`
	Peers    []string              `json:"peers,omitempty"`
}

// Options configures a Member.
type Options struct {
	Service, Instance, Version string
	// Gate is required. The Member advertises its Build and keeps its level equal to the mesh's.
	Gate *format.Gate
	// Pause, if not nil, is kept equal to the mesh's pause.
	Pause *pause.State
	// OnUnsupported is required. It is called with UNSUPPORTED, possibly repeatedly, if the running
	// instance finds the mesh at a level that it does not support. It must make the instance stop,
	// without waiting for that.
	OnUnsupported func(error)
	// OnLevel, if not nil, is called with the mesh's level after each read, even if the level is too high.
	// A level that is too low is omitted, so that its refusal changes nothing. Calls do not overlap.
	OnLevel func(format.Level)
	// Peers, if not nil, returns the instances of Service that belong to the mesh even while they are
	// offline. An upgrade cannot be finalized without them.
	Peers func() []string
	// AcceptLoss is layout.Options.AcceptLoss, for a Join that finds no mesh record.
	AcceptLoss bool
	Logger     *slog.Logger // nil discards logs
}

// Member reports an instance's version to `waybill mesh upgrade status`, and keeps the instance's format.Gate at
// the mesh's format level.
type Member struct {
	o      Options
	js     jetstream.JetStream
	sub    *nats.Subscription
	cancel context.CancelFunc
	tasks  sync.WaitGroup
	// responding is held while a request for a report is served, so that Stop can wait for it.
	responding sync.Mutex

	mu       sync.Mutex
	revision uint64 // of the newest mesh record that was applied
	storage  string // the StorageID of that record; a rebuilt record starts at revision 1 again
}

// Start starts a Member without waiting for JetStream or for a mesh to exist. The caller must call Stop.
func Start(nc *nats.Conn, o Options) (*Member, error) {
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	js, err := jetstream.New(nc)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	m := &Member{o: o, js: js, cancel: cancel}
	if m.sub, err = nc.Subscribe(subjectReport, subjectguard.Requests(o.Logger, func(msg *nats.Msg) { m.respond(ctx, msg) })); err != nil {
		cancel()
		return nil, err
	}
	m.tasks.Go(func() {
		for mesh.Sleep(ctx, m.poll(ctx)) {
		}
	})
	return m, nil
}

// Join is like Start, but returns once o.Gate has the mesh's level. A service calls it before it reads
// or writes any data. Join creates the mesh if there is none, and waits and fails like layout.Open. It
// returns UNSUPPORTED, and writes nothing, if the instance does not support the level.
func Join(ctx context.Context, nc *nats.Conn, o Options) (*Member, error) {
	m, err := Start(nc, o)
	if err != nil {
		return nil, err
	}
	if err = m.Refresh(ctx); protocol.CodeOf(err) == protocol.CodeNotFound {
		if _, err = layout.Open(ctx, m.js, layout.Options{AcceptLoss: o.AcceptLoss, Logger: o.Logger}); err == nil {
			err = m.Refresh(ctx)
		}
	}
	if err != nil {
		return nil, errors.Join(err, m.Stop(ctx))
	}
	return m, nil
}

// Stop ends the Member and waits for the callbacks in its Options. It always returns nil, and has the
// signature of a mesh.Lifecycle cleanup.
func (m *Member) Stop(context.Context) error {
	_ = m.sub.Unsubscribe() // fails only if the connection is closed
	m.cancel()
	m.responding.Lock()
	defer m.responding.Unlock()
	m.tasks.Wait()
	return nil
}

// Refresh reads and applies the mesh's level now. It waits for JetStream until ctx ends. It returns
// NOT_FOUND if there is no mesh, and UNSUPPORTED if the instance does not support the level.
func (m *Member) Refresh(ctx context.Context) error {
	_, err := jswait.Ensure(ctx, m.o.Logger, func(ctx context.Context) (struct{}, error) { return struct{}{}, m.read(ctx) })
	return err
}

// poll makes one attempt to read the level, and returns the time until the next. After a failure, the
// instance keeps its level.
func (m *Member) poll(ctx context.Context) time.Duration {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	err := m.read(ctx)
	if err == nil && !m.o.Pause.IsPaused() {
		return refreshInterval
	}
	if protocol.CodeOf(err) == protocol.CodeUnsupported {
		m.o.OnUnsupported(err)
	}
	return retryInterval
}

// read applies the mesh record. If a Coordinator is about to raise the level beyond this instance's,
// read cancels that by rewriting the record, because the Coordinator may have listed the instances
// before this one started. Only one of the two conditional writes can succeed.
func (m *Member) read(ctx context.Context) error {
	for {
		r, err := layout.Read(ctx, m.js.Conn())
		if err == nil {
			err = m.apply(r)
		}
		if err != nil || r.Finalizing <= m.o.Gate.Build().Newest {
			return err
		}
		r.Finalizing = 0
		if err := layout.Write(ctx, m.js, r); protocol.CodeOf(err) != protocol.CodeConflict {
			return err
		}
	}
}

func (m *Member) apply(r *layout.Record) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	err := m.o.Gate.Build().Check("the mesh", r.Level)
	if r.StorageID == m.storage && r.Revision < m.revision { // a concurrent read was newer
		return err
	}
	m.storage, m.revision = r.StorageID, r.Revision
	if m.o.OnLevel != nil && r.Level >= m.o.Gate.Build().Oldest {
		m.o.OnLevel(r.Level)
	}
	if err == nil {
		m.o.Gate.Set(r.Level)
		m.o.Pause.Set(r.Paused)
	}
	return err
}

func (m *Member) respond(ctx context.Context, msg *nats.Msg) {
	m.responding.Lock()
	defer m.responding.Unlock()
	if ctx.Err() != nil {
		return
	}
	var q reportRequest
	if json.Unmarshal(msg.Data, &q) == nil && q.Level > m.o.Gate.Level() {
		m.poll(ctx)
	}
	build := m.o.Gate.Build()
	r := report{
		Service: m.o.Service, Instance: m.o.Instance, Version: m.o.Version,
		Level: int(m.o.Gate.Level()), OldestLevel: int(build.Oldest), NewestLevel: int(build.Newest),
	}
	for _, f := range build.Features {
		r.Features = append(r.Features, wire.UpgradeFeature{Name: string(f.Feature), Level: int(f.Level), Summary: f.Summary})
	}
	if m.o.Peers != nil {
		r.Peers = m.o.Peers()
	}
	if body, err := json.Marshal(r); err == nil {
		_ = msg.Respond(body) // the Coordinator handles a missing reply
	}
}
