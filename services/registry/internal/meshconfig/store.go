package meshconfig

import (
	"context"
	"encoding/json"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// configKey is the bucket key of the configuration.
const configKey = layout.ConfigKey

// configDoc is one stored revision of the configuration. The explicitly set keys are stored at the
// top level, next to the metadata fields.
type configDoc struct {
	kvdoc.Header
	// By is the author of the revision.
	By       string    `json:"changed_by,omitempty"`
	At       time.Time `json:"changed_at,omitzero"`
	Restores uint64    `json:"restores,omitempty"`
	// Seeded is true once an initial configuration file (a seed file) was applied or the
	// configuration was edited. Seed files are ignored from then on.
	Seeded bool `json:"seeded,omitempty"`
	// FromFile is true from the time a file seeds the configuration until the first edit.
	FromFile bool `json:"from_file,omitempty"`
	// Brokers lists the remote brokers that may hold messages, including those that are no longer
	// configured. PlacementRevision counts the changes to the mapping of queues to brokers.
	Brokers           []wire.PlacedBroker `json:"placed_brokers,omitempty"`
	PlacementRevision uint64              `json:"placement_revision,omitempty"`
	// Creators maps each named queue or stage that counts toward a user's wire.LimitQueues to that user.
	Creators map[string]string `json:"queue_creators,omitempty"`
	// Declarations share this record with the definitions, so that one revision identifies a queue's effective options.
	Declarations wire.Declarations `json:"declarations,omitempty"`
	// LastEdit is nil in an edit. In a revision that changed only Declarations, and in an archived copy, it is the
	// revision of the edit that the keys come from, or 0 if there was none.
	LastEdit *uint64 `json:"last_edit,omitempty"`

	set      config.Document
	revision uint64 // KV revision; 0 if the record does not exist
}

// parseKeys sets d.set from the fields of the record that are not metadata.
func (d *configDoc) parseKeys() error {
	keys, err := json.Marshal(d.UnknownFields())
	if err == nil {
		d.set, err = config.ParseDocument(keys)
	}
	return err
}

func decodeEntry(entry jetstream.KeyValueEntry) (*configDoc, error) {
	d := &configDoc{revision: entry.Revision()}
	if err := kvdoc.Unmarshal(entry.Value(), d); err != nil {
		return nil, err
	}
	err := d.parseKeys()
	return d, err
}

// readNewest reads the newest revision. An unconfigured mesh has an empty document at revision 0.
func (m *Manager) readNewest(ctx context.Context) (*configDoc, error) {
	d := &configDoc{set: config.Document{}}
	revision, err := m.bucket.Get(ctx, configKey, d)
	if err != nil || revision == 0 {
		return d, err
	}
	d.revision = revision
	err = d.parseKeys()
	return d, err
}

// putConfig stores doc and updates doc.revision. It returns kvdoc.ErrConflict if a newer revision
// exists. The bucket retains earlier revisions as the history.
func (m *Manager) putConfig(ctx context.Context, doc *configDoc) error {
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(doc.set.JSON(), &fields); err != nil {
		return err
	}
	doc.SetUnknownFields(fields)
	data, err := kvdoc.Marshal(doc)
	if err != nil {
		return err
	}
	// Declarations have their own limit, so that neither they nor edits can take the other's space. See CheckRoom.
	if size := int64(len(data)) - encodedSize(doc.Declarations); doc.LastEdit == nil && size > m.maxConfigSize() {
		return protocol.Errorf(protocol.CodeLimitExceeded, "the configuration is too large: %d bytes is more than half of the NATS max_payload (%d); define fewer queues or raise max_payload", size, m.nc.MaxPayload())
	}
	revision, err := m.bucket.Append(ctx, configKey, data, doc.revision)
	if err != nil {
		return err
	}
	doc.revision = revision
	return nil
}

// maxConfigSize returns the limit on the stored configuration in bytes, excluding the declarations.
func (m *Manager) maxConfigSize() int64 { return m.nc.MaxPayload() / 2 }
