package brokeradmin

import (
	"context"
	"errors"
	"slices"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
)

// visitStoring calls f for the matching remote queues on brokers that store messages. It returns the brokers that
// could not be queried.
func (a *Messages) visitStoring(ctx context.Context, queue, topic, execution string, f func(rq *brokerpool.Queue) error) (unavailable []string, err error) {
	queues, err := a.Shard.RemoteQueues(ctx, func(name string) bool { return shardhost.MatchesScope(name, queue, topic, execution) })
	if err != nil {
		return nil, err
	}
	unreachable := pendingBrokers(a.Brokers.Current())
	err = unreachable.visit(slices.DeleteFunc(queues, brokerpool.StoresNoMessages), f)
	return unreachable.messages(), err
}

// CountDelayed counts the selected delayed messages inside remote brokers.
func (a *Messages) CountDelayed(ctx context.Context, q wire.QueuesRequest) (reply wire.BrokerDelayedReply, err error) {
	reply.UnavailableBrokers, err = a.visitStoring(ctx, q.Queue, q.Topic, q.Execution, func(rq *brokerpool.Queue) error {
		depth, err := rq.Depth(ctx, rq.QueueName, rq.Delays)
		reply.Count += depth.Delayed
		if !rq.Capabilities().CanPurgeDelayed() {
			reply.Unpurgeable += depth.Delayed
		}
		return err
	})
	return reply, err
}

// PurgeDelayed discards all delayed messages of the selected queues inside remote brokers.
func (a *Messages) PurgeDelayed(ctx context.Context, q wire.QueuesRequest) (reply wire.BrokerDelayedReply, err error) {
	reply.UnavailableBrokers, err = a.visitStoring(ctx, q.Queue, q.Topic, q.Execution, func(rq *brokerpool.Queue) error {
		n, err := a.purgeDelayedOf(ctx, rq)
		reply.Count += n
		return err
	})
	return reply, err
}

func (a *Messages) purgeDelayedOf(ctx context.Context, rq *brokerpool.Queue) (n int64, err error) {
	depth, err := rq.Depth(ctx, rq.QueueName, rq.Delays)
	if err != nil {
		return 0, err
	}
	if depth.Delayed == 0 { // the mesh must not write a retry again that the broker has lost
		return 0, a.Shard.RemoveFromBroker(ctx, rq.QueueName, func() (int64, error) { return 0, nil })
	}
	end := a.Shard.BeginAdminOp(rq.QueueName)
	err = a.Shard.RemoveFromBroker(ctx, rq.QueueName, func() (_ int64, err error) {
		if n, err = rq.PurgeDelayed(ctx, rq.QueueName, rq.Delays, nil); errors.Is(err, errors.ErrUnsupported) {
			err = protocol.Errorf(protocol.CodeUnsupported, "broker %s cannot delete the %d delayed messages of %s: purge the queue when they are due", rq.Name(), depth.Delayed, rq.QueueName)
		}
		return n, err
	})
	end(ledger.Discarded, n, err != nil && protocol.CodeOf(err) != protocol.CodeUnsupported)
	return n, err
}

// History returns the recorded events of a message. It searches the dead letters on remote brokers and the
// unsettled messages that the shard has received from them.
func (a *Messages) History(ctx context.Context, q wire.HistoryRequest) (wire.BrokerHistory, error) {
	reply := wire.BrokerHistory{Histories: []wire.History{}}
	id, err := uuid.Parse(q.MessageID)
	if err != nil && q.MessageID != "" {
		return reply, protocol.Errorf(protocol.CodeNotFound, "no message has the id %.64q", q.MessageID)
	}
	if id == uuid.Nil {
		return reply, nil
	}
	known, err := a.Shard.Histories(ctx, id)
	if err != nil {
		return reply, err
	}
	reply.Histories = append(reply.Histories, known...)
	reply.UnavailableBrokers, err = a.visitStoring(ctx, "", "", "", func(rq *brokerpool.Queue) error { return a.findOnBroker(ctx, rq, id, &reply) })
	return reply, err
}

// findOnBroker adds the history of a remote queue's dead letter id to reply. It reports the queue as unchecked if the
// message may be among its ready or delayed messages.
func (a *Messages) findOnBroker(ctx context.Context, rq *brokerpool.Queue, id protocol.MessageID, reply *wire.BrokerHistory) error {
	depth, err := rq.Depth(ctx, rq.QueueName, rq.Delays)
	if err != nil {
		return err
	}
	if depth.Ready+depth.Delayed > 0 {
		reply.UncheckedQueues = append(reply.UncheckedQueues, rq.QueueName+" on "+rq.Name())
	}
	if depth.Dead == 0 || !rq.Capabilities().DeadLetters {
		return nil
	}
	found, err := rq.BrowseDeadLetters(ctx, rq.QueueName, 1, id)
	for i := range found {
		t := shardhost.HistoryOf(&ledger.EntryHistory{Ledger: a.Shard.Name(), Message: found[i].Message, Meta: found[i].Meta})
		t.State, t.BrokerQueue = wire.StateDead, found[i].BrokerQueue+" on "+rq.Name()
		reply.Histories = append(reply.Histories, t)
	}
	return err
}
