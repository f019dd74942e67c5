package workers

import (
	"encoding/json"
	"sync"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
)

// Settings is this router's copy of the mesh settings. The registry includes them in worker
// listings and events, and publishes them when they change.
type Settings struct {
	onChange func()

	mu      sync.Mutex
	current wire.Settings
}

// NewSettings returns the default settings. onChange is called after each update.
func NewSettings(onChange func()) *Settings {
	return &Settings{onChange: onChange, current: wire.DefaultSettings()}
}

// Current returns the latest settings.
func (s *Settings) Current() wire.Settings {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current
}

// Apply stores settings if they are not nil and newer than the cached ones.
func (s *Settings) Apply(settings *wire.Settings) {
	if settings != nil && s.update(*settings) {
		s.onChange()
	}
}

func (s *Settings) update(settings wire.Settings) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if settings.Revision <= s.current.Revision {
		return false
	}
	s.current = settings
	return true
}

// handleSettingsChanged applies a settings event from the registry.
func (c *Cache) handleSettingsChanged(m *nats.Msg) {
	var settings wire.Settings
	if err := json.Unmarshal(m.Data, &settings); err != nil {
		c.opts.Log.Warn("failed to decode settings event", "error", err)
		return
	}
	c.settings.Apply(&settings)
}
