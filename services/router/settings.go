package router

import (
	"context"
	"encoding/json"
	"sync"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// settingsCache is this router's copy of the mesh settings. The registry includes them in worker
// listings and events, and publishes them when they change.
type settingsCache struct {
	mu      sync.Mutex
	current protocol.Settings
}

func (s *Service) currentSettings() protocol.Settings {
	s.settings.mu.Lock()
	defer s.settings.mu.Unlock()
	return s.settings.current
}

// applySettings applies settings if they are newer than the cached ones.
func (s *Service) applySettings(settings *protocol.Settings) {
	if settings == nil || !s.settings.update(*settings) {
		return
	}
	if settings.PlacementRevision > s.currentPlacement().Revision {
		s.signalPlacementChanged()
	}
	s.eachShard((*shard).applySettings)
}

func (s *settingsCache) update(settings protocol.Settings) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if settings.Revision <= s.current.Revision {
		return false
	}
	s.current = settings
	return true
}

// handleSettingsChanged applies a settings event from the registry.
func (s *Service) handleSettingsChanged(m *nats.Msg) {
	var settings protocol.Settings
	if err := json.Unmarshal(m.Data, &settings); err != nil {
		s.log.Warn("failed to decode settings event", "error", err)
		return
	}
	s.applySettings(&settings)
}

// Configure applies settings and replies once the shard uses them and their placement.
func (o *shardHandle) Configure(ctx context.Context, settings protocol.Settings) (protocol.Empty, error) {
	o.svc.applySettings(&settings)
	if err := o.svc.syncPlacement(ctx, settings.PlacementRevision); err != nil {
		return protocol.Empty{}, err
	}
	done := make(chan error, 1)
	_, err := queryShard(ctx, o, func(sh *shard) protocol.Empty {
		sh.applyPlacement(o.svc.currentPlacement())
		sh.bindings.afterCommit(func(err error) { done <- err })
		return protocol.Empty{}
	})
	if err != nil {
		return protocol.Empty{}, err
	}
	select {
	case err = <-done:
	case <-o.running.Done():
		err = Qpublish_ErrShardMoving
	case <-ctx.Done():
		err = ctx.Err()
	}
	return protocol.Empty{}, err
}

// applySettings applies the current settings and broker defaults to future deliveries.
func (sh *shard) applySettings() {
	for _, q := range sh.queues {
		if q.refreshDefaults() {
			q.updateDemand()
			sh.markDispatchable(q)
		}
	}
}

// refreshDefaults reapplies the current defaults to the queue and its consumers. It does nothing
// and returns false for a named queue or a queue without consumers.
func (q *queue) refreshDefaults() bool {
	if q.jobs != nil || len(q.consumers) == 0 {
		return false
	}
	for _, c := range q.consumers {
		c.applyDefaults()
	}
	q.applyOptions()
	return true
}
