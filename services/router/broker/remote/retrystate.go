package remote

import (
	"encoding/json"
	"time"

	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// retryState is the ledger metadata of a message that stays in its queue without being rewritten,
// because the queue is FIFO or the delivery did not finish. It prevents a broker or router restart
// from resetting the message to its first attempt.
type retryState struct {
	Generation   uint32 `json:"generation,omitempty"`
	Attempt      uint32 `json:"attempt"`
	WorkerLost   uint32 `json:"worker_lost,omitempty"`
	Incomplete   uint32 `json:"incomplete,omitempty"`
	Due          int64  `json:"due,omitempty"` // Unix nanoseconds, as are the next two fields
	FirstFailure int64  `json:"first_failure,omitempty"`
	LastFailure  int64  `json:"last_failure,omitempty"`
	Error        string `json:"error,omitempty"`
	Source       string `json:"source,omitempty"`
	Spans        string `json:"spans,omitempty"`
	History      []byte `json:"history,omitempty"`
}

func newRetryState(meta *broker.Meta) retryState {
	return retryState{
		meta.Generation, meta.Attempt, meta.WorkerLost, meta.Incomplete, meta.Due, meta.FirstFailure, meta.LastFailure,
		meta.Error, meta.Source, meta.Spans, meta.History,
	}
}

func (s *Store) retryStateKey(id protocol.MessageID, queue string) string {
	return broker.RetryStateKey(s.host.ID, id.String()+"\n"+queue)
}

// saveRetryState writes a message's retry state to the ledger.
func (s *Store) saveRetryState(id protocol.MessageID, meta *broker.Meta, tag any) error {
	value, err := json.Marshal(newRetryState(meta))
	if err != nil {
		return err
	}
	s.hasRetryState = true
	return s.ledger.PutMetadata(s.retryStateKey(id, meta.Queue), value, tag)
}

// returnTag is the commit tag of a retry state. The entry can be delivered again after the commit.
type returnTag struct {
	s    *Store
	v    *liveMessage
	meta broker.Meta
}

// Return persists the entry's retry state and keeps the entry in its queue.
func (s *Store) Return(e *broker.Entry, meta broker.Meta) bool {
	v := s.live[e.Key]
	if v == nil || v.leaving {
		return false
	}
	meta.Queue = v.queue.queue
	if err := s.saveRetryState(v.retryStateID, &meta, &returnTag{s, v, meta}); err != nil {
		s.host.Log.Error("failed to persist retry state", "queue", v.queue.queue, "message_id", e.ID, "error", err)
		return false
	}
	v.hasRetryState = true
	return true
}

// Committed makes the entry deliverable again.
func (r *returnTag) Committed() {
	v := r.v
	if r.s.live[v.entry.Key] != v {
		return // the broker redelivers the message
	}
	if v.lost { // the broker redelivers the message, and its saved state is loaded then
		r.s.untrackRequeued(v)
		r.s.shard.Lost(&v.entry)
		return
	}
	v.meta = r.meta
	v.syncEntry()
	r.s.shard.Returned(&v.entry)
}

// MarkReleased records that delayed messages are due now and calls done after the commit. The
// messages carry their original due time, so without this record the store would delay them again
// on arrival.
func (s *Store) MarkReleased(all []driver.StoredMessage, actor string, done func(err error)) {
	for i := range all {
		meta := all[i].Meta
		meta.Due = 0
		meta.AddEvent(message.Event{Kind: message.EventReleased, At: time.Now().UnixNano(), Generation: meta.Generation, Attempt: meta.Attempt, Actor: actor})
		var last any
		if i == len(all)-1 {
			last = releaseTag(done)
		}
		if err := s.saveRetryState(all[i].Message.ID, &meta, last); err != nil {
			done(err)
			return
		}
	}
}

// releaseTag is the commit tag of the last record that MarkReleased writes.
type releaseTag func(err error)

// Committed reports that all release records are committed.
func (done releaseTag) Committed() { done(nil) }

// loadRetryState restores the saved retry state of a redelivered message.
func (s *Store) loadRetryState(v *liveMessage) {
	if !s.hasRetryState {
		return
	}
	value := s.ledger.Metadata(s.retryStateKey(v.retryStateID, v.queue.queue))
	if value == nil {
		return
	}
	v.hasRetryState = true
	var k retryState
	if err := json.Unmarshal(value, &k); err != nil {
		s.host.Log.Warn("failed to decode retry state", "message_id", v.message.ID, "error", err)
		return
	}
	if k.Generation != v.meta.Generation || k.Attempt < v.meta.Attempt {
		return
	}
	m := &v.meta
	m.Attempt, m.WorkerLost, m.Incomplete, m.Due = k.Attempt, k.WorkerLost, k.Incomplete, k.Due
	m.FirstFailure, m.LastFailure, m.Error, m.Source, m.Spans, m.History = k.FirstFailure, k.LastFailure, k.Error, k.Source, k.Spans, k.History
}

// deleteRetryState deletes the retry state of a message that leaves its queue.
func (s *Store) deleteRetryState(v *liveMessage) {
	if !v.hasRetryState {
		return
	}
	v.hasRetryState = false
	if err := s.ledger.PutMetadata(s.retryStateKey(v.retryStateID, v.queue.queue), nil, nil); err != nil {
		s.host.Log.Error("failed to delete retry state", "message_id", v.message.ID, "error", err)
	}
}
