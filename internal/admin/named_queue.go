package admin

import (
	"cmp"
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// NamedQueue holds the definition and message counts of a named queue.
type NamedQueue struct {
	protocol.DefinedQueue

	Counts protocol.QueueInfo `json:"counts"`
}

// GetNamedQueue returns a named queue, or NOT_FOUND if it is not defined.
func GetNamedQueue(ctx context.Context, nc *nats.Conn, name string) (*NamedQueue, error) {
	if err := scope.CheckQueue(name); err != nil {
		return nil, err
	}
	defined, err := mesh.Request[protocol.DefinitionsPage](ctx, nc, protocol.SubjectDefinitions, protocol.DefinitionsRequest{Queue: name, Effective: true})
	if err != nil {
		return nil, err
	}
	if len(defined.Queues) == 0 {
		return nil, protocol.Errorf(protocol.CodeNotFound, "named queue %s is not defined (run `waybill queue define`)", name)
	}
	q := &NamedQueue{DefinedQueue: defined.Queues[0], Counts: protocol.QueueInfo{Queue: scope.JobsQueue(name), Named: name}}
	page, err := Queues(ctx, nc, protocol.QueuesRequest{Queue: q.Counts.Queue})
	if err == nil && len(page.Queues) > 0 {
		q.Counts = page.Queues[0]
	}
	return q, cmp.Or(err, page.Missing.Err())
}

// NamedQueues returns the definitions of all named queues, sorted by name.
func NamedQueues(ctx context.Context, nc *nats.Conn) ([]protocol.DefinedQueue, error) {
	all := []protocol.DefinedQueue{}
	for {
		q := protocol.DefinitionsRequest{}
		if len(all) > 0 {
			q.After = all[len(all)-1].Queue
		}
		page, err := mesh.Request[protocol.DefinitionsPage](ctx, nc, protocol.SubjectDefinitions, q)
		if err != nil {
			return nil, err
		}
		all = append(all, page.Queues...)
		if !page.More || len(page.Queues) == 0 {
			return all, nil
		}
	}
}
