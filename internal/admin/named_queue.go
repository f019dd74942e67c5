package admin

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// NamedQueue holds the definition and message counts of a named queue, a mesh-wide queue of jobs.
type NamedQueue struct {
	protocol.DefinedQueue

	Counts protocol.QueueInfo `json:"counts"`
}

// NamedQueue returns a named queue, or NOT_FOUND if it is not defined.
func (c *Client) NamedQueue(ctx context.Context, name string) (*NamedQueue, error) {
	if err := scope.CheckQueue(name); err != nil {
		return nil, err
	}
	defined, err := c.Definitions(ctx, protocol.DefinitionsRequest{Queue: name, Effective: true})
	if err != nil {
		return nil, err
	}
	if len(defined.Queues) == 0 {
		return nil, protocol.Errorf(protocol.CodeNotFound, "named queue %s is not defined (run `waybill queue define`)", name)
	}
	q := &NamedQueue{DefinedQueue: defined.Queues[0], Counts: protocol.QueueInfo{Queue: scope.JobsQueue(name), Named: name}}
	page, err := c.Queues(ctx, protocol.QueuesRequest{Queue: q.Counts.Queue})
	if err == nil && len(page.Queues) > 0 {
		q.Counts = page.Queues[0]
	}
	return q, cmp.Or(err, page.Missing.Err())
}

// Definitions returns one page of named queue definitions, sorted by name.
func (c *Client) Definitions(ctx context.Context, q protocol.DefinitionsRequest) (protocol.DefinitionsPage, error) {
	return mesh.Query[protocol.DefinitionsPage](ctx, c.nc, protocol.SubjectDefinitions, q)
}

// DefineQueue creates or updates a named queue.
func (c *Client) DefineQueue(ctx context.Context, q protocol.DefineRequest) (protocol.DefineReply, error) {
	return mesh.Request[protocol.DefineReply](ctx, c.nc, protocol.SubjectDefine, q)
}

// RemoveQueue removes a named queue. If the queue is not defined, Removed is false in the reply.
func (c *Client) RemoveQueue(ctx context.Context, q protocol.QueueRemoveRequest) (protocol.QueueRemoveReply, error) {
	return mesh.Request[protocol.QueueRemoveReply](ctx, c.nc, protocol.SubjectQueueRemove, q)
}
