package jswait

import (
	"context"

	"github.com/nats-io/nats.go/jetstream"
)

// Watch is like jetstream.KeyValue.Watch, but stopping the watcher never blocks. The Stop of nats.go
// waits for the deletion of the watcher's consumer, which takes 5 s to fail during an election.
func (kv LeaderKV) Watch(ctx context.Context, keys string, opts ...jetstream.WatchOpt) (jetstream.KeyWatcher, error) {
	ctx, cancel := context.WithCancel(ctx)
	w, err := kv.KeyValue.Watch(ctx, keys, opts...)
	if err != nil {
		cancel()
		return nil, err
	}
	return watcher{w, cancel}, nil
}

// WatchAll is like Watch for all keys.
func (kv LeaderKV) WatchAll(ctx context.Context, opts ...jetstream.WatchOpt) (jetstream.KeyWatcher, error) {
	return kv.Watch(ctx, jetstream.AllKeys, opts...)
}

type watcher struct {
	jetstream.KeyWatcher

	cancel context.CancelFunc
}

// Stop ends the watcher's context. nats.go then unsubscribes and deletes the consumer in a goroutine
// that it started for that purpose.
func (w watcher) Stop() error {
	w.cancel()
	return nil
}
