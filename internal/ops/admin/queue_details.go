package admin

import (
	"cmp"
	"context"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// QueueDetails holds the options and message counts of a queue.
type QueueDetails struct {
	wire.DefinedQueue

	Counts wire.QueueInfo `json:"counts"`
	// Missing describes the services and shards that did not reply in time.
	Missing mesh.Missing `json:"missing,omitempty"`
}

// ShowNamedQueue returns a named queue, or NOT_FOUND if it is not defined.
func ShowNamedQueue(ctx context.Context, nc *nats.Conn, name string) (*QueueDetails, error) {
	if err := scope.CheckQueue(name); err != nil {
		return nil, err
	}
	defined, err := mesh.Call(ctx, nc, wire.OpDefinitions, wire.DefinitionsRequest{Queue: name, Effective: true})
	if err != nil {
		return nil, err
	}
	if len(defined.Queues) == 0 {
		return nil, protocol.Errorf(protocol.CodeNotFound, "named queue %s is not defined (run `waybill queue define`)", name)
	}
	q := &QueueDetails{DefinedQueue: defined.Queues[0], Counts: wire.QueueInfo{Queue: scope.JobsQueue(name), Named: name}}
	page, err := Queues(ctx, nc, wire.QueuesRequest{Queue: q.Counts.Queue})
	if q.Missing = page.Missing; len(page.Queues) > 0 {
		q.Counts = page.Queues[0]
	} else if len(q.Missing) > 0 {
		q.Counts.Unknown, q.Counts.PartialReason = queueServices[0].counts, q.Missing[0]
	}
	return q, err
}

// ShowQueue returns the queue with a name that DefinableName accepts, or NOT_FOUND. A route in all executions has
// options but no messages.
func ShowQueue(ctx context.Context, nc *nats.Conn, name string) (*QueueDetails, error) {
	queue, err := DefinableName(name)
	if err != nil {
		return nil, err
	}
	if name, ok := scope.NamedQueue(queue); ok {
		return ShowNamedQueue(ctx, nc, name)
	}
	q := &QueueDetails{Queue: queue}
	if !strings.HasPrefix(queue, scope.QueuePrefix+scope.AllExecutions) {
		page, err := Queues(ctx, nc, wire.QueuesRequest{Queue: queue})
		if len(page.Queues) == 0 {
			if err := cmp.Or(err, page.Missing.Err()); err != nil {
				return nil, err
			}
			kind, name := Source{Queue: queue}.describe()
			return nil, unknownName(ctx, nc, kind, name)
		}
		q.Counts, q.Effective, q.Missing = page.Queues[0], page.Queues[0].Effective, page.Missing
	}
	if q.Effective != nil {
		q.Options = q.Effective.QueueOptions
		return q, nil
	}
	q.Options, err = mesh.Call(ctx, nc, wire.OpPolicy, wire.PolicyRequest{Queue: queue})
	return q, err
}
