package admin

import (
	"cmp"
	"context"
	"maps"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// HeldMessages returns the numbers of held messages by route, and the router shards that are not counted.
func HeldMessages(ctx context.Context, nc *nats.Conn, q wire.HeldRequest) (map[string]int64, mesh.Missing, error) {
	pages, missing, err := gatherPages[wire.HeldPage](ctx, nc, routerService, wire.OpHeld.Subject, q)
	byShard, sums := map[string]map[string]int64{}, map[string]int64{}
	for _, page := range pages {
		maps.Copy(byShard, page.Held)
	}
	for _, counts := range byShard {
		for route, n := range counts {
			sums[route] += n
		}
	}
	return sums, missing, err
}

// CountQueue returns the message counts of a queue, or of a route in all executions. It accepts the names of DefinableName.
// It returns UNAVAILABLE instead of a count that may be too low.
func CountQueue(ctx context.Context, nc *nats.Conn, name string) (counts clientwire.QueueCounts, _ error) {
	name, err := DefinableName(name)
	if err != nil {
		return counts, err
	}
	q, execution := wire.QueuesRequest{Queue: name}, scope.ExecutionOf(name)
	route, isInAll := scope.RouteOfAllExecutions(name)
	if isInAll {
		q, execution = wire.QueuesRequest{Route: route}, ""
	}
	if isInAll || execution != "" { // first, so that a message that is released meanwhile is counted in its queue
		held, missing, err := HeldMessages(ctx, nc, wire.HeldRequest{Execution: execution})
		if err := cmp.Or(err, missing.Err()); err != nil {
			return counts, err
		}
		counts.Held = held[scope.Template(name)]
	}
	queues, err := completeQueues(ctx, nc, q, nil)
	var sum wire.QueueInfo
	for i := range queues {
		sum.Add(&queues[i])
	}
	if err == nil && sum.PartialReason != "" {
		err = protocol.Errorf(protocol.CodeUnavailable, "cannot count the messages of %s: %s", name, sum.PartialReason)
	}
	counts.Ready, counts.InFlight, counts.Delayed, counts.InHandover = sum.Ready, sum.InFlight, sum.Delayed, sum.InHandover
	counts.Dead, counts.Paused = sum.Dead, sum.Paused
	return counts, err
}
