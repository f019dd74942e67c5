package remote

import (
	"encoding/json"
	"strings"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// retryStates reads and writes the retry states in a shard's ledger.
type retryStates struct {
	*shardEnv

	inUse bool // the ledger may contain retry state
}

func newRetryStates(env *shardEnv) *retryStates {
	s := &retryStates{shardEnv: env}
	prefix := broker.RetryStateKey(env.owner.identity.ID, "")
	for key := range env.ledger.AllMetadata() {
		s.inUse = s.inUse || strings.HasPrefix(key, prefix)
	}
	return s
}

// retryState is the attempt count and last failure of a message, persisted in the shard's ledger
// (append-only log). It is used when a message stays in its queue instead of being rewritten with
// new headers, because the queue is FIFO or the delivery did not finish. It prevents a broker or
// router restart from resetting the message to its first attempt.
type retryState struct {
	Generation   uint32 `json:"generation,omitempty"`
	Attempt      uint32 `json:"attempt"`
	WorkerLost   uint32 `json:"worker_lost,omitempty"`
	Incomplete   uint32 `json:"incomplete,omitempty"`
	Snoozes      uint32 `json:"snoozes,omitempty"`
	Due          int64  `json:"due,omitempty"` // Unix nanoseconds, as are the next two fields
	FirstFailure int64  `json:"first_failure,omitempty"`
	LastFailure  int64  `json:"last_failure,omitempty"`
	Error        string `json:"error,omitempty"`
	Source       string `json:"source,omitempty"`
	Spans        string `json:"spans,omitempty"`
	History      []byte `json:"history,omitempty"`

	IncompatibleSince int64 `json:"incompatible_since,omitempty"` // Unix nanoseconds
}

func newRetryState(meta *message.Meta) retryState {
	return retryState{
		meta.Generation, meta.Attempt, meta.WorkerLost, meta.Incomplete, meta.Snoozes, meta.Due, meta.FirstFailure, meta.LastFailure,
		meta.Error, meta.Source, meta.Spans, meta.History, meta.IncompatibleSince,
	}
}

func (s *retryStates) retryStateKey(id protocol.MessageID, queue string) string {
	return broker.RetryStateKey(s.owner.identity.ID, id.String()+"\n"+queue)
}

// saveRetryState writes a message's retry state to the ledger.
func (s *retryStates) saveRetryState(id protocol.MessageID, meta *message.Meta, tag any) error {
	value, err := json.Marshal(newRetryState(meta))
	if err != nil {
		return err
	}
	s.inUse = true
	return s.ledger.PutMetadata(s.retryStateKey(id, meta.Queue), value, tag)
}

// MarkReleased records that delayed messages are due now and calls done after the commit. The
// messages carry their original due time, so without this record the store would delay them again
// on arrival.
func (s *retryStates) MarkReleased(all []driver.StoredMessage, actor string, done func(err error)) {
	for i := range all {
		meta := all[i].Meta
		meta.Due = 0
		meta.AddEvent(message.Event{Kind: message.EventReleased, At: meshtime.Now().UnixNano(), Generation: meta.Generation, Attempt: meta.Attempt, Actor: actor})
		var last any
		if i == len(all)-1 {
			last = broker.OnCommit(func() { done(nil) })
		}
		if err := s.saveRetryState(all[i].Message.ID, &meta, last); err != nil {
			done(err)
			return
		}
	}
}

// loadRetryState restores the saved retry state of a redelivered message.
func (s *retryStates) loadRetryState(v *liveMessage) {
	if !s.inUse {
		return
	}
	value := s.ledger.Metadata(s.retryStateKey(v.retryStateID, v.queue.queue))
	if value == nil {
		return
	}
	v.hasRetryState = true
	var k retryState
	if err := json.Unmarshal(value, &k); err != nil {
		s.log.Warn("failed to decode retry state", "message_id", v.message.ID, "error", err)
		return
	}
	if k.Generation != v.meta.Generation || k.Attempt < v.meta.Attempt || k.Snoozes < v.meta.Snoozes {
		return
	}
	m := &v.meta
	m.Attempt, m.WorkerLost, m.Incomplete, m.Snoozes, m.Due = k.Attempt, k.WorkerLost, k.Incomplete, k.Snoozes, k.Due
	m.FirstFailure, m.LastFailure, m.Error, m.Source, m.Spans, m.History = k.FirstFailure, k.LastFailure, k.Error, k.Source, k.Spans, k.History
	m.IncompatibleSince = k.IncompatibleSince
}

// deleteRetryState deletes the retry state of a message that leaves its queue.
func (s *retryStates) deleteRetryState(v *liveMessage) {
	if !v.hasRetryState {
		return
	}
	v.hasRetryState = false
	if err := s.ledger.PutMetadata(s.retryStateKey(v.retryStateID, v.queue.queue), nil, nil); err != nil {
		s.log.Error("failed to delete retry state", "message_id", v.message.ID, "error", err)
	}
}
