package router

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/jslog"
	"github.com/waybill-mq/waybill/internal/shardmap"
)

// handoverTargets holds the shard counts of the retry and DLQ services, which receive the router's
// handovers. Each count is fixed when its service first starts, which may be after the router does.
type Qhandover_Targets struct{ retry, dlq atomic.Int64 }

const handoverDiscoveryInterval = 250 * time.Millisecond

func (n *Qhandover_Targets) Known() bool { return n.retry.Load() > 0 && n.dlq.Load() > 0 }

// discoverHandoverTargets polls until both shard counts are known, and then wakes the shards.
func (s *Service) discoverHandoverTargets(ctx context.Context) {
	js, err := jetstream.New(s.conn)
	if err != nil {
		s.log.Error("failed to discover retry and DLQ shards", "error", err)
		return
	}
	t := time.NewTicker(handoverDiscoveryInterval)
	defer t.Stop()
	for !s.handoverTargets.Known() {
		loadShardCount(ctx, js, "retry", &s.handoverTargets.retry)
		loadShardCount(ctx, js, "dlq", &s.handoverTargets.dlq)
		select {
		case <-t.C:
		case <-ctx.Done():
			return
		}
	}
	s.eachShard(func(*shard) {})
}

func loadShardCount(ctx context.Context, js jetstream.JetStream, service string, n *atomic.Int64) {
	if n.Load() > 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	if found, err := jslog.ShardCount(ctx, js, service); err == nil {
		n.Store(int64(found))
	}
}

// handoverTargetsOf returns the retry and DLQ ledgers for a shard, or empty strings if they are
// unknown. The mapping is fixed, so all dead letters of a queue are in one ledger.
func (s *Service) handoverTargetsOf(shard string) (retry, dlq string) {
	ref := s.shardByName(shard)
	if ref == nil || !s.handoverTargets.Known() {
		return "", ""
	}
	return shardmap.Name("retry", ref.index%int(s.handoverTargets.retry.Load())), shardmap.Name("dlq", ref.index%int(s.handoverTargets.dlq.Load()))
}
