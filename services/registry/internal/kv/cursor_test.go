package kv_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

// watch returns a cursor on the keys "k.>" once it has read the existing records.
func watch(t *testing.T, b *kv.Bucket, onEntry func(ctx context.Context, revision uint64)) *kv.Cursor {
	t.Helper()
	cursor, synced := b.NewCursor("k.>"), make(chan struct{})
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		cursor.Watch(t.Context(), mesh.Watcher{
			OnEntry:  func(ctx context.Context, e jetstream.KeyValueEntry, _ bool) { onEntry(ctx, e.Revision()) },
			OnSynced: sync.OnceFunc(func() { close(synced) }),
		})
	})
	<-synced
	return cursor
}

func TestCursor_CatchUpWaitsForSlowWatch(t *testing.T) {
	b := registrytest.New(t).Bucket
	var applied atomic.Uint64
	cursor := watch(t, b, func(ctx context.Context, revision uint64) {
		mesh.Sleep(ctx, 60*time.Millisecond) // longer than one recheck interval
		applied.Store(revision)
	})
	put(t, b, "k.a", "one", 0)
	want := put(t, b, "k.b", "two", 0)
	put(t, b, "other", "not watched", 0)
	cursor.CatchUp(t.Context())
	registrytest.Equal(t, "applied revision", applied.Load(), want)
}

func TestCursor_CatchUpRestartsWatchThatLostItsConsumer(t *testing.T) {
	env := registrytest.New(t)
	var applied atomic.Uint64
	cursor := watch(t, env.Bucket, func(_ context.Context, revision uint64) { applied.Store(revision) })
	js, err := jetstream.New(env.Conn)
	registrytest.NoError(t, err)
	stream, err := js.Stream(t.Context(), "KV_"+kv.BucketName)
	registrytest.NoError(t, err)
	registrytest.NoError(t, stream.DeleteConsumer(t.Context(), <-stream.ConsumerNames(t.Context()).Name()))
	want := put(t, env.Bucket, "k.a", "one", 0)
	_, err = cursor.CatchUp(t.Context())
	registrytest.NoError(t, err)
	registrytest.Equal(t, "applied revision", applied.Load(), want)
}

func TestCursor_CatchUpReturnsIfWatchIsStuck(t *testing.T) {
	b := registrytest.New(t).Bucket
	cursor := watch(t, b, func(ctx context.Context, _ uint64) { <-ctx.Done() })
	put(t, b, "k.a", "one", 0)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cursor.CatchUp(ctx)
	registrytest.NoError(t, ctx.Err())
}
