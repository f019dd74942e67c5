package admin

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// statsTimeout is how long to wait for further replies while some shards are not covered, or a
// required service has not replied.
const statsTimeout = 2 * time.Second

// idleTimeout is how long to wait for further replies once all shards are covered. The registry
// and the gateway have no shards, so their number of instances is unknown.
const idleTimeout = 250 * time.Millisecond

// Stats returns the statistics of every service instance, sorted by service and instance. A service
// with no replying instance is not reported in Missing.
func (c *Client) Stats(ctx context.Context) ([]protocol.Stats, Missing, error) {
	var missing Missing
	all, err := mesh.GatherWhile(ctx, c.nc, protocol.SubjectStats, protocol.Empty{}, func(all []protocol.Stats) time.Duration {
		if missing = missingStats(all); len(missing) > 0 || !coversRequiredServices(all) {
			return statsTimeout
		}
		return idleTimeout
	})
	slices.SortFunc(all, func(a, b protocol.Stats) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Instance, b.Instance))
	})
	return all, missing, err
}

// Ready returns the readiness of every service instance, sorted by service and instance. It stops
// waiting when no reply has arrived for idle; 0 selects 250 ms.
func (c *Client) Ready(ctx context.Context, idle time.Duration) ([]protocol.Ready, error) {
	all, err := mesh.Gather[protocol.Ready](ctx, c.nc, protocol.SubjectReady, protocol.Empty{}, idle)
	slices.SortFunc(all, func(a, b protocol.Ready) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Instance, b.Instance))
	})
	return all, err
}

// coversRequiredServices reports whether each required service has replied. A service's shards are
// unknown until its first reply, so missingStats cannot detect a service that is slower than the others.
func coversRequiredServices(all []protocol.Stats) bool {
	for _, service := range requiredServices {
		if !slices.ContainsFunc(all, func(s protocol.Stats) bool { return s.Service == service }) {
			return false
		}
	}
	return true
}

// missingStats describes the shards that no reply covers.
func missingStats(all []protocol.Stats) (missing Missing) {
	services := map[string][]protocol.ShardCoverage{}
	for i := range all {
		services[all[i].Service] = append(services[all[i].Service], all[i].ShardCoverage)
	}
	for _, service := range slices.Sorted(maps.Keys(services)) {
		missing = append(missing, missingFrom(service, services[service])...)
	}
	return missing
}

// missingFrom describes how many of a service's shards the replies do not cover. It
// returns nil if they cover all.
func missingFrom[R protocol.ShardReply](service string, replies []R) Missing {
	n, total := protocol.MissingShards(replies)
	if n == 0 {
		return nil
	}
	return Missing{fmt.Sprintf("the %s service did not respond for %d of its %d shards", service, n, total)}
}
