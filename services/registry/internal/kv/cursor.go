package kv

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	catchUpTimeout = 5 * time.Second
	// catchUpRecheck is the interval at which CatchUp checks whether the record it waits for was purged.
	catchUpRecheck = 50 * time.Millisecond
	// stallTimeout is how long CatchUp waits for a silent watch before it restarts the watch. A watch's
	// consumer is lost with the node that hosts it, and nats.go takes up to 20 s to replace it.
	stallTimeout = 2 * time.Second
)

// Cursor tracks how far a watch has applied the records that match a key pattern. It lets a cache
// catch up before a read, because a client may write through one registry and read through another.
// It is safe for concurrent use.
type Cursor struct {
	bucket  *Bucket
	pattern string

	mu       sync.Mutex
	applied  uint64        // the highest revision that the watch has applied
	advanced chan struct{} // closed and replaced when applied grows; nil until Watch is called
	activeAt time.Time     // when the watch last applied a record or was restarted
	restart  func()
}

// NewCursor returns a cursor for the keys that match a subject pattern.
func (b *Bucket) NewCursor(pattern string) *Cursor { return &Cursor{bucket: b, pattern: pattern} }

// Watch runs w on the cursor's keys until ctx ends. It must be called only once.
func (c *Cursor) Watch(ctx context.Context, w mesh.Watcher) {
	c.mu.Lock()
	c.advanced = make(chan struct{})
	c.mu.Unlock()
	apply := w.OnEntry
	w.Keys = c.pattern
	w.OnEntry = func(_ context.Context, entry jetstream.KeyValueEntry, first bool) {
		apply(ctx, entry, first) // a restart does not interrupt it
		c.advance(entry.Revision())
	}
	for ctx.Err() == nil {
		watching, restart := context.WithCancel(ctx)
		c.mu.Lock()
		c.activeAt, c.restart = time.Now(), restart
		c.mu.Unlock()
		c.bucket.Watch(watching, w)
		restart()
	}
}

// restartIfStalled restarts a watch that has been both behind and silent for stallTimeout.
func (c *Cursor) restartIfStalled(behindSince time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if min(time.Since(behindSince), time.Since(c.activeAt)) >= stallTimeout {
		c.restart()
	}
}

func (c *Cursor) advance(revision uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.activeAt = time.Now()
	if revision > c.applied {
		close(c.advanced)
		c.applied, c.advanced = revision, make(chan struct{})
	}
}

func (c *Cursor) position() (applied uint64, advanced <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.applied, c.advanced
}

// CatchUp waits until the watch has applied every record that was stored before the call. It returns the
// set of keys that exist, because a watch does not see a record being purged. It returns UNAVAILABLE if JetStream does
// not respond or the watch is still behind after 5 s.
func (c *Cursor) CatchUp(ctx context.Context) (map[string]bool, error) {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	keys, err := c.bucket.Keys(ctx, c.pattern)
	if err == nil && len(keys) > 0 {
		err = c.awaitNewest(ctx)
	}
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeUnavailable, "the registry cannot confirm that its records are current (%v): check `waybill cluster status` and try again", err)
	}
	exists := make(map[string]bool, len(keys))
	for _, key := range keys {
		exists[key] = true
	}
	return exists, nil
}

func (c *Cursor) awaitNewest(ctx context.Context) error {
	if _, advanced := c.position(); advanced == nil {
		return nil // there is no watch
	}
	for target, start := uint64(math.MaxUint64), time.Now(); ; {
		// Only the stream's leader is sure to have applied every confirmed write.
		last, err := jslog.NewestOf(ctx, c.bucket.js.Conn(), "KV_"+BucketName, subjectPrefix+c.pattern)
		if err != nil {
			return err
		}
		// A purged record never reaches the watch, so a purge lowers the target.
		target = min(target, last.Seq)
		if c.await(ctx, target) {
			return nil
		}
		if ctx.Err() != nil {
			return errors.New("it has not received the latest changes")
		}
		c.restartIfStalled(start)
	}
}

// await reports whether the watch reaches a revision within catchUpRecheck.
func (c *Cursor) await(ctx context.Context, revision uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, catchUpRecheck)
	defer cancel()
	for {
		applied, advanced := c.position()
		if applied >= revision {
			return true
		}
		select {
		case <-advanced:
		case <-ctx.Done():
			return false
		}
	}
}
