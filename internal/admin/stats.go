package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// statsTimeout is how long to wait for further replies while some shards are not covered.
const statsTimeout = 2 * time.Second

// Stats returns the statistics of every service instance. A service with no replying instance is
// not reported in Missing.
func Stats(ctx context.Context, nc *nats.Conn) ([]protocol.Stats, Missing, error) {
	var missing Missing
	all, err := mesh.GatherWhile(ctx, nc, protocol.SubjectStats, protocol.Empty{}, func(all []protocol.Stats) time.Duration {
		if missing = missingStats(all); len(missing) > 0 {
			return statsTimeout
		}
		return gatherTimeout
	})
	return all, missing, err
}

// missingStats describes the shards that no reply covers.
func missingStats(all []protocol.Stats) (missing Missing) {
	services := map[string][]part[struct{}]{}
	for i := range all {
		services[all[i].Service] = append(services[all[i].Service], part[struct{}]{share: all[i].ShardCoverage})
	}
	for _, service := range slices.Sorted(maps.Keys(services)) {
		missing = append(missing, missingFrom(service, services[service])...)
	}
	return missing
}

// missingFrom describes how many shards of a service no part covers, or returns nil.
func missingFrom[T any](service string, parts []part[T]) Missing {
	n, _ := countMissingShards(parts)
	if n <= 0 {
		return nil
	}
	return Missing{fmt.Sprintf("the %s service did not respond for %d of its %d shards", service, n, parts[0].share.Total)}
}
