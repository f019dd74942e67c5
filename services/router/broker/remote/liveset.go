package remote

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// liveSet tracks the deliveries that are not yet settled, settles them in their sessions, and
// recognizes their redeliveries.
type liveSet struct {
	entryTable

	retryStates *retryStates
	byCopyID    map[driver.CopyID]*liveMessage // excludes external messages, which a program other than Waybill wrote
	settled     settledCache
	// duplicates holds the further deliveries of each live message, which are settled or requeued with it. They count
	// toward the broker's prefetch limit, which bounds their number.
	duplicates map[*liveMessage][]*liveMessage
}

// handleDuplicate reports whether v duplicates a known message, and handles it if so. The redelivery of a live message
// takes the place of its earlier delivery, so that the handler's outcome applies to it. A delivery of a settled
// message is acknowledged.
//
// Any other duplicate stays unsettled for as long as its original. It looks like a message that was written twice, but it
// can be the only copy: a broker may requeue the original and deliver it again before it reports that.
func (s *liveSet) handleDuplicate(v *liveMessage) bool {
	switch existing := s.byCopyID[v.copyID]; {
	case existing != nil && (existing.lost || existing.brokerID != "" && existing.brokerID == v.brokerID):
		existing.session, existing.tag, existing.brokerID = v.session, v.tag, v.brokerID
		existing.lost, existing.redelivered = false, true
	case existing != nil:
		if s.duplicates == nil {
			s.duplicates = make(map[*liveMessage][]*liveMessage)
		}
		v.message = nil // its body is not needed
		s.duplicates[existing] = append(s.duplicates[existing], v)
	case s.settled.Has(v.copyID):
		s.settled.Redelivered(v.copyID)
		s.sendAck(v, nil)
	default:
		return false
	}
	return true
}

// takeDuplicates returns and forgets the duplicates of v.
func (s *liveSet) takeDuplicates(v *liveMessage) []*liveMessage {
	all := s.duplicates[v]
	delete(s.duplicates, v)
	return all
}

// onSessionLost marks the deliveries of a closed session as lost. A message whose handler has started stays live if its
// redelivery can be recognized, so that the handler does not run again.
func (s *liveSet) onSessionLost(session driver.Session) {
	for v, all := range s.duplicates {
		s.duplicates[v] = slices.DeleteFunc(all, func(d *liveMessage) bool { return d.session == session })
	}
	for _, v := range s.byKey {
		if v.session != session || v.lost {
			continue
		}
		v.lost = true
		isInFlight := s.shard.IsInFlight(&v.entry)
		if v.leaving || isInFlight && v.own && !v.queue.deleted {
			continue
		}
		if isInFlight {
			s.MarkStarted(&v.entry)
		}
		s.untrackRequeued(v)
		s.shard.Lost(&v.entry)
	}
}

// untrackRequeued stops tracking a message that has returned to the broker. A message that was
// rewritten for a retry is recorded as expected back, because the broker's counts may omit it for a
// while.
func (s *liveSet) untrackRequeued(v *liveMessage) {
	s.untrack(v)
	for _, d := range s.takeDuplicates(v) {
		s.requeue(d.queue, d.session, d.tag)
	}
	if v.copyID.Copy > 0 {
		s.owner.inTransit.add(v.copyID, 0)
	}
}

// track adds a message to the live set.
func (s *liveSet) track(v *liveMessage) {
	s.link(v)
	if v.queue.prefetch.Arrive(int(v.entry.Size) + messageOverhead) {
		v.queue.applyPrefetch()
	}
	s.updateKept(v, true)
	if v.own {
		s.byCopyID[v.copyID] = v
	}
}

// hasSeen reports whether this copy of a message is unsettled or was settled recently.
func (s *liveSet) hasSeen(id driver.CopyID) bool { return s.byCopyID[id] != nil || s.settled.Has(id) }

// untrack removes a message from the live set.
func (s *liveSet) untrack(v *liveMessage) {
	if s.byKey[v.entry.Key] != v {
		return
	}
	s.unlink(v)
	delete(v.queue.stuck.copies, v)
	s.updateKept(v, false)
	if s.byCopyID[v.copyID] == v {
		delete(s.byCopyID, v.copyID)
	}
}

// Settle acknowledges the delivery.
func (s *liveSet) Settle(e *broker.Entry, counter broker.Counter) { s.settle(e, counter, nil) }

// SettleSync acknowledges the delivery and then calls Shard.Settled.
func (s *liveSet) SettleSync(e *broker.Entry, counter broker.Counter) {
	s.settle(e, counter, func() { s.shard.Settled(e) })
}

// settle acknowledges a delivery and updates the counters without waiting for the broker. If the
// acknowledgment is lost, the redelivery is recognized and acknowledged again. The exception is a
// message written by a program other than Waybill, whose redelivery looks like a new message.
func (s *liveSet) settle(e *broker.Entry, counter broker.Counter, then func()) {
	v := s.byKey[e.Key]
	if v == nil || v.leaving {
		return
	}
	s.retryStates.deleteRetryState(v)
	if s.IsSuperseded(e) {
		s.ledger.Count(v.queue.queue, ledger.Superseded, 1)
	} else {
		s.reportLeaving(v, counter, nil)
		s.countSettled(v, counter)
	}
	s.untrack(v)
	s.recordProgress(v.queue)
	if v.own && then == nil {
		s.acknowledge(v, nil)
		return
	}
	s.acknowledge(v, func(confirmed bool) {
		if confirmed && then == nil {
			return
		}
		s.post(func() {
			if !confirmed && !v.own {
				s.ledger.Count(v.queue.queue, ledger.Superseded, 1)
			}
			if then != nil {
				then()
			}
		})
	})
}

// countSettled counts the end of a message. A message that was never counted as published, or whose end was
// already counted when its queue was deleted, is also counted as surplus to keep the counters balanced.
func (s *liveSet) countSettled(v *liveMessage, counter broker.Counter) {
	if v.queue.deleted && counter == ledger.Discarded {
		return
	}
	s.ledger.CountWith(v.entry.Queue, counter)
	if !v.own || v.queue.deleted {
		s.ledger.Count(v.queue.queue, ledger.Surplus, 1)
	}
}

// acknowledge settles the delivery in its session and remembers it for a while, in case the
// acknowledgment does not reach the broker. A lost delivery is remembered until its redelivery.
func (s *liveSet) acknowledge(v *liveMessage, done func(confirmed bool)) {
	switch {
	case v.own && v.lost:
		s.settled.AddRequeued(v.copyID)
	case v.own:
		s.settled.Add(v.copyID)
	}
	for _, d := range s.takeDuplicates(v) {
		s.sendAck(d, nil)
	}
	s.sendAck(v, done)
}

// sendAck settles a delivery in its session. For a message of an execution, it first waits until the ledger has committed
// the message's effects.
func (s *liveSet) sendAck(v *liveMessage, done func(confirmed bool)) {
	session, tag := v.session, v.tag
	if v.queue.inExecution {
		s.unsentAcks++
		s.ledger.AfterCommit(func() {
			s.unsentAcks--
			session.Settle(tag, done)
		})
	} else {
		session.Settle(tag, done)
	}
}

// reportLeaving calls broker.Items.Leave for a message of an execution.
func (s *liveSet) reportLeaving(v *liveMessage, outcome broker.Counter, meta *message.Meta) {
	if v.queue.inExecution {
		s.shard.Items().Leave(&v.entry, v.message, outcome, meta)
	}
}

// MarkStarted records the interrupted first delivery of a message with an expiry as a snooze, which repeats the attempt.
func (s *liveSet) MarkStarted(e *broker.Entry) {
	v := s.byKey[e.Key]
	if v == nil || v.leaving || v.hasRetryState || v.message.Expiry() == 0 {
		return
	}
	meta := v.meta
	meta.Snoozes++
	v.hasRetryState = s.retryStates.saveRetryState(v.retryStateID, &meta, nil) == nil
}

// Requeue returns an entry to its queue.
func (s *liveSet) Requeue(e *broker.Entry) {
	v := s.byKey[e.Key]
	if v == nil || v.leaving {
		return
	}
	s.requeue(v.queue, v.session, v.tag) // before its duplicates
	s.untrackRequeued(v)
}

// returnTag is notified when the retry state that Return wrote is committed to the ledger. The
// entry can be delivered again after that commit.
type returnTag struct {
	s    *liveSet
	v    *liveMessage
	meta message.Meta
}

// Return persists the entry's retry state and keeps the entry in its queue.
func (s *liveSet) Return(e *broker.Entry, meta message.Meta) bool {
	v := s.byKey[e.Key]
	if v == nil || v.leaving {
		return false
	}
	meta.Queue = v.queue.queue
	if err := s.retryStates.saveRetryState(v.retryStateID, &meta, &returnTag{s, v, meta}); err != nil {
		s.log.Error("failed to persist retry state", "queue", v.queue.queue, "message_id", e.ID, "error", err)
		return false
	}
	v.hasRetryState = true
	return true
}

// Committed makes the entry deliverable again.
func (r *returnTag) Committed() {
	v := r.v
	if r.s.byKey[v.entry.Key] != v {
		return // the entry is no longer tracked, and the broker will redeliver the message
	}
	if v.lost { // the broker redelivers the message, and its saved state is loaded then
		r.s.untrackRequeued(v)
		r.s.shard.Lost(&v.entry)
		return
	}
	v.meta = r.meta
	v.syncEntry()
	r.s.updateKept(v, true)
	r.s.shard.Returned(&v.entry)
}
