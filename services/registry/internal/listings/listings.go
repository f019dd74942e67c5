// Package listings serves the listings that need the replies of all shards, so that an SDK does not have to merge them.
//
// Each request to the shards is sent on behalf of the client's user. A reply is complete, or else an UNAVAILABLE error.
package listings

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// requestTimeout is shorter than the SDKs' timeout of 25 s, so that they receive the cause of a delay.
const requestTimeout = 20 * time.Second

// Merger serves the listings. It has no state.
type Merger struct{ Conn *nats.Conn }

// Serve adds the endpoints to service.
func (m Merger) Serve(service *mesh.Service) error {
	return errors.Join(
		mesh.Handle(service, wire.OpExecutionList, m.listExecutions),
		mesh.Handle(service, wire.OpQueueCounts, m.countQueue),
	)
}

func (m Merger) listExecutions(ctx context.Context, q wire.ExecutionsRequest) (clientwire.ExecutionList, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	page, err := admin.Executions(ctx, m.Conn, q)
	if err := cmp.Or(err, page.Missing.Err()); err != nil {
		return clientwire.ExecutionList{}, err
	}
	list := clientwire.ExecutionList{Executions: shardhost.TrimToPage(page.Executions), Next: page.Next}
	if n := len(list.Executions); n < len(page.Executions) {
		list.Next = q.SortKey(list.Executions[n-1].Execution, list.Executions[n-1].StartedAt)
	}
	return list, nil
}

func (m Merger) countQueue(ctx context.Context, q wire.QueueCountsRequest) (clientwire.QueueCounts, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return admin.CountQueue(ctx, m.Conn, q.Queue)
}
