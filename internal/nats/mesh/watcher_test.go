package mesh_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
)

// silentBucket never replies to the request that starts a watch.
type silentBucket struct{ jetstream.KeyValue }

func (silentBucket) Watch(ctx context.Context, _ string, _ ...jetstream.WatchOpt) (jetstream.KeyWatcher, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestWatcher_StartsAgainIfRequestIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 12*time.Second)
		defer cancel()
		starts := 0
		w := mesh.Watcher{Conn: new(nats.Conn), KV: silentBucket{}, OnStart: func() { starts++ }}
		w.Run(ctx)
		if starts != 3 {
			t.Errorf("got %d starts in 12 s, want 3", starts)
		}
	})
}
