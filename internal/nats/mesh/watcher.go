package mesh

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/wire"
)

const (
	resyncInterval  = time.Minute // how often all keys are read again
	watchRetryDelay = time.Second // delay before restarting a failed watch
	// watchStartTimeout limits the wait for a watch's consumer. A cluster drops the request during an election.
	watchStartTimeout = 5 * time.Second
	// maxPostponements is how often the resync and the start timeout are extended while a disk is slow.
	maxPostponements = 9
	// slowDiskMemory is how long a message on SubjectSlowDisk applies.
	slowDiskMemory = 10 * time.Second
)

// SubjectSlowDisk receives an empty message every second from each cluster node whose disk is slow. Creating a consumer
// then blocks the server's routes until its peers close them, so a Watcher postpones its restarts.
const SubjectSlowDisk = wire.SubjectEvent + "slow-disk"

// Watcher reports the entries of a KV bucket and changes to them. It restarts its watch
// periodically and after a reconnect, and reads all keys again, which repairs any missed update. Callbacks
// run on Run's goroutine. All except OnEntry may be nil.
type Watcher struct {
	Conn *nats.Conn // the connection of KV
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

	slowAt *atomic.Pointer[time.Time] // the last message on SubjectSlowDisk
}

// Run watches the keys until ctx ends.
func (f *Watcher) Run(ctx context.Context) {
	slowAt := new(atomic.Pointer[time.Time])
	f.slowAt = slowAt
	if f.Conn.ConnectedClusterName() != "" {
		if sub, err := f.Conn.Subscribe(SubjectSlowDisk, func(*nats.Msg) { slowAt.Store(new(time.Now())) }); err == nil {
			defer sub.Unsubscribe() //nolint:errcheck // like Subscribe, it fails only if the connection is closed
		}
	}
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

// watchOnce runs one watch until the next resync or reconnect.
func (f *Watcher) watchOnce(ctx context.Context) error {
	if f.OnStart != nil {
		f.OnStart()
	}
	// A NATS restart deletes the watch's consumer, and nats.go takes up to 20 s to replace it.
	reconnected := f.Conn.StatusChanged(nats.CONNECTED)
	// Canceling ends the watch in the background. Its Stop method would wait 5 s for the deletion of
	// the consumer if that consumer's node is offline.
	watching, cancel := context.WithCancel(ctx)
	defer f.cancelAfter(ctx, resyncInterval, cancel)()
	var listener sync.WaitGroup
	listener.Go(func() { <-reconnected; cancel() })
	defer listener.Wait()
	defer f.Conn.RemoveStatusListener(reconnected) // closes the channel
	if err := f.report(ctx, watching); watching.Err() == nil {
		return err
	}
	return nil
}

// cancelAfter calls cancel after d, or after a multiple of d while a disk is slow, unless stop is called first.
func (f *Watcher) cancelAfter(ctx context.Context, d time.Duration, cancel func()) (stop func()) {
	ctx, abort := context.WithCancel(ctx)
	var timer sync.WaitGroup
	timer.Go(func() {
		for postponed := 0; Sleep(ctx, d); postponed++ {
			if at := f.slowAt.Load(); at == nil || time.Since(*at) > slowDiskMemory || postponed == maxPostponements {
				cancel()
				return
			}
		}
	})
	return func() {
		abort()
		timer.Wait()
	}
}

// report starts a watch, and passes its entries to the callbacks until watching ends.
func (f *Watcher) report(ctx, watching context.Context) error {
	watching, cancel := context.WithCancel(watching)
	defer cancel()
	stopTimeout := f.cancelAfter(ctx, watchStartTimeout, cancel)
	w, err := f.KV.Watch(watching, f.Keys)
	stopTimeout()
	if watching.Err() != nil {
		return nil // Run starts another watch
	}
	if err != nil {
		return err
	}
	for first := true; ; {
		select {
		case <-watching.Done():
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
