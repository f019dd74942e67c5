package admin

import (
	"cmp"
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
)

// StalledQueue is a queue that has ready messages and idle workers but delivers nothing.
type StalledQueue struct {
	wire.QueueStall

	Queue string `json:"queue"`
}

// StalledQueues returns up to MaxPage stalled queues, sorted by name.
func StalledQueues(ctx context.Context, nc *nats.Conn) (all []StalledQueue, err error) {
	parts, missing, err := gatherParts(ctx, nc, routerService, wire.OpQueues.Subject, wire.QueuesRequest{Stalled: true}, queuesOf)
	queues, _ := mergeParts(parts, func(q *wire.QueueInfo) string { return q.Queue }, (*wire.QueueInfo).Add, MaxPage)
	addRemedies(queues)
	for i := range queues {
		if q := &queues[i]; q.Stall != nil {
			all = append(all, StalledQueue{Queue: q.Queue, QueueStall: *q.Stall})
		}
	}
	return all, cmp.Or(err, missing.Err())
}

// addRemedies adds the remedy to each stall and to incompatible messages, because routers omit it.
func addRemedies(queues []wire.QueueInfo) {
	for i := range queues {
		if stall := queues[i].Stall; stall != nil {
			stall.Remedy = stall.Cause.Remedy()
		}
		if incompatible := queues[i].Incompatible; incompatible != nil {
			incompatible.Remedy = wire.IncompatibleRemedy
		}
	}
}
