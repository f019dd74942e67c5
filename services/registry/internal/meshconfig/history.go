package meshconfig

import (
	"context"

	"github.com/waybill-mq/waybill/services/registry/internal/kv"
)

// archiveKey is the bucket key whose revisions are copies of edits. Declarations use up the retained revisions of
// configKey, so each edit is copied before a declaration follows it.
const archiveKey = "config-archive"

// editRevision returns the revision of the edit that d's keys come from, or 0.
func (d *configDoc) editRevision() uint64 {
	if d.LastEdit != nil {
		return *d.LastEdit
	}
	return d.revision
}

// history holds the retained revisions of both keys, oldest first.
type history struct{ recent, archived []*configDoc }

func (m *Manager) readHistory(ctx context.Context) (h history, err error) {
	if h.recent, err = m.readRevisions(ctx, configKey); err == nil {
		h.archived, err = m.readRevisions(ctx, archiveKey)
	}
	return h, err
}

func (m *Manager) readRevisions(ctx context.Context, key string) ([]*configDoc, error) {
	entries, err := m.bucket.History(ctx, key)
	if err != nil {
		return nil, err
	}
	docs := make([]*configDoc, len(entries))
	for i, entry := range entries {
		if docs[i], err = decodeEntry(entry); err != nil {
			return nil, err
		}
	}
	return docs, nil
}

// lastArchived returns the newest copy, or an empty document at revision 0.
func (h history) lastArchived() *configDoc {
	if len(h.archived) == 0 {
		return &configDoc{}
	}
	return h.archived[len(h.archived)-1]
}

func (h history) unarchived() (edits []*configDoc) {
	for _, doc := range h.recent {
		if doc.LastEdit == nil && doc.revision > h.lastArchived().editRevision() {
			edits = append(edits, doc)
		}
	}
	return edits
}

// edits returns the last kv.MaxRevisions edits, oldest first.
func (h history) edits() (all []*configDoc) {
	for _, doc := range h.archived {
		edit := *doc
		edit.revision = doc.editRevision()
		all = append(all, &edit)
	}
	all = append(all, h.unarchived()...)
	return all[max(0, len(all)-kv.MaxRevisions):]
}

// archiveEdits copies the edits that the archive lacks. It returns kvdoc.ErrConflict if another request does so first.
func (m *Manager) archiveEdits(ctx context.Context) error {
	h, err := m.readHistory(ctx)
	if err != nil {
		return err
	}
	last := h.lastArchived().revision
	for _, doc := range h.unarchived() {
		doc.LastEdit, doc.Declarations, doc.Creators = new(doc.revision), nil, nil
		if last, err = m.bucket.Bucket.Put(ctx, archiveKey, doc, last); err != nil { // this Put keeps earlier revisions
			return err
		}
	}
	return nil
}
