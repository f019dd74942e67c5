package meshconfig

import (
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
)

// Get returns a revision of the configuration from the bucket, bypassing the cache. It masks the
// secrets if the request is made by or on behalf of a user.
func (m *Manager) Get(ctx context.Context, q wire.ConfigRequest) (wire.StoredConfig, error) {
	doc, err := m.configAt(ctx, q.Revision)
	if err != nil {
		return wire.StoredConfig{}, err
	}
	state := newState(doc)
	stored := wire.StoredConfig{ConfigRevision: state.metadata(), Config: *state.Config(), Set: doc.set.JSON(), Placement: state.placement()}
	if mesh.UserOf(ctx) != "" {
		config.RedactStored(&stored)
	}
	return stored, nil
}

// redacted returns a copy of differences with the secrets masked.
func redacted(differences []wire.ConfigDifference) []wire.ConfigDifference {
	differences = slices.Clone(differences)
	for i := range differences {
		config.RedactDifference(&differences[i])
	}
	return differences
}

// configAt reads the given revision, or the newest if revision is 0.
func (m *Manager) configAt(ctx context.Context, revision uint64) (*configDoc, error) {
	if revision == 0 {
		return m.readNewest(ctx)
	}
	retained, err := m.readHistory(ctx)
	for _, doc := range slices.Concat(retained.recent, retained.edits()) {
		if doc.revision == revision {
			return doc, err
		}
	}
	if err == nil {
		err = protocol.Errorf(protocol.CodeNotFound, "configuration revision %d not found: only the last %d revisions are kept", revision, kv.MaxRevisions)
	}
	return nil, err
}

// History lists the retained revisions, newest first, with secrets masked.
func (m *Manager) History(ctx context.Context, q wire.ConfigHistoryRequest) (wire.ConfigHistory, error) {
	h := wire.ConfigHistory{Revisions: []wire.ConfigRevision{}}
	retained, err := m.readHistory(ctx)
	all := retained.edits()
	for i := len(all) - 1; i >= 0 && (q.Limit <= 0 || len(h.Revisions) < q.Limit); i-- {
		revision := newState(all[i]).metadata()
		if i > 0 {
			revision.Differences = redacted(config.Diff(all[i-1].set, all[i].set))
		} else if len(all) < kv.MaxRevisions { // in a full history, the oldest revision's predecessor may have been dropped
			revision.Differences = redacted(config.Diff(nil, all[i].set))
		}
		h.Revisions = append(h.Revisions, revision)
	}
	return h, err
}

// Edit handles a request to edit the configuration. Secrets are masked in the reply.
func (m *Manager) Edit(ctx context.Context, q wire.ConfigEdit) (wire.ConfigEditReply, error) {
	ctx, cancel := context.WithTimeout(ctx, editTimeout)
	defer cancel()
	e := configEdit{by: q.Actor, expect: q.IfRevision, dryRun: q.Check, purge: q.Purge, restores: q.Restore, abandon: q.Abandon}
	var err error
	if e.change, err = m.parseChange(ctx, q); err != nil {
		return wire.ConfigEditReply{}, err
	}
	edit, err := m.editConfig(ctx, e)
	if err != nil {
		return wire.ConfigEditReply{}, err
	}
	reply := wire.ConfigEditReply{ConfigRevision: edit.after.metadata(), Warnings: edit.after.result.WarningTexts()}
	reply.Differences = redacted(edit.differences)
	reply.Warnings = append(reply.Warnings, brokerWarnings(&edit)...)
	if !q.Check {
		edit.warnings = append(edit.warnings, m.unsupportedWarnings(ctx, &edit)...)
	}
	reply.Warnings = append(reply.Warnings, slices.Compact(slices.Sorted(slices.Values(edit.warnings)))...)
	if edit.before.Config().RunJobsIn != edit.after.Config().RunJobsIn {
		reply.Warnings = append(reply.Warnings, "key run_jobs_in: takes effect when the routers restart")
	}
	was, now := config.BuiltinOf(edit.before.Config().Adapter), config.BuiltinOf(edit.after.Config().Adapter)
	if was.InMemory() && !now.InMemory() {
		reply.Warnings = append(reply.Warnings, "key adapter.config.store_method: takes effect at the next start of NATS, which loses the messages in memory")
	}
	if was.FilePath != now.FilePath {
		reply.Warnings = append(reply.Warnings, "key adapter.config.file_path: has no effect, because the store's location is fixed at the first start")
	}
	return reply, nil
}

// parseChange validates an edit request and returns the function that applies it.
func (m *Manager) parseChange(ctx context.Context, q wire.ConfigEdit) (func(*State) (config.Document, error), error) {
	if len(q.Actor) > wire.MaxConfigActor {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "actor is too long (it names who makes the change): %d bytes, the limit is %d", len(q.Actor), wire.MaxConfigActor)
	}
	if q.Restore == 0 {
		change, err := config.ParseDocument(q.Change)
		return func(now *State) (config.Document, error) { return now.doc.set.Edit(change, q.Replace) }, err
	}
	if len(q.Change) > 0 {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "change and restore are mutually exclusive: set at most one")
	}
	doc, err := m.configAt(ctx, q.Restore)
	if err != nil {
		return nil, err
	}
	return func(*State) (config.Document, error) { return doc.set, nil }, nil
}
