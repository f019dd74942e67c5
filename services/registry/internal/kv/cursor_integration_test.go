//go:build integration

package kv_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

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
