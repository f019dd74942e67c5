package admin

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// PauseQueues stops the deliveries of the selected queues until ResumeQueues is called, even across
// restarts. It returns NOT_FOUND if no queue matches.
func (c *Client) PauseQueues(ctx context.Context, q protocol.QueuePauseRequest) (protocol.QueuePauseReply, error) {
	reply, err := mesh.Request[protocol.QueuePauseReply](ctx, c.nc, protocol.SubjectQueuePause, q)
	return reply, c.withSuggestions(ctx, err, Source{q.Queue, q.Topic, q.Execution})
}

// ResumeQueues restarts the deliveries of the selected queues. It returns NOT_FOUND if no queue matches.
func (c *Client) ResumeQueues(ctx context.Context, q protocol.QueuePauseRequest) (protocol.QueuePauseReply, error) {
	reply, err := mesh.Request[protocol.QueuePauseReply](ctx, c.nc, protocol.SubjectQueueResume, q)
	return reply, c.withSuggestions(ctx, err, Source{q.Queue, q.Topic, q.Execution})
}

// PurgeQueues permanently deletes the ready messages of the selected queues, and their delayed messages
// if q.Delayed is set. It returns NOT_FOUND if no queue matches.
func (c *Client) PurgeQueues(ctx context.Context, q protocol.QueuePurgeRequest) (protocol.QueuePurgeReply, error) {
	reply, err := mesh.Request[protocol.QueuePurgeReply](ctx, c.nc, protocol.SubjectQueuePurge, q)
	return reply, c.withSuggestions(ctx, err, Source{q.Queue, q.Topic, q.Execution})
}

// Peek returns the first ready messages of a queue in delivery order, without changing anything.
func (c *Client) Peek(ctx context.Context, q protocol.PeekRequest) (protocol.PeekPage, error) {
	page, err := mesh.Query[protocol.PeekPage](ctx, c.nc, protocol.SubjectQueuePeek, q)
	return page, c.withSuggestions(ctx, err, Source{Queue: q.Queue})
}

// Cancel permanently deletes a ready, delayed or running message, and stops its handler. It returns
// NOT_FOUND if there is no such message, and UNSUPPORTED if the message may be inside a remote broker
// that cannot remove it.
func (c *Client) Cancel(ctx context.Context, q protocol.CancelRequest) (protocol.CancelReply, error) {
	return mesh.Request[protocol.CancelReply](ctx, c.nc, protocol.SubjectCancel, q)
}

// withSuggestions returns err. It replaces NOT_FOUND with an error that suggests names similar to s.
func (c *Client) withSuggestions(ctx context.Context, err error, s Source) error {
	if protocol.CodeOf(err) != protocol.CodeNotFound {
		return err
	}
	return cmp.Or(c.CheckExists(ctx, s), err)
}

// PausedQueues returns the names of up to MaxPage paused queues, sorted.
func (c *Client) PausedQueues(ctx context.Context) (names []string, err error) {
	parts, err := gatherSource(c, routerService, protocol.SubjectQueues, protocol.QueuesRequest{Paused: true}, queuesOf).fetch(ctx)
	queues, _ := mergeParts(parts, func(q *protocol.QueueInfo) string { return q.Queue }, addQueue, MaxPage)
	for i := range queues {
		names = append(names, queues[i].Queue)
	}
	return names, err
}
