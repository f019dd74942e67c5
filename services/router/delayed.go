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
	opRelease = "release"
	opCancel  = "cancel"
)

// serveDelayedRequests subscribes to the admin requests for delayed messages and remote history.
func (o *ownedShard) serveDelayedRequests() error {
	return errors.Join(
		serve(o, protocol.VerbDelayedList, o.listRemoteDelayed),
		serve(o, protocol.VerbDelayedOp, o.applyDelayedOp),
		serve(o, protocol.VerbBrokerHistory, o.remoteHistory),
		serve(o, shardhost.VerbPausedList, o.listPaused),
		serve(o, shardhost.VerbPausedOp, o.applyToPaused),
	)
}

// selectDelayedQueues returns the matching remote queues that can have delayed messages.
func (o *ownedShard) selectDelayedQueues(ctx context.Context, queue, topic, execution string) ([]remoteQueue, error) {
	matches := queueMatcher(queue, topic)
	queues, err := queryShard(ctx, o, func(sh *shard) []remoteQueue {
		return sh.remoteQueues(func(name string) bool {
			return matches(name) && (execution == "" || tombstone.ExecutionOf(name) == execution)
		})
	})
	return slices.DeleteFunc(queues, func(rq remoteQueue) bool { return rq.Capabilities().TopicsOnly }), err
}

// listRemoteDelayed returns a page of the delayed messages on remote brokers. A broker that cannot
// list them contributes only to the total.
func (o *ownedShard) listRemoteDelayed(ctx context.Context, q protocol.DelayedListRequest) (protocol.DelayedPage, error) {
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
	page.Messages = trimToPage(page.Messages[:min(len(page.Messages), q.Limit)])
	return page, nil
}

func (rq *remoteQueue) appendDelayed(ctx context.Context, limit int, page *protocol.DelayedPage) error {
	depth, err := rq.Depth(ctx, rq.queue, rq.delays)
	page.Total += depth.Delayed
	if err != nil || depth.Delayed == 0 || limit <= 0 {
		return err
	}
	found, err := rq.BrowseDelayed(ctx, rq.queue, rq.delays, limit, protocol.MessageID{})
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	for i := range found {
		page.Messages = append(page.Messages, describeDelayed(&found[i]))
	}
	return err
}

func describeDelayed(stored *driver.StoredMessage) protocol.DelayedMessage {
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
func (o *ownedShard) applyDelayedOp(ctx context.Context, q protocol.BrokerDelayedOpRequest) (reply protocol.DelayedOpReply, err error) {
	if q.Action != opRelease && q.Action != opCancel {
		return reply, protocol.Errorf(protocol.CodeInvalidArgs, "invalid action %.64q: use %s or %s", q.Action, opRelease, opCancel)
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
		end := beginAdminOp(o, rq.queue)
		n, err := rq.applyDelayedOp(ctx, driver.AdminOp{Redrive: q.Action == opRelease, ID: id, Actor: q.Actor, MarkReleased: o.releaseFunc(rq.Name(), q.Actor)})
		reply.Count += n
		if q.Action == opCancel {
			o.countAdminOp(rq.queue, opDiscard, n)
		}
		end(err != nil && q.Action == opCancel && rq.Capabilities().DelayedAdmin)
		if err != nil && !unreachable.record(&rq, err) {
			return reply, err
		}
	}
	reply.UnavailableBrokers = unreachable.messages()
	return reply, nil
}

// releaseFunc returns a function that records in the shard's store for a broker that the given
// messages are due now.
func (o *ownedShard) releaseFunc(name, actor string) func(ctx context.Context, all []driver.StoredMessage) error {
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
			return errShardMoving
		}
		select {
		case err := <-done:
			return err
		case <-o.running.Done():
			return errShardMoving
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (rq *remoteQueue) applyDelayedOp(ctx context.Context, a driver.AdminOp) (int64, error) {
	depth, err := rq.Depth(ctx, rq.queue, rq.delays)
	if err != nil || depth.Delayed == 0 {
		return 0, err
	}
	n, err := rq.ApplyDelayedOp(ctx, rq.queue, rq.delays, a)
	switch {
	case !errors.Is(err, errors.ErrUnsupported):
		return n, err
	case a.ID != (protocol.MessageID{}):
		return 0, nil // the message may not be on this broker
	}
	return 0, protocol.Errorf(protocol.CodeUnsupported, "broker %s cannot release or cancel delayed messages (%s, %d messages): wait until they are due, or close the execution to discard them", rq.Name(), rq.queue, depth.Delayed)
}

// remoteHistory finds a message on the remote brokers and among the entries received from them.
func (o *ownedShard) remoteHistory(ctx context.Context, q protocol.HistoryRequest) (protocol.BrokerHistory, error) {
	reply := protocol.BrokerHistory{Histories: []protocol.History{}}
	id, err := parseMessageID(q.MessageID)
	if err != nil || id == (protocol.MessageID{}) {
		return reply, err
	}
	type lookup struct {
		live   []*ledger.EntryHistory
		queues []remoteQueue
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
				all = append(all, &ledger.EntryHistory{Ledger: sh.ref.name, Key: e.Key, Message: m, Meta: s.Meta(e)})
			}
		}
	}
	return all
}

// findOnBroker searches a remote queue's dead, delayed and ready messages for id and adds the
// results to reply.
func (o *ownedShard) findOnBroker(ctx context.Context, rq *remoteQueue, id protocol.MessageID, reply *protocol.BrokerHistory) error {
	depth, err := rq.Depth(ctx, rq.queue, rq.delays)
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
		found, err := rq.BrowseDeadLetters(ctx, rq.queue, 1, id)
		if err := add(protocol.StateDead, found, err); err != nil {
			return err
		}
	}
	if depth.Delayed > 0 {
		found, err := rq.BrowseDelayed(ctx, rq.queue, rq.delays, 1, id)
		if err := add(protocol.StateDelayed, found, err); err != nil && !errors.Is(err, errors.ErrUnsupported) {
			return err
		}
	}
	if depth.Ready == 0 {
		return nil
	}
	if !rq.consumed {
		if found, err := rq.FindReady(ctx, rq.queue, id); !errors.Is(err, errors.ErrUnsupported) {
			return add(protocol.StateReady, found, err)
		}
	}
	reply.UncheckedQueues = append(reply.UncheckedQueues, rq.queue+" on "+rq.Name())
	return nil
}
