package remote

import (
	"encoding/json"
	"strings"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// retryStates reads and writes the retry states in a shard's ledger. A state ends with its message or its queue.
type retryStates struct {
	*shardEnv

	existing map[string]*queueState         // the map topology.queues
	keys     map[string]map[string]struct{} // the ledger keys of the states, by queue
}

func newRetryStates(env *shardEnv, queues map[string]*queueState) *retryStates {
	s := &retryStates{shardEnv: env, existing: queues, keys: make(map[string]map[string]struct{})}
	prefix := broker.RetryStateKey(env.owner.identity.ID, "")
	for key := range env.ledger.AllMetadata() {
		if messageKey, ok := strings.CutPrefix(key, prefix); ok {
			_, queue, _ := strings.Cut(messageKey, "\n")
			s.addKey(queue, key)
		}
	}
	return s
}

func (s *retryStates) addKey(queue, key string) {
	if s.keys[queue] == nil {
		s.keys[queue] = make(map[string]struct{})
	}
	s.keys[queue][key] = struct{}{}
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
	SpanRefs     []byte `json:"span_refs,omitempty"` // Meta.Spans
	History      []byte `json:"history,omitempty"`
	// Spans is never set, and is ignored because JSON does not preserve the bytes of a string.
	Spans string `json:"spans,omitempty"`

	IncompatibleSince int64 `json:"incompatible_since,omitempty"` // Unix nanoseconds
}

func newRetryState(meta *message.Meta) retryState {
	return retryState{
		meta.Generation, meta.Attempt, meta.WorkerLost, meta.Incomplete, meta.Snoozes, meta.Due, meta.FirstFailure, meta.LastFailure,
		meta.Error, meta.Source, []byte(meta.Spans), meta.History, "", meta.IncompatibleSince,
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
	key := s.retryStateKey(id, meta.Queue)
	if s.existing[meta.Queue] == nil { // the queue was deleted while a handler ran, but the caller still awaits a commit
		return s.ledger.PutMetadata(key, nil, tag)
	}
	s.addKey(meta.Queue, key)
	return s.ledger.PutMetadata(key, value, tag)
}

// loadRetryState restores the saved retry state of a redelivered message.
func (s *retryStates) loadRetryState(v *liveMessage) {
	if len(s.keys[v.queue.queue]) == 0 {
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
	m.FirstFailure, m.LastFailure, m.Error, m.Source, m.Spans, m.History = k.FirstFailure, k.LastFailure, k.Error, k.Source, string(k.SpanRefs), k.History
	m.IncompatibleSince = k.IncompatibleSince
}

// deleteRetryState deletes the retry state of a message that leaves its queue.
func (s *retryStates) deleteRetryState(v *liveMessage) {
	if !v.hasRetryState {
		return
	}
	v.hasRetryState = false
	s.deleteKey(v.queue.queue, s.retryStateKey(v.retryStateID, v.queue.queue))
}

// maxStateDeletions is the number of retry states that deleteStatesOf deletes in one call.
const maxStateDeletions = 1024

// deleteStatesOf deletes a batch of a queue's retry states, and reports whether none remain.
func (s *retryStates) deleteStatesOf(queue string) (isDone bool) {
	room := maxStateDeletions
	for key := range s.keys[queue] {
		if room == 0 {
			return false
		}
		room--
		s.deleteKey(queue, key)
	}
	return true
}

func (s *retryStates) deleteKey(queue, key string) {
	delete(s.keys[queue], key)
	if len(s.keys[queue]) == 0 {
		delete(s.keys, queue)
	}
	if err := s.ledger.PutMetadata(key, nil, nil); err != nil {
		s.log.Error("failed to delete retry state", "queue", queue, "error", err)
	}
}
