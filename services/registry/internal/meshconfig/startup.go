package meshconfig

import (
	"context"
	"errors"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/security/auditlog"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Startup holds the configuration that Init applies.
type Startup struct {
	Seed   config.Document // initial configuration; applies only if the mesh is not configured yet
	Change config.Document // merged into the stored configuration at every start
	By     string          // author recorded in the history
	// Verify, if set, can reject a change to the mapping of queues to brokers before it is stored.
	Verify func(ctx context.Context, p wire.Placement) error
}

// Init reads the stored configuration and applies the startup options: Startup.Seed if the mesh is
// not configured yet, and Startup.Change at every start. It waits while the bucket has no leader.
func (m *Manager) Init(ctx context.Context) error {
	// Startup.Verify may need longer than one attempt of Ensure, so the attempts use ctx.
	_, err := jswait.Ensure(ctx, m.log, func(context.Context) (none struct{}, err error) {
		for {
			if err := m.applyStartupConfig(ctx); !errors.Is(err, kvdoc.ErrConflict) {
				return none, err
			}
		}
	})
	return err
}

// applyStartupConfig merges the startup options into the stored configuration and stores any
// change. It returns kvdoc.ErrConflict if another registry stored a revision first.
func (m *Manager) applyStartupConfig(ctx context.Context) error {
	doc, err := m.readNewest(ctx)
	if err != nil {
		return err
	}
	now := *doc
	var unusedBrokers []string
	if m.canReplaceSeed(ctx, doc) {
		now.set, now.Seeded = config.Document{}, false
		for _, b := range doc.Brokers {
			unusedBrokers = append(unusedBrokers, b.ID)
		}
	}
	if !now.Seeded && len(m.o.Startup.Seed) > 0 {
		now.set, now.Seeded, now.FromFile = now.set.Merge(m.o.Startup.Seed), true, true
	}
	now.set = now.set.Merge(m.o.Startup.Change)
	m.warnIgnoredSeed(&now)
	before, after := newState(doc), newState(&now)
	if err := m.checkKeys(before, after); err != nil {
		return err
	}
	if err := m.checkStore(ctx, before, after); err != nil {
		return err
	}
	after.updatePlacement(before, unusedBrokers)
	if len(config.Diff(doc.set, now.set)) == 0 && doc.Seeded == now.Seeded {
		m.cache(after)
		return nil
	}
	if verify := m.o.Startup.Verify; verify != nil && !m.o.Pause.IsPaused() && changesPlacement(before, after) {
		if err := verify(ctx, after.placement()); err != nil {
			cause := protocol.AsError(err)
			return protocol.Errorf(cause.Code, "%s; the configuration was not stored: correct it and start again", cause.Message)
		}
	}
	now.By, now.At, now.Restores, now.LastEdit = m.o.Startup.By, meshtime.Now(), 0, nil
	if err := m.putConfig(ctx, &now); err != nil {
		return err
	}
	m.cache(after)
	m.broadcastConfig(after)
	stored := wire.ConfigEditReply{ConfigRevision: after.metadata()}
	stored.Differences = config.Diff(doc.set, now.set)
	auditlog.Record(ctx, m.nc, m.log, &auditlog.Operation{Action: wire.OpConfigEdit.Action, SelfReported: now.By, Request: auditlog.StartupEdit{}, Reply: stored})
	return nil
}

// canReplaceSeed reports whether the seed file may replace doc, which is the case if doc came from
// a file and names brokers that no router has used yet. A standalone registry has no broker
// drivers, so it cannot detect a wrong broker setting in the file. It therefore accepts a corrected
// file until a router has connected to the brokers and created the routers' stream.
func (m *Manager) canReplaceSeed(ctx context.Context, doc *configDoc) bool {
	if !doc.FromFile || len(doc.Brokers) == 0 || len(m.o.Startup.Seed) == 0 {
		return false
	}
	stream, err := m.shards.RouterStream(ctx)
	return stream == nil && err == nil
}

// warnIgnoredSeed logs each key whose stored value overrides the seed file.
func (m *Manager) warnIgnoredSeed(now *configDoc) {
	for _, d := range config.Diff(now.set, now.set.Merge(m.o.Startup.Seed).Merge(m.o.Startup.Change)) {
		config.RedactDifference(&d)
		m.log.Warn("stored configuration overrides the file; apply the file to change it",
			"key", d.Key, "stored", string(d.Before), "file", string(d.After), "revision", now.revision)
	}
}
