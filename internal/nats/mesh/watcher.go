package mesh

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

const (
	resyncInterval  = time.Minute // how often all keys are read again
	watchRetryDelay = time.Second // delay before restarting a failed watch
)

// Watcher reports the entries of a KV bucket and changes to them. It restarts its watch
// periodically and reads all keys again, which repairs any missed update. Callbacks run on Run's
// goroutine. All except OnEntry may be nil.
type Watcher struct {
	KV   jetstream.KeyValue
	Keys string // a subject pattern
	// OnStart is called at the start of each watch. OnEntry is called with each key's latest entry,
	// including deletions, and then with every change; first is true for the initial entries.
	// OnSynced is called after the last initial entry.
	OnStart  func()
	OnEntry  func(ctx context.Context, entry jetstream.KeyValueEntry, first bool)
	OnSynced func()
	// OnError is called when a watch fails. The watch is then retried.
	OnError func(err error)
}

// Run watches the keys until ctx ends.
func (f *Watcher) Run(ctx context.Context) {
	for ctx.Err() == nil {
		err := f.watchOnce(ctx)
		if err == nil || ctx.Err() != nil {
			continue
		}
		if f.OnError != nil {
			f.OnError(err)
		}
		Sleep(ctx, watchRetryDelay)
	}
}

// watchOnce runs one watch until the next resync is due.
func (f *Watcher) watchOnce(ctx context.Context) error {
	if f.OnStart != nil {
		f.OnStart()
	}
	// Canceling ends the watch in the background. Its Stop method would wait 5 s for the deletion of
	// the consumer if that consumer's node is offline.
	watching, cancel := context.WithCancel(ctx)
	defer cancel()
	w, err := f.KV.Watch(watching, f.Keys)
	if err != nil {
		return err
	}
	end := time.NewTimer(resyncInterval)
	defer end.Stop()
	for first := true; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-end.C:
			return nil
		case entry, open := <-w.Updates():
			switch {
			case !open:
				return errors.New("KV watch closed unexpectedly")
			case entry != nil:
				f.OnEntry(ctx, entry, first)
			default:
				first = false
				if f.OnSynced != nil {
					f.OnSynced()
				}
			}
		}
	}
}
