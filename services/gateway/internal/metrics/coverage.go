package metrics

import (
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
)

// completeServices returns the services whose instances have reported each shard exactly once, with its depths. During
// a failover, a shard is reported by no instance, or by both its old and its new owner.
func completeServices(all []wire.Stats) map[string]bool {
	reporting, reported := map[string][]wire.ShardCoverage{}, map[string]int{}
	for _, s := range all {
		reported[s.Service] += len(s.Shards)
		if s.Depths != nil || len(s.Shards) == 0 {
			reporting[s.Service] = append(reporting[s.Service], s.ShardCoverage)
		}
	}
	complete := map[string]bool{}
	for service, instances := range reporting {
		missing, total := wire.MissingShards(instances)
		complete[service] = missing == 0 && reported[service] == total
	}
	return complete
}

// isShardSum reports whether a service gauge adds up the contents of all shards.
func isShardSum(name string) bool {
	return strings.HasPrefix(name, "messages_") || strings.HasPrefix(name, "queues") || name == "stored_bytes"
}
