// Package brokeradmin serves the operators' requests for the dead letters and delayed messages inside remote brokers.
package brokeradmin

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// MessageShard is the shard whose remote messages are inspected. Methods that take a context return
// publish.ErrShardMoving if the shard has closed.
type MessageShard interface {
	RemovalShard

	Name() string
	// RemoteQueues returns snapshots of the matching queues on remote brokers.
	RemoteQueues(ctx context.Context, match func(queue string) bool) ([]brokerpool.Queue, error)
	// BrokerWithoutDLQ returns the broker of the queue or topic if it has no DLQ, and nil otherwise.
	BrokerWithoutDLQ(ctx context.Context, queue, topic string) (*brokerpool.Broker, error)
	// Histories returns the histories of a remote message that was canceled or has expired, followed by those
	// of its unsettled copies that the shard has received.
	Histories(ctx context.Context, id protocol.MessageID) ([]wire.History, error)
	// BeginAdminOp stops comparing a queue's counters with its stored messages until end is called,
	// because an operator is changing the queue. end adds n to counter. uncertain means that the
	// broker may have removed more than n messages.
	BeginAdminOp(queue string) (end func(counter ledger.Counter, n int64, uncertain bool))
}

// ItemShard is the part of a MessageShard that accounts for the items of executions.
type ItemShard interface {
	// IsRecorded reports whether the execution of a dead letter has a record of it.
	IsRecorded(ctx context.Context, queue string, m *message.Message) bool
	// SkippedItems returns those of items that cannot be redriven.
	SkippedItems(ctx context.Context, queue string, items []shardhost.ItemRef) ([]protocol.MessageID, error)
	// RemoveFromBroker calls remove, which deletes messages inside a broker, and accounts for them in their execution.
	RemoveFromBroker(ctx context.Context, queue string, remove func() (n int64, _ error)) error
	// Discarded reports the removal of dead letters.
	Discarded(queue string, ids []protocol.MessageID)
}

// RemovalShard is the part of a MessageShard that admits and records the removal of dead letters.
type RemovalShard interface {
	ItemShard

	// Abandon durably records that a dead letter of the queue is about to be discarded.
	Abandon(ctx context.Context, queue string) error
	// AdmitRedrive returns QUOTA_EXCEEDED if the ledger has no room for a redriven message of the queue.
	AdmitRedrive(ctx context.Context, queue string) error
	// Untrim returns once the queue of an execution exists on a broker and is consumed.
	Untrim(ctx context.Context, queue, brokerID string) error
	// IsBlocker reports whether the dead letter id blocks a FIFO group of the queue.
	IsBlocker(ctx context.Context, queue string, id protocol.MessageID) (bool, error)
	// Redriven reports the IDs and generations of redriven dead letters. If isPartial is set, some may still be dead.
	Redriven(queue string, generations map[protocol.MessageID]uint32, isPartial bool)
	// RecheckBlocks reports the removal of dead letters that may block FIFO groups. hasLeftBrokers is false for a redrive.
	RecheckBlocks(queue string, hasLeftBrokers bool, ids ...protocol.MessageID)
}

// Messages lists and changes the dead letters that one shard has on remote brokers, and counts and purges the
// delayed messages there. All fields except Tracer are required.
type Messages struct {
	Shard   MessageShard
	Brokers *brokerpool.Pool
	Conn    shardenv.Conn
	// Tracer is nil if tracing is disabled.
	Tracer *tracing.Tracer
}

// unreachableBrokers maps the ids of brokers that could not be queried to their error messages.
// Replies include them so that a partial result is not mistaken for an empty one.
type unreachableBrokers map[string]string

// visit calls f for each queue whose broker is reachable. If f fails because the broker is
// unavailable or has timed out, visit records that and skips the broker's other queues. It stops at
// any other error and returns it.
func (u unreachableBrokers) visit(queues []brokerpool.Queue, f func(rq *brokerpool.Queue) error) error {
	for i := range queues {
		rq := &queues[i]
		if u[rq.ID] != "" {
			continue
		}
		err := f(rq)
		if err == nil {
			continue
		}
		cause := cmp.Or(rq.Health().QueryErr, err)
		if protocol.CodeOf(cause) != protocol.CodeUnavailable && !errors.Is(cause, context.DeadlineExceeded) {
			return err
		}
		u[rq.ID] = protocol.AsError(cause).Message
	}
	return nil
}

// messages returns the sorted error messages.
func (u unreachableBrokers) messages() []string { return slices.Sorted(maps.Values(u)) }

// pendingBrokers returns the brokers of p to which the router has not connected yet.
func pendingBrokers(p *brokerpool.Placement) unreachableBrokers {
	u := unreachableBrokers{}
	for _, b := range p.Pending {
		u[b.ID] = protocol.AsError(b.Err).Message
	}
	return u
}
