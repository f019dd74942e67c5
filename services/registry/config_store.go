package registry

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/kvdoc"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// configKey is the bucket key of the configuration.
const configKey = "config"

// configDoc is one stored revision of the configuration. The explicitly set keys are stored at the
// top level, next to the metadata fields.
type configDoc struct {
	kvdoc.Header
	// By is the author of the revision.
	By       string    `json:"changed_by,omitempty"`
	At       time.Time `json:"changed_at,omitzero"`
	Restores uint64    `json:"restores,omitempty"`
	// Seeded is true once a seed file was applied or the configuration was edited. Seed files are
	// ignored from then on.
	Seeded bool `json:"seeded,omitempty"`
	// FromFile is true from the time a file seeds the configuration until the first edit.
	FromFile bool `json:"from_file,omitempty"`
	// Brokers lists the remote brokers that may hold messages, including those that are no longer
	// configured. PlacementRevision counts the changes of the placement.
	Brokers           []protocol.PlacedBroker `json:"placed_brokers,omitempty"`
	PlacementRevision uint64                  `json:"placement_revision,omitempty"`

	set      config.Document
	revision uint64 // KV revision; 0 if the record does not exist
}

func readConfig(entry jetstream.KeyValueEntry) (*configDoc, error) {
	d := &configDoc{revision: entry.Revision()}
	if err := kvdoc.Unmarshal(entry.Value(), d); err != nil {
		return nil, err
	}
	rest, err := json.Marshal(d.UnknownFields())
	if err != nil {
		return nil, err
	}
	d.set, err = config.ParseDocument(rest)
	return d, err
}

// config reads the newest revision.
func (s *store) config(ctx context.Context) (*configDoc, error) {
	entry, err := s.kv.Get(ctx, configKey)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return &configDoc{set: config.Document{}}, nil
	}
	if err != nil {
		return nil, unavailable(err)
	}
	return readConfig(entry)
}

// configHistory returns the retained revisions, oldest first.
func (s *store) configHistory(ctx context.Context) ([]*configDoc, error) {
	entries, err := s.kv.History(ctx, configKey)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, unavailable(err)
	}
	docs := make([]*configDoc, 0, len(entries))
	for _, entry := range entries {
		if entry.Operation() != jetstream.KeyValuePut {
			continue
		}
		doc, err := readConfig(entry)
		if err != nil {
			return nil, err
		}
		docs = append(docs, doc)
	}
	return docs, nil
}

// putConfig stores doc and updates doc.revision. It returns errRevisionConflict if a newer revision
// exists. The bucket retains earlier revisions as the history.
func (s *store) putConfig(ctx context.Context, doc *configDoc) error {
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(doc.set.JSON(), &fields); err != nil {
		return err
	}
	doc.SetUnknownFields(fields)
	data, err := kvdoc.Marshal(doc)
	if err != nil {
		return err
	}
	if limit := s.js.Conn().MaxPayload() / 2; int64(len(data)) > limit {
		return protocol.Errorf(protocol.CodeLimitExceeded, "the configuration is too large: %d bytes is more than half of the NATS max_payload (%d); define fewer queues or raise max_payload", len(data), s.js.Conn().MaxPayload())
	}
	revision, err := s.putConfigAt(ctx, data, doc.revision)
	switch {
	case errors.Is(err, jetstream.ErrKeyExists), errors.Is(err, jetstream.ErrKeyRevisionMismatch):
		return errRevisionConflict
	case err != nil:
		return unavailable(err)
	}
	doc.revision = revision
	return nil
}

func (s *store) putConfigAt(ctx context.Context, data []byte, expected uint64) (uint64, error) {
	if expected == 0 {
		return s.kv.Create(ctx, configKey, data)
	}
	return s.kv.Update(ctx, configKey, data, expected)
}
