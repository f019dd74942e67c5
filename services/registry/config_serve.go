package registry

import (
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// readConfig returns a revision of the configuration from the bucket, bypassing the cache.
func (s *Service) readConfig(ctx context.Context, q protocol.ConfigRequest) (protocol.StoredConfig, error) {
	doc, err := s.configAt(ctx, q.Revision)
	if err != nil {
		return protocol.StoredConfig{}, err
	}
	state := newConfigState(doc)
	return protocol.StoredConfig{ConfigRevision: state.revision(), Config: *state.config(), Set: doc.set.JSON(), Placement: state.placement()}, nil
}

// configAt reads the given revision, or the newest if revision is 0.
func (s *Service) configAt(ctx context.Context, revision uint64) (*configDoc, error) {
	if revision == 0 {
		return s.store.config(ctx)
	}
	all, err := s.store.configHistory(ctx)
	for _, doc := range all {
		if doc.revision == revision {
			return doc, err
		}
	}
	if err == nil {
		err = protocol.Errorf(protocol.CodeNotFound, "configuration revision %d not found: only the last %d revisions are kept", revision, maxRevisions)
	}
	return nil, err
}

// configHistory lists the retained revisions, newest first.
func (s *Service) configHistory(ctx context.Context, q protocol.ConfigHistoryRequest) (protocol.ConfigHistory, error) {
	h := protocol.ConfigHistory{Revisions: []protocol.ConfigRevision{}}
	all, err := s.store.configHistory(ctx)
	for i := len(all) - 1; i >= 0 && (q.Limit <= 0 || len(h.Revisions) < q.Limit); i-- {
		revision := newConfigState(all[i]).revision()
		if i > 0 {
			revision.Differences = config.Diff(all[i-1].set, all[i].set)
		} else if len(all) < maxRevisions { // otherwise the previous revision is no longer retained
			revision.Differences = config.Diff(nil, all[i].set)
		}
		h.Revisions = append(h.Revisions, revision)
	}
	return h, err
}

// changeConfig handles a request to edit the configuration.
func (s *Service) changeConfig(ctx context.Context, q protocol.ConfigEdit) (protocol.ConfigEditReply, error) {
	ctx, cancel := context.WithTimeout(ctx, editTimeout)
	defer cancel()
	e := configEdit{by: q.Actor, expect: q.IfRevision, dryRun: q.Check, purge: q.Purge, restores: q.Restore, abandon: q.Abandon}
	var err error
	if e.change, err = s.parseChange(ctx, q); err != nil {
		return protocol.ConfigEditReply{}, err
	}
	edit, err := s.editConfig(ctx, e)
	if err != nil {
		return protocol.ConfigEditReply{}, err
	}
	reply := protocol.ConfigEditReply{ConfigRevision: edit.after.revision(), Warnings: edit.after.result.WarningTexts()}
	reply.Differences = edit.differences
	reply.Warnings = append(reply.Warnings, brokerWarnings(&edit)...)
	if !q.Check {
		edit.warnings = append(edit.warnings, s.unsupportedWarnings(ctx, &edit)...)
	}
	reply.Warnings = append(reply.Warnings, slices.Compact(slices.Sorted(slices.Values(edit.warnings)))...)
	if edit.before.config().RunJobsIn != edit.after.config().RunJobsIn {
		reply.Warnings = append(reply.Warnings, "key run_jobs_in: takes effect when the routers restart")
	}
	was, now := config.BuiltinOf(edit.before.config().Adapter), config.BuiltinOf(edit.after.config().Adapter)
	if was.InMemory() && !now.InMemory() {
		reply.Warnings = append(reply.Warnings, "key adapter.config.store_method: takes effect at the next start of NATS, which loses the messages in memory")
	}
	if was.FilePath != now.FilePath {
		reply.Warnings = append(reply.Warnings, "key adapter.config.file_path: has no effect, because the store's location is fixed at the first start")
	}
	return reply, nil
}

// parseChange validates an edit request and returns the function that applies it.
func (s *Service) parseChange(ctx context.Context, q protocol.ConfigEdit) (func(*configState) (config.Document, error), error) {
	if len(q.Actor) > protocol.MaxConfigActor {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "by is too long: %d bytes, the limit is %d", len(q.Actor), protocol.MaxConfigActor)
	}
	if q.Restore == 0 {
		change, err := config.ParseDocument(q.Change)
		return mergePatch(change, q.Replace), err
	}
	if len(q.Change) > 0 {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "change and restore are mutually exclusive: set at most one")
	}
	doc, err := s.configAt(ctx, q.Restore)
	if err != nil {
		return nil, err
	}
	return func(*configState) (config.Document, error) { return doc.set, nil }, nil
}

// mergePatch returns a function that applies change as a JSON merge patch to the current document,
// or to an empty one if replace is true.
func mergePatch(change config.Document, replace bool) func(*configState) (config.Document, error) {
	return func(now *configState) (config.Document, error) {
		if replace {
			return config.Document{}.Merge(change), nil
		}
		return now.doc.set.Merge(change), nil
	}
}
