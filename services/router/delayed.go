package router

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/internal/tombstone"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Operations on delayed messages.
const (
	Qreport_OpRelease = "release"
	Qreport_OpCancel  = "cancel"
)

// serveDelayedRequests subscribes to the admin requests for delayed messages and remote history.
func (o *shardHandle) serveDelayedRequests() error {
	return errors.Join(
		serve(o, protocol.VerbDelayedList, o.listRemoteDelayed),
		serve(o, protocol.VerbDelayedOp, o.applyDelayedOp),
		serve(o, protocol.VerbBrokerHistory, o.remoteHistory),
		serve(o, shardhost.VerbPausedList, o.ListPaused),
		serve(o, shardhost.VerbPausedOp, o.ApplyToPaused),
	)
}

// selectDelayedQueues returns the matching remote queues that can have delayed messages.
func (o *shardHandle) selectDelayedQueues(ctx context.Context, queue, topic, execution string) ([]Qbrokerpool_Queue, error) {
	matches := queueMatcher(queue, topic)
	queues, err := queryShard(ctx, o, func(sh *shard) []Qbrokerpool_Queue {
		return sh.remoteQueues(func(name string) bool {
			return matches(name) && (execution == "" || tombstone.ExecutionOf(name) == execution)
		})
	})
	return slices.DeleteFunc(queues, func(rq Qbrokerpool_Queue) bool { return rq.Capabilities().TopicsOnly }), err
}

// listRemoteDelayed returns a page of the delayed messages on remote brokers. A broker that cannot
// list them contributes only to the total.
func (o *shardHandle) listRemoteDelayed(ctx context.Context, q protocol.DelayedListRequest) (protocol.DelayedPage, error) {
	page := protocol.DelayedPage{Messages: []protocol.DelayedMessage{}}
	queues, err := o.selectDelayedQueues(ctx, q.Queue, q.Topic, q.Execution)
	if err != nil {
		return page, err
	}
	unreachable := o.svc.pendingBrokerErrors()
	for _, rq := range queues {
		if unreachable.has(&rq) {
			continue
		}
		if err := rq.appendDelayed(ctx, q.Limit, &page); err != nil && !unreachable.record(&rq, err) {
			return page, err
		}
	}
	page.UnavailableBrokers = unreachable.messages()
	slices.SortFunc(page.Messages, func(a, b protocol.DelayedMessage) int {
		return cmp.Or(a.Due.Compare(b.Due), cmp.Compare(a.MessageID, b.MessageID))
	})
	page.Messages = Qreport_TrimToPage(page.Messages[:min(len(page.Messages), q.Limit)])
	return page, nil
}

func (rq *Qbrokerpool_Queue) appendDelayed(ctx context.Context, limit int, page *protocol.DelayedPage) error {
	depth, err := rq.Depth(ctx, rq.QueueName, rq.Delays)
	page.Total += depth.Delayed
	if err != nil || depth.Delayed == 0 || limit <= 0 {
		return err
	}
	found, err := rq.BrowseDelayed(ctx, rq.QueueName, rq.Delays, limit, protocol.MessageID{})
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	for i := range found {
		page.Messages = append(page.Messages, Qreport_DescribeDelayed(&found[i]))
	}
	return err
}

func Qreport_DescribeDelayed(stored *driver.StoredMessage) protocol.DelayedMessage {
	m, meta := stored.Message, &stored.Meta
	w := protocol.DelayedMessage{
		MessageID: m.ID.String(), Queue: meta.Queue, Attempt: meta.Attempt, Generation: meta.Generation,
		Reason: protocol.DelayRetry, Due: timeFromNanos(meta.Due), Error: meta.Error, Source: meta.Source,
		PublishedAt: timeFromNanos(m.PublishedAt), LastFailure: timeFromNanos(meta.LastFailure), SizeBytes: stored.SizeBytes(),
	}
	w.Execution, w.Route, _ = scope.ParseScoped(meta.Queue)
	w.Topic = scope.SubscribedTopic(meta.Queue)
	if meta.LastFailure == 0 {
		w.Reason = protocol.DelayScheduled
	}
	return w
}

// applyDelayedOp releases or cancels delayed messages on remote brokers.
func (o *shardHandle) applyDelayedOp(ctx context.Context, q protocol.BrokerDelayedOpRequest) (reply protocol.DelayedOpReply, err error) {
	if q.Action != Qreport_OpRelease && q.Action != Qreport_OpCancel {
		return reply, protocol.Errorf(protocol.CodeInvalidArgs, "invalid action %.64q: use %s or %s", q.Action, Qreport_OpRelease, Qreport_OpCancel)
	}
	id, err := parseMessageID(q.MessageID)
	if err != nil {
		return reply, err
	}
	queues, err := o.selectDelayedQueues(ctx, q.Queue, q.Topic, q.Execution)
	if err != nil {
		return reply, err
	}
	unreachable := o.svc.pendingBrokerErrors()
	for _, rq := range queues {
		if unreachable.has(&rq) {
			continue
		}
		end := beginAdminOp(o, rq.QueueName)
		n, err := rq.applyDelayedOp(ctx, driver.AdminOp{Redrive: q.Action == Qreport_OpRelease, ID: id, Actor: q.Actor, MarkReleased: o.releaseFunc(rq.Name(), q.Actor)})
		reply.Count += n
		if q.Action == Qreport_OpCancel {
			o.countAdminOp(rq.QueueName, opDiscard, n)
		}
		end(err != nil && q.Action == Qreport_OpCancel && rq.Capabilities().DelayedAdmin)
		if err != nil && !unreachable.record(&rq, err) {
			return reply, err
		}
	}
	reply.UnavailableBrokers = unreachable.messages()
	return reply, nil
}

// releaseFunc returns a function that records in the shard's store for a broker that the given
// messages are due now.
func (o *shardHandle) releaseFunc(name, actor string) func(ctx context.Context, all []driver.StoredMessage) error {
	return func(ctx context.Context, all []driver.StoredMessage) error {
		done := make(chan error, 1)
		started, err := queryShard(ctx, o, func(sh *shard) bool {
			r := sh.activeRemote(name)
			if r == nil {
				return false
			}
			r.store.MarkReleased(all, actor, func(err error) { done <- err })
			return true
		})
		switch {
		case err != nil:
			return err
		case !started:
			return Qpublish_ErrShardMoving
		}
		select {
		case err := <-done:
			return err
		case <-o.running.Done():
			return Qpublish_ErrShardMoving
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (rq *Qbrokerpool_Queue) applyDelayedOp(ctx context.Context, a driver.AdminOp) (int64, error) {
	depth, err := rq.Depth(ctx, rq.QueueName, rq.Delays)
	if err != nil || depth.Delayed == 0 {
		return 0, err
	}
	n, err := rq.ApplyDelayedOp(ctx, rq.QueueName, rq.Delays, a)
	switch {
	case !errors.Is(err, errors.ErrUnsupported):
		return n, err
	case a.ID != (protocol.MessageID{}):
		return 0, nil // the message may not be on this broker
	}
	return 0, protocol.Errorf(protocol.CodeUnsupported, "broker %s cannot release or cancel delayed messages (%s, %d messages): wait until they are due, or close the execution to discard them", rq.Name(), rq.QueueName, depth.Delayed)
}

// remoteHistory finds a message on the remote brokers and among the entries received from them.
func (o *shardHandle) remoteHistory(ctx context.Context, q protocol.HistoryRequest) (protocol.BrokerHistory, error) {
	reply := protocol.BrokerHistory{Histories: []protocol.History{}}
	id, err := parseMessageID(q.MessageID)
	if err != nil || id == (protocol.MessageID{}) {
		return reply, err
	}
	type lookup struct {
		live   []*ledger.EntryHistory
		queues []Qbrokerpool_Queue
	}
	found, err := queryShard(ctx, o, func(sh *shard) lookup {
		return lookup{sh.liveHistories(id), sh.remoteQueues(func(string) bool { return true })}
	})
	if err != nil {
		return reply, err
	}
	for _, t := range found.live {
		reply.Histories = append(reply.Histories, shardhost.HistoryOf(t))
	}
	unreachable := o.svc.pendingBrokerErrors()
	for _, rq := range found.queues {
		if unreachable.has(&rq) || rq.Capabilities().TopicsOnly { // pub/sub brokers store no messages
			continue
		}
		if err := o.findOnBroker(ctx, &rq, id, &reply); err != nil && !unreachable.record(&rq, err) {
			return reply, err
		}
	}
	reply.UnavailableBrokers = unreachable.messages()
	return reply, nil
}

// liveHistories returns the histories of the received remote entries with the given id.
func (sh *shard) liveHistories(id protocol.MessageID) (all []*ledger.EntryHistory) {
	for _, r := range sh.remotes {
		s := r.store
		for e := range s.Entries() {
			if m := s.Message(e); e.ID == id && m != nil {
				all = append(all, &ledger.EntryHistory{Ledger: sh.handle.name, Key: e.Key, Message: m, Meta: s.Meta(e)})
			}
		}
	}
	return all
}

// findOnBroker searches a remote queue's dead, delayed and ready messages for id and adds the
// results to reply.
func (o *shardHandle) findOnBroker(ctx context.Context, rq *Qbrokerpool_Queue, id protocol.MessageID, reply *protocol.BrokerHistory) error {
	depth, err := rq.Depth(ctx, rq.QueueName, rq.Delays)
	if err != nil {
		return err
	}
	add := func(state string, found []driver.StoredMessage, err error) error {
		for i := range found {
			t := shardhost.HistoryOf(&ledger.EntryHistory{Ledger: o.ref.name, Message: found[i].Message, Meta: found[i].Meta})
			t.State, t.BrokerQueue, t.SizeBytes = state, found[i].BrokerQueue+" on "+rq.Name(), found[i].SizeBytes()
			reply.Histories = append(reply.Histories, t)
		}
		return err
	}
	if depth.Dead > 0 && rq.Capabilities().DeadLetters {
		found, err := rq.BrowseDeadLetters(ctx, rq.QueueName, 1, id)
		if err := add(protocol.StateDead, found, err); err != nil {
			return err
		}
	}
	if depth.Delayed > 0 {
		found, err := rq.BrowseDelayed(ctx, rq.QueueName, rq.Delays, 1, id)
		if err := add(protocol.StateDelayed, found, err); err != nil && !errors.Is(err, errors.ErrUnsupported) {
			return err
		}
	}
	if depth.Ready == 0 {
		return nil
	}
	if !rq.Consumed {
		if found, err := rq.FindReady(ctx, rq.QueueName, id); !errors.Is(err, errors.ErrUnsupported) {
			return add(protocol.StateReady, found, err)
		}
	}
	reply.UncheckedQueues = append(reply.UncheckedQueues, rq.QueueName+" on "+rq.Name())
	return nil
}
