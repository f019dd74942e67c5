package registry

import (
	"context"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The settings are a subset of the configuration. They keep their own endpoints and events for
// older versions.

// readSettings returns the current settings.
func (s *Service) readSettings(context.Context, protocol.Empty) (protocol.Settings, error) {
	return s.configuration.settings(), nil
}

// changeSettings applies a settings change as a configuration edit.
func (s *Service) changeSettings(ctx context.Context, change protocol.SettingsChange) (protocol.Settings, error) {
	if _, err := change.Apply(protocol.DefaultSettings()); err != nil {
		return protocol.Settings{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	_, err := s.editConfig(ctx, configEdit{change: mergePatch(config.SettingsDocument(change), false)})
	return s.configuration.settings(), err
}
