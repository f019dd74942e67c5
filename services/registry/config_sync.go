package registry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// configCache holds the newest configuration that this registry has seen.
type configCache struct {
	mu      sync.Mutex
	current *configState
}

// state returns the cached configuration.
func (c *configCache) state() *configState {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.current
}

// settings returns the settings of the cached configuration.
func (c *configCache) settings() protocol.Settings {
	return c.state().settings()
}

// update replaces the cached configuration if now is newer.
func (c *configCache) update(now *configState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.current == nil || now.doc.revision > c.current.doc.revision {
		c.current = now
	}
}

// initConfig reads the stored configuration and applies the startup options: the seed if the mesh
// is not configured yet, and the change at every start.
func (s *Service) initConfig(ctx context.Context) error {
	for {
		if err := s.applyStartupConfig(ctx); !errors.Is(err, errRevisionConflict) {
			return err
		}
	}
}

// applyStartupConfig returns errRevisionConflict if another registry stored a revision first.
func (s *Service) applyStartupConfig(ctx context.Context) error {
	doc, err := s.store.config(ctx)
	if err != nil {
		return err
	}
	now := *doc
	var unusedBrokers []string
	if s.canReplaceSeed(ctx, doc) {
		now.set, now.Seeded = config.Document{}, false
		for _, b := range doc.Brokers {
			unusedBrokers = append(unusedBrokers, b.ID)
		}
	}
	if !now.Seeded && len(s.o.Config.Seed) > 0 {
		now.set, now.Seeded, now.FromFile = now.set.Merge(s.o.Config.Seed), true, true
	}
	now.set = now.set.Merge(s.o.Config.Change)
	s.warnIgnoredSeed(&now)
	before, after := newConfigState(doc), newConfigState(&now)
	if err := after.result.Err(before.result.Unknown()...); err != nil {
		return err
	}
	if err := s.checkStore(ctx, before, after); err != nil {
		return err
	}
	after.updatePlacement(before, unusedBrokers)
	if len(config.Diff(doc.set, now.set)) == 0 && doc.Seeded == now.Seeded {
		s.configuration.update(after)
		return nil
	}
	if verify := s.o.Config.Verify; verify != nil && changesPlacement(before, after) {
		if err := verify(ctx, after.placement()); err != nil {
			cause := protocol.AsError(err)
			return protocol.Errorf(cause.Code, "%s; the configuration was not stored: correct it and start again", cause.Message)
		}
	}
	now.By, now.At, now.Restores = s.o.Config.By, time.Now().UTC(), 0
	if err := s.store.putConfig(ctx, &now); err != nil {
		return err
	}
	s.configuration.update(after)
	s.broadcastConfig(after)
	return nil
}

// canReplaceSeed reports whether doc came from a file with brokers that no router has used.
// A standalone registry has no broker drivers and cannot verify the file, so it accepts a
// corrected one until a router has connected to the brokers and created its stream.
func (s *Service) canReplaceSeed(ctx context.Context, doc *configDoc) bool {
	if !doc.FromFile || len(doc.Brokers) == 0 || len(s.o.Config.Seed) == 0 {
		return false
	}
	_, err := s.store.js.Stream(ctx, shardmap.StreamName("router"))
	return errors.Is(err, jetstream.ErrStreamNotFound)
}

// warnIgnoredSeed logs each key whose stored value overrides the seed file.
func (s *Service) warnIgnoredSeed(now *configDoc) {
	for _, d := range config.Diff(now.set, now.set.Merge(s.o.Config.Seed).Merge(s.o.Config.Change)) {
		config.RedactDifference(&d)
		s.log.Warn("stored configuration overrides the file; apply the file to change it",
			"key", d.Key, "stored", string(d.Before), "file", string(d.After), "revision", now.revision)
	}
}

// broadcastConfig announces a configuration change. Delivery is best effort, because services also
// read the configuration themselves.
func (s *Service) broadcastConfig(now *configState) {
	for subject, event := range map[string]any{
		protocol.SubjectConfigChanged:   protocol.ConfigChanged{Revision: now.doc.revision},
		protocol.SubjectSettingsChanged: now.settings(),
	} {
		body, err := json.Marshal(event)
		if err == nil {
			err = s.nc.Publish(subject, body)
		}
		if err != nil {
			s.log.Warn("failed to announce configuration change", "error", err)
		}
	}
}

// confirmConfig waits until every router shard has applied a stored edit.
func (s *Service) confirmConfig(ctx context.Context, edit *editResult, purge bool) error {
	total, err := s.shardCount(ctx, "router")
	if err != nil {
		return err
	}
	settings := edit.after.settings()
	var group sync.WaitGroup
	errs := make([]error, total)
	for i := range total {
		group.Go(func() { errs[i] = s.confirmSettings(ctx, shardmap.Name("router", i), settings) })
	}
	defined := s.confirmDefinitions(ctx, edit, purge)
	group.Wait()
	if err := errors.Join(joinShardErrors(errs), defined); err != nil {
		return protocol.Errorf(protocol.CodeUnavailable, "the configuration is stored as revision %d but is not in effect everywhere yet: %s", settings.Revision, oneLine(err))
	}
	return nil
}

// joinShardErrors joins errors indexed by shard number. Shards with the same error are listed
// together.
func joinShardErrors(errs []error) error {
	shards := map[string][]string{}
	for i, err := range errs {
		if err != nil {
			shard := shardmap.Name("router", i)
			text := strings.ReplaceAll(err.Error(), "shard "+shard, "the shard")
			shards[text] = append(shards[text], shard)
		}
	}
	all := make([]error, 0, len(shards))
	for _, text := range slices.Sorted(maps.Keys(shards)) {
		all = append(all, fmt.Errorf("%s: %s", strings.Join(shards[text], ", "), text))
	}
	return errors.Join(all...)
}

// oneLine formats a joined error on a single line.
func oneLine(err error) string { return strings.ReplaceAll(err.Error(), "\n", "; ") }

// confirmSettings sends the settings to a shard's owner until it confirms them.
func (s *Service) confirmSettings(ctx context.Context, shard string, settings protocol.Settings) error {
	return s.untilConfirmed(ctx, shard, func(attempt context.Context) error {
		_, err := mesh.Request[protocol.Empty](attempt, s.nc, protocol.SubjectRouterShard+shard+"."+protocol.VerbConfigure, settings)
		return err
	})
}

// watchConfig keeps the cache in sync with edits by other registries.
func (s *Service) watchConfig(ctx context.Context) {
	f := mesh.Watcher{
		KV: s.store.kv, Keys: configKey,
		OnEntry: func(_ context.Context, entry jetstream.KeyValueEntry, _ bool) {
			if entry.Operation() != jetstream.KeyValuePut {
				return
			}
			doc, err := readConfig(entry)
			if err != nil {
				s.log.Warn("invalid configuration record", "error", err)
				return
			}
			s.configuration.update(newConfigState(doc))
		},
		OnError: func(err error) { s.log.Debug("failed to watch configuration; retrying", "error", err) },
	}
	f.Run(ctx)
}
