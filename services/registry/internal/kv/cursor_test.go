package kv_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/mesh/meshtest"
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

func TestCursor_CatchUpReturnsIfWatchIsStuck(t *testing.T) {
	b := registrytest.New(t).Bucket
	cursor := watch(t, b, func(ctx context.Context, _ uint64) { <-ctx.Done() })
	put(t, b, "k.a", "one", 0)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cursor.CatchUp(ctx)
	registrytest.NoError(t, ctx.Err())
}

func TestCursor_CatchUpOnClusterIncludesConfirmedWrite(t *testing.T) {
	servers := jslogtest.RunCluster(t)
	open := func(url string) *kv.Bucket {
		nc, err := nats.Connect(url)
		registrytest.NoError(t, err)
		t.Cleanup(nc.Close)
		js, err := jetstream.New(nc)
		registrytest.NoError(t, err)
		b, err := kv.Open(meshtest.Context(t), js, nil)
		registrytest.NoError(t, err)
		return b
	}
	writer := open(servers[0].ClientURL())
	const direct = "$JS.API.DIRECT.GET.KV_" + kv.BucketName
	// Followers subscribe to direct reads only some time after the stream has been created.
	for _, s := range servers {
		meshtest.Eventually(t, "every replica serves direct reads", func() bool {
			subs, err := s.Subsz(&server.SubszOptions{Subscriptions: true, Test: direct})
			return err == nil && slices.ContainsFunc(subs.Subs, func(sub server.SubDetail) bool { return sub.Subject == direct })
		})
	}
	for i, s := range servers {
		var applied atomic.Uint64
		cursor := watch(t, open(s.ClientURL()), func(ctx context.Context, revision uint64) {
			mesh.Sleep(ctx, 3*time.Millisecond) // so that an early return is visible
			applied.Store(revision)
		})
		timeouts := 0
		for j := range 50 {
			want := put(t, writer, fmt.Sprintf("k.%d.%d", i, j), "value", 0)
			start := time.Now()
			cursor.CatchUp(t.Context())
			if got, waited := applied.Load(), time.Since(start); waited >= time.Second {
				timeouts++
			} else if got < want {
				t.Fatalf("server %d: CatchUp returned after %v at revision %d, want %d", i, waited, got, want)
			}
		}
		if timeouts > 5 {
			t.Errorf("server %d: got %d timeouts in 50 calls, want at most 5", i, timeouts)
		}
	}
}
