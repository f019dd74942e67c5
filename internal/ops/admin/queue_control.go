package admin

import (
	"cmp"
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// PauseQueues stops the deliveries of the selected queues until ResumeQueues is called, even across
// restarts. It returns NOT_FOUND if no queue matches.
func PauseQueues(ctx context.Context, nc *nats.Conn, q wire.QueuePauseRequest) (wire.QueuePauseReply, error) {
	reply, err := mesh.Call(ctx, nc, wire.OpQueuePause, q)
	return reply, withSuggestions(ctx, nc, err, Source{q.Queue, q.Topic, q.Execution})
}

// ResumeQueues restarts the deliveries of the selected queues. It returns NOT_FOUND if no queue matches.
func ResumeQueues(ctx context.Context, nc *nats.Conn, q wire.QueuePauseRequest) (wire.QueuePauseReply, error) {
	reply, err := mesh.Call(ctx, nc, wire.OpQueueResume, q)
	return reply, withSuggestions(ctx, nc, err, Source{q.Queue, q.Topic, q.Execution})
}

// PurgeQueues permanently deletes the ready messages of the selected queues, and their delayed messages
// if q.Delayed is set. It returns NOT_FOUND if no queue matches.
func PurgeQueues(ctx context.Context, nc *nats.Conn, q wire.QueuePurgeRequest) (wire.QueuePurgeReply, error) {
	reply, err := mesh.Call(ctx, nc, wire.OpQueuePurge, q)
	return reply, withSuggestions(ctx, nc, err, Source{q.Queue, q.Topic, q.Execution})
}

// Peek returns the first ready messages of a queue in delivery order, without changing anything.
func Peek(ctx context.Context, nc *nats.Conn, q wire.PeekRequest) (wire.PeekPage, error) {
	page, err := mesh.Call(ctx, nc, wire.OpQueuePeek, q)
	return page, withSuggestions(ctx, nc, err, Source{Queue: q.Queue})
}

// withSuggestions returns err. It replaces NOT_FOUND with an error that suggests names similar to s.
func withSuggestions(ctx context.Context, nc *nats.Conn, err error, s Source) error {
	if protocol.CodeOf(err) != protocol.CodeNotFound {
		return err
	}
	return cmp.Or(CheckExists(ctx, nc, s), err)
}

// PausedQueues returns the names of up to MaxPage paused queues, sorted.
func PausedQueues(ctx context.Context, nc *nats.Conn) (names []string, err error) {
	parts, missing, err := gatherParts(ctx, nc, routerService, wire.OpQueues.Subject, wire.QueuesRequest{Paused: true}, queuesOf)
	queues, _ := mergeParts(parts, func(q *wire.QueueInfo) string { return q.Queue }, (*wire.QueueInfo).Add, MaxPage)
	for i := range queues {
		names = append(names, queues[i].Queue)
	}
	return names, cmp.Or(err, missing.Err())
}
