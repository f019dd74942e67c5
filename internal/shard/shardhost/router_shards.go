package shardhost

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/pkg/scope"
)

const discoverInterval = 250 * time.Millisecond

// RouterShards maps queues to router shards. The number of shards is fixed when the first router
// starts, which may be after this service has started.
type RouterShards struct {
	total       atomic.Int64
	conn        *nats.Conn   // nil outside a Host
	lastEmptied atomic.Value // of type emptiedQueue
}

// NewRouterShards returns a RouterShards for a known number of shards.
func NewRouterShards(total int) *RouterShards {
	l := &RouterShards{}
	l.total.Store(int64(total))
	return l
}

// Discover blocks until the number of router shards is known or ctx ends.
func (l *RouterShards) Discover(ctx context.Context, js jetstream.JetStream) error {
	for {
		err := l.lookup(ctx, js)
		if l.Known() {
			return nil
		}
		if !mesh.Sleep(ctx, discoverInterval) {
			return errors.Join(ctx.Err(), err)
		}
	}
}

// lookup reads the number of router shards once.
func (l *RouterShards) lookup(ctx context.Context, js jetstream.JetStream) error {
	n, err := layout.ShardCount(ctx, js.Conn(), "router")
	if err == nil {
		l.total.Store(int64(n))
	}
	return err
}

// Known reports whether the number of router shards is known.
func (l *RouterShards) Known() bool { return l.total.Load() > 0 }

// All returns the names of all router shards. It is empty until their number is known.
func (l *RouterShards) All() []string { return shardmap.Names("router", int(l.total.Load())) }

// Select returns the shard of a queue, topic or execution, or all shards if the three names are empty.
func (l *RouterShards) Select(queue, topic, execution string) []string {
	if queue == "" && execution != "" {
		queue = scope.ScopedName(execution, "")
	}
	if queue+topic == "" || !l.Known() {
		return l.All()
	}
	return []string{l.ForQueue(cmp.Or(queue, topic+"::"))}
}

// ForQueue returns the name of the queue's router shard. Known must be true.
func (l *RouterShards) ForQueue(queue string) string {
	return shardmap.Name("router", shardmap.Index(queue, int(l.total.Load())))
}
