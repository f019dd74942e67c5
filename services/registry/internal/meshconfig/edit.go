package meshconfig

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// configEdit is a request to change the configuration.
type configEdit struct {
	by        string
	restores  uint64   // revision that is being restored, if any
	expect    *uint64  // required current revision; nil accepts any
	dryRun    bool     // validate only
	purge     bool     // discard the jobs of removed queues
	abandon   []string // names of brokers that may be retired although they hold messages
	retire    []string // ids of empty brokers to retire
	undeclare string   // named queue whose declaration is removed
	// confirmsOnlyChange skips the confirmation by all shards if the edit changes nothing.
	confirmsOnlyChange bool
	// creator, if set, is the user toward whose limit the added queues count.
	creator *wire.User
	// change returns the new document. It must not modify the document in now.
	change func(now *State) (config.Document, error)
}

// editResult is the result of a configEdit.
type editResult struct {
	before, after *State // identical if nothing changed
	differences   []wire.ConfigDifference
	discarded     int64    // jobs discarded from removed queues
	warnings      []string // queue options that have no effect on their brokers
}

// editConfig validates an edit as a whole, has the affected routers check it, and stores it with a
// compare-and-swap. It returns once every shard has applied the edit. An invalid edit changes
// nothing.
//
// A concurrent edit causes CONFLICT only if it changes the same keys, and does not already include this edit.
func (m *Manager) editConfig(ctx context.Context, e configEdit) (editResult, error) {
	var first *State // state at the first attempt
	for {
		edit, err := m.prepareEdit(ctx, e, first)
		if err != nil || e.dryRun {
			return edit, err
		}
		if first == nil {
			first = edit.before
		}
		if edit.after != edit.before {
			if err := m.putConfig(ctx, edit.after.doc); errors.Is(err, kvdoc.ErrConflict) {
				continue
			} else if err != nil {
				return edit, err
			}
			m.cache(edit.after)
			m.broadcastConfig(edit.after)
		} else {
			m.cache(edit.after) // another registry may have stored the same edit
		}
		if m.isOffline() || e.confirmsOnlyChange && edit.after == edit.before {
			return edit, nil
		}
		err = m.confirmConfig(ctx, &edit, e.purge)
		return edit, err
	}
}

// prepareEdit applies an edit to the stored configuration and validates the result without storing
// it.
func (m *Manager) prepareEdit(ctx context.Context, e configEdit, first *State) (editResult, error) {
	doc, err := m.readNewest(ctx)
	if err != nil {
		return editResult{}, err
	}
	if e.expect != nil && (*e.expect < doc.editRevision() || *e.expect > doc.revision) { // declarations do not conflict
		return editResult{}, revisionConflictError(doc, "the edit expects revision %d", *e.expect)
	}
	edit := editResult{before: newState(doc)}
	set, err := e.change(edit.before)
	if err != nil {
		return edit, err
	}
	edit.differences = config.Diff(doc.set, set)
	if first != nil && first.doc.revision != doc.revision && len(edit.differences) > 0 {
		if wanted, err := e.change(first); err == nil && config.Overlap(config.Diff(first.doc.set, wanted), config.Diff(first.doc.set, doc.set)) {
			return edit, revisionConflictError(doc, "that revision changed the same keys concurrently")
		}
	}
	declarations := maps.Clone(doc.Declarations)
	delete(declarations, e.undeclare)
	edit.after = newState(&configDoc{
		Header: doc.Header, By: cmp.Or(e.by, "unknown"), At: meshtime.Now(), Restores: e.restores, Seeded: true,
		Declarations: declarations, set: set, revision: doc.revision,
	})
	edit.after.updatePlacement(edit.before, append(edit.before.idsOf(e.abandon), e.retire...))
	if len(edit.differences) == 0 && !changesPlacement(edit.before, edit.after) && !edit.before.isDeclared(e.undeclare) {
		edit.after = edit.before
		return edit, nil
	}
	if err := m.checkKeys(edit.before, edit.after); err != nil {
		return edit, err
	}
	if err := edit.recordCreators(e.creator); err != nil {
		return edit, err
	}
	if err := edit.checkShare(e.creator, m.maxConfigSize()); err != nil {
		return edit, err
	}
	if err := m.checkStore(ctx, edit.before, edit.after); err != nil {
		return edit, err
	}
	if m.isOffline() {
		err := m.checkOffline(ctx, &edit, e.abandon)
		return edit, err
	}
	if len(e.retire) == 0 {
		if err := m.checkBrokers(ctx, edit.before, edit.after, e.abandon); err != nil {
			return edit, err
		}
	}
	err = m.checkDefinitions(ctx, &edit, e.purge)
	return edit, err
}

// checkKeys returns an error if after has an invalid key, adds an unknown key, or sets a key that needs a higher
// format level than the mesh has.
func (m *Manager) checkKeys(before, after *State) error {
	if err := after.result.Err(before.result.Unknown()...); err != nil {
		return err
	}
	return cmp.Or(after.result.RequireFeatures(m.o.Gate, before.result), after.checkDeclaredBrokers())
}

// isOffline reports whether the routers can neither check nor confirm an edit.
func (m *Manager) isOffline() bool { return m.o.Offline || m.o.Pause.IsPaused() }

// checkOffline rejects edits that require other services to be running.
func (m *Manager) checkOffline(ctx context.Context, edit *editResult, abandon []string) error {
	if queues := edit.changedQueues(); len(queues) > 0 {
		return protocol.Errorf(protocol.CodeUnavailable, "cannot define, change or remove queue %s while the mesh is stopped or paused: omit queue_configs and apply it once the mesh is running", queues[0])
	}
	return m.checkRetired(ctx, edit.before, edit.after, abandon)
}

func revisionConflictError(doc *configDoc, format string, args ...any) error {
	if doc.revision == 0 {
		return protocol.Errorf(protocol.CodeConflict, "the mesh has no stored configuration, but "+format+"; read the configuration and edit it again", args...)
	}
	return protocol.Errorf(protocol.CodeConflict, "the configuration is at revision %d, stored by %s at %s: "+format+"; read the configuration and edit it again",
		append([]any{doc.revision, doc.By, doc.At.Format(time.RFC3339)}, args...)...)
}

// checkStore rejects a switch to in-memory storage if the mesh already stores messages on disk.
func (m *Manager) checkStore(ctx context.Context, before, after *State) error {
	was, now := config.BuiltinOf(before.Config().Adapter), config.BuiltinOf(after.Config().Adapter)
	if was.InMemory() || !now.InMemory() {
		return nil
	}
	stream, err := m.shards.RouterStream(ctx)
	if err != nil || stream == nil || stream.Storage == jetstream.MemoryStorage {
		return err
	}
	return protocol.Errorf(protocol.CodeConflict, "cannot change adapter.config.store_method: this mesh stores its messages on disk, and they would be abandoned; to use %s, start a new mesh on an empty data directory", config.StoreMemory)
}

// confirmConfig waits until every router shard has applied a stored edit.
func (m *Manager) confirmConfig(ctx context.Context, edit *editResult, purge bool) error {
	settings := edit.after.settings()
	var group sync.WaitGroup
	var configured error
	group.Go(func() { configured = m.shards.Configure(ctx, settings) })
	defined := m.confirmDefinitions(ctx, edit, purge)
	group.Wait()
	if err := errors.Join(configured, defined); err != nil {
		return protocol.Errorf(protocol.CodeUnavailable, "the configuration is stored as revision %d but is not in effect everywhere yet: %s", settings.Revision, strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	return nil
}
