package admin

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/placement/brokerpool"
)

// visitStoring calls f for the matching remote queues on brokers that store messages. It returns the brokers that
// could not be queried.
func (a *Messages) visitStoring(ctx context.Context, queue, topic, execution string, f func(rq *brokerpool.Queue) error) (unavailable []string, err error) {
	queues, err := a.Shard.RemoteQueues(ctx, func(name string) bool { return shardhost.MatchesScope(name, queue, topic, execution) })
	if err != nil {
		return nil, err
	}
	unreachable := pendingBrokers(a.Brokers.Current())
	err = unreachable.visit(slices.DeleteFunc(queues, storesNoMessages), f)
	return unreachable.messages(), err
}

// storesNoMessages reports whether rq is on a pub/sub broker.
func storesNoMessages(rq brokerpool.Queue) bool { return rq.Capabilities().TopicsOnly }

// ListDelayed returns a page of the delayed messages on remote brokers. A broker that cannot
// list them contributes only to the total.
func (a *Messages) ListDelayed(ctx context.Context, q wire.DelayedListRequest) (wire.BrokerDelayedPage, error) {
	page := wire.BrokerDelayedPage{Messages: []wire.BrokerDelayedMessage{}}
	unavailable, err := a.visitStoring(ctx, q.Queue, q.Topic, q.Execution, func(rq *brokerpool.Queue) error { return appendDelayed(ctx, rq, q.Limit, &page) })
	if err != nil {
		return page, err
	}
	page.UnavailableBrokers = unavailable
	slices.SortFunc(page.Messages, func(a, b wire.BrokerDelayedMessage) int {
		return cmp.Or(cmp.Compare(a.Position(), b.Position()), cmp.Compare(a.MessageID, b.MessageID))
	})
	page.Messages = shardhost.TrimToPage(page.Messages[:min(len(page.Messages), max(q.Limit, 0))])
	return page, nil
}

func appendDelayed(ctx context.Context, rq *brokerpool.Queue, limit int, page *wire.BrokerDelayedPage) error {
	depth, err := rq.Depth(ctx, rq.QueueName, rq.Delays)
	page.Total += depth.Delayed
	if err != nil || depth.Delayed == 0 || limit <= 0 {
		return err
	}
	found, err := rq.BrowseDelayed(ctx, rq.QueueName, rq.Delays, limit, protocol.MessageID{})
	if isUnlistable(err) {
		return nil
	}
	for i := range found {
		m := shardhost.DescribeDelayed(found[i].Message, &found[i].Meta, found[i].SizeBytes())
		page.Messages = append(page.Messages, wire.BrokerDelayedMessage{DelayedMessage: m, LagNs: found[i].Lag})
	}
	return err
}

// isUnlistable reports whether err means that a working broker cannot list the delayed messages of a queue.
func isUnlistable(err error) bool {
	return errors.Is(err, errors.ErrUnsupported) || protocol.CodeOf(err) == protocol.CodeLimitExceeded
}

// ApplyDelayedOp releases or cancels delayed messages on remote brokers.
func (a *Messages) ApplyDelayedOp(ctx context.Context, q wire.BrokerDelayedOpRequest) (reply wire.DelayedOpReply, err error) {
	if err := shardhost.CheckDelayedOp(q.Action); err != nil {
		return reply, err
	}
	id, err := parseMessageID("delayed message", q.MessageID)
	if err != nil {
		return reply, err
	}
	reply.UnavailableBrokers, err = a.visitStoring(ctx, q.Queue, q.Topic, q.Execution, func(rq *brokerpool.Queue) error {
		markReleased := func(ctx context.Context, all []driver.StoredMessage) error {
			return a.Shard.MarkReleased(ctx, rq.ID, q.Actor, all)
		}
		n, err := a.applyToQueue(ctx, rq, driver.AdminOp{Redrive: q.Action == shardhost.OpRelease, ID: id, Actor: q.Actor, MarkReleased: markReleased})
		reply.Count += n
		return err
	})
	return reply, err
}

func (a *Messages) applyToQueue(ctx context.Context, rq *brokerpool.Queue, op driver.AdminOp) (int64, error) {
	depth, err := rq.Depth(ctx, rq.QueueName, rq.Delays)
	if err != nil || depth.Delayed == 0 {
		return 0, err
	}
	end := a.Shard.BeginAdminOp(rq.QueueName)
	if op.Redrive {
		defer end(ledger.Discarded, 0, false) // a released message stays in its queue
		return applyDelayedOp(ctx, rq, op, depth)
	}
	var n int64
	err = a.Shard.RemoveFromBroker(ctx, rq.QueueName, func() (_ int64, err error) {
		n, err = applyDelayedOp(ctx, rq, op, depth)
		return n, err
	})
	end(ledger.Discarded, n, err != nil && rq.Capabilities().DelayedAdmin)
	return n, err
}

func applyDelayedOp(ctx context.Context, rq *brokerpool.Queue, op driver.AdminOp, depth driver.Depth) (int64, error) {
	n, err := rq.ApplyDelayedOp(ctx, rq.QueueName, rq.Delays, op)
	switch {
	case !errors.Is(err, errors.ErrUnsupported):
		return n, err
	case op.ID != (protocol.MessageID{}):
		return 0, nil // the message may not be on this broker
	}
	return 0, protocol.Errorf(protocol.CodeUnsupported, "broker %s cannot release or cancel delayed messages (%s, %d messages): wait until they are due, or close the execution (their pipeline run) to discard them", rq.Name(), rq.QueueName, depth.Delayed)
}

// History returns the recorded events of a message. It searches the remote brokers and the
// unsettled messages that the shard has received from them.
func (a *Messages) History(ctx context.Context, q wire.HistoryRequest) (wire.BrokerHistory, error) {
	reply := wire.BrokerHistory{Histories: []wire.History{}}
	id, err := parseMessageID("message", q.MessageID)
	if err != nil || id == (protocol.MessageID{}) {
		return reply, err
	}
	known, err := a.Shard.Histories(ctx, id)
	if err != nil {
		return reply, err
	}
	reply.Histories = append(reply.Histories, known...)
	reply.UnavailableBrokers, err = a.visitStoring(ctx, "", "", "", func(rq *brokerpool.Queue) error { return a.findOnBroker(ctx, rq, id, &reply) })
	return reply, err
}

// findOnBroker searches a remote queue's dead, delayed and ready messages for id and adds the
// results to reply.
func (a *Messages) findOnBroker(ctx context.Context, rq *brokerpool.Queue, id protocol.MessageID, reply *wire.BrokerHistory) error {
	depth, err := rq.Depth(ctx, rq.QueueName, rq.Delays)
	if err != nil {
		return err
	}
	add := func(state string, found []driver.StoredMessage, err error) error {
		for i := range found {
			t := shardhost.HistoryOf(&ledger.EntryHistory{Ledger: a.Shard.Name(), Message: found[i].Message, Meta: found[i].Meta})
			t.State, t.BrokerQueue, t.SizeBytes = state, found[i].BrokerQueue+" on "+rq.Name(), found[i].SizeBytes()
			reply.Histories = append(reply.Histories, t)
		}
		return err
	}
	if depth.Dead > 0 && rq.Capabilities().DeadLetters {
		found, err := rq.BrowseDeadLetters(ctx, rq.QueueName, 1, id)
		if err := add(wire.StateDead, found, err); err != nil {
			return err
		}
	}
	if depth.Delayed > 0 {
		found, err := rq.BrowseDelayed(ctx, rq.QueueName, rq.Delays, 1, id)
		if isUnlistable(err) {
			reply.UncheckedQueues = append(reply.UncheckedQueues, rq.QueueName+" on "+rq.Name())
		} else if err := add(wire.StateDelayed, found, err); err != nil {
			return err
		}
	}
	if depth.Ready == 0 {
		return nil
	}
	if !rq.Consumed {
		if found, err := rq.FindReady(ctx, rq.QueueName, id); !errors.Is(err, errors.ErrUnsupported) {
			return add(wire.StateReady, found, err)
		}
	}
	reply.UncheckedQueues = append(reply.UncheckedQueues, rq.QueueName+" on "+rq.Name())
	return nil
}
