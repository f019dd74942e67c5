// Package meshconfig stores the mesh's versioned configuration, including its named queues and
// brokers, and applies edits to it.
package meshconfig

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"sync"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/pause"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/services/registry/internal/fanout"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
)

// Options configures a Manager.
type Options struct {
	Conn    *nats.Conn
	Bucket  *kv.Bucket
	Shards  *fanout.Client
	Users   *users.Store
	Logger  *slog.Logger
	Startup Startup
	// Subscriptions returns the subscriptions of all workers in a new slice. An edit that moves
	// queues to another broker uses it to warn about requested features that the new broker lacks.
	Subscriptions func(context.Context) ([]wire.Subscription, error)
	// OnChange, unless nil, is called when the cached configuration changes. It must not block.
	OnChange func()
	// Offline indicates that no other service is running, so edits are stored without confirmation.
	Offline bool
	// Pause is the mesh's pause, or nil. During it, edits are stored as with Offline, and Startup.Verify is not called.
	Pause *pause.State
	// Gate decides which keys the mesh's format level allows. If it is nil, the level is format.Oldest.
	Gate *format.Gate
}

// Manager reads, caches and edits the configuration. It is safe for concurrent use.
type Manager struct {
	o      Options
	nc     *nats.Conn
	bucket *kv.Bucket
	shards *fanout.Client
	log    *slog.Logger

	mu      sync.Mutex
	current *State // the newest configuration that this registry has seen
}

// New returns a manager that holds the default configuration. The caller must call Init and then
// run Watch and RetireReplaced.
func New(o Options) *Manager {
	return &Manager{o: o, nc: o.Conn, bucket: o.Bucket, shards: o.Shards, log: o.Logger, current: newState(&configDoc{})}
}

// Current returns the cached configuration, which may lag behind an edit by another registry.
func (m *Manager) Current() *State {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.current
}

// Settings returns the settings of the cached configuration.
func (m *Manager) Settings() wire.Settings { return m.Current().settings() }

// Load reads the configuration from the bucket, bypassing the cache.
func (m *Manager) Load(ctx context.Context) (*State, error) {
	entry, err := m.bucket.KV.Get(ctx, configKey)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return newState(&configDoc{set: config.Document{}}), nil
	}
	if err != nil {
		return nil, m.bucket.Unavailable(err)
	}
	if known := m.Current(); known.doc.revision == entry.Revision() { // decoding takes long with many declarations
		return known, nil
	}
	doc, err := decodeEntry(entry)
	if err != nil {
		return nil, err
	}
	now := newState(doc)
	m.cache(now)
	return now, nil
}

// cache replaces the cached configuration if the given state has a higher revision.
func (m *Manager) cache(now *State) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now.doc.revision > m.current.doc.revision {
		m.current = now
		if m.o.OnChange != nil {
			m.o.OnChange()
		}
	}
}

// broadcastConfig announces a configuration change. Delivery is best effort, because services also
// read the configuration themselves.
func (m *Manager) broadcastConfig(now *State) {
	for subject, event := range map[string]any{
		wire.SubjectConfigChanged:   wire.ConfigChanged{Revision: now.doc.revision},
		wire.SubjectSettingsChanged: now.settings(),
	} {
		body, err := json.Marshal(event)
		if err == nil {
			err = m.nc.Publish(subject, body)
		}
		if err != nil {
			m.log.Warn("failed to announce configuration change", "error", err)
		}
	}
}

// Watch keeps the cache in sync with edits by other registries until ctx ends.
func (m *Manager) Watch(ctx context.Context) {
	m.bucket.Watch(ctx, mesh.Watcher{
		Keys: configKey,
		OnEntry: func(_ context.Context, entry jetstream.KeyValueEntry, _ bool) {
			if entry.Operation() != jetstream.KeyValuePut || entry.Revision() <= m.Current().Revision() {
				return
			}
			doc, err := decodeEntry(entry)
			if err != nil {
				m.log.Warn("invalid configuration record", "error", err)
				return
			}
			m.cache(newState(doc))
		},
		OnError: func(err error) { m.log.Debug("failed to watch configuration; retrying", "error", err) },
	})
}
