package shardhost

import (
	"context"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// VerbFind reads the status of a message from a retry or dlq shard: FindRequest → protocol.MessageStatus. The reply
// has no State if the shard does not hold the message.
const VerbFind = "find"

// FindRequest identifies a message in a queue.
type FindRequest struct {
	Queue     string             `json:"queue"`
	MessageID protocol.MessageID `json:"message_id"`
	Payload   bool               `json:"payload,omitempty"` // see clientwire.MessageStatusRequest
}

// LoadingOwner is an Owner that embeds a Reader.
type LoadingOwner[O any] interface {
	Owner[O]
	LoadOne(l Loader, e *ledger.Entry, done func(m *message.Message, meta *message.Meta))
}

// LoadOne calls done with the message and the complete Meta of e. m is nil if e was removed or is unreadable.
func (r *Reader) LoadOne(l Loader, e *ledger.Entry, done func(m *message.Message, meta *message.Meta)) {
	r.Load(l, []*ledger.Entry{e}, func(_ int, _ *ledger.Entry, m *message.Message, meta message.Meta, _ error) {
		done(m, &meta)
	}, func() {})
}

// Finder finds the entries of a message. Its methods are those of ledger.Ledger.
type Finder interface {
	PrepareFind(queue string) (isReady bool)
	Find(queue string, id protocol.MessageID) []*ledger.Entry
}

// FindEndpoint returns the VerbFind endpoint of a service whose messages have the given state.
func FindEndpoint[O LoadingOwner[O]](state protocol.MessageState, finderOf func(O) Finder) Endpoint[O] {
	find := func(ctx context.Context, shard *Shard[O], q FindRequest) (protocol.MessageStatus, error) {
		for isIndexed := false; !isIndexed; {
			var err error
			if isIndexed, err = Query(ctx, shard, func(owner O) bool { return finderOf(owner).PrepareFind(q.Queue) }); err != nil {
				return protocol.MessageStatus{}, err
			}
		}
		return Await(ctx, shard, func(owner O, reply func(protocol.MessageStatus)) {
			all := finderOf(owner).Find(q.Queue, q.MessageID)
			if len(all) == 0 {
				reply(protocol.MessageStatus{})
				return
			}
			e := all[len(all)-1]
			owner.LoadOne(owner.Ledger(), e, func(m *message.Message, meta *message.Meta) {
				s := StatusOf(state, e, m, meta)
				if e.Decided { // it is returning to its queue
					s = protocol.MessageStatus{State: protocol.MessageReady, Attempt: e.Attempt, FailedAttempts: s.FailedAttempts}
				}
				if _, isCancelled := meta.Cancelled(); isCancelled {
					s.State = protocol.MessageCancelled
				}
				if q.Payload {
					s.Payload = StatusPayload(m)
				}
				reply(s)
			})
		})
	}
	return Request[O, FindRequest, protocol.MessageStatus]{Verb: VerbFind, Handle: find}
}

// StatusOf returns the status of a delayed or dead entry. If m is nil, it ignores meta.
func StatusOf(state protocol.MessageState, e *ledger.Entry, m *message.Message, meta *message.Meta) protocol.MessageStatus {
	s := protocol.MessageStatus{State: state, Attempt: e.Attempt, Due: TimeOf(e.Due)}
	if m == nil {
		return s
	}
	s.Error, s.Stack = message.SplitError(meta.Error)
	history := message.JoinHistories(m.History, meta.History)
	s.StartedAt, s.FailedAttempts = TimeOf(message.LastStart(history)), message.FailedAttempts(history, e.Generation)
	if state == protocol.MessageDead {
		s.Reason, s.FinishedAt = meta.Reason, TimeOf(meta.LastFailure)
	}
	return s
}

// StatusPayload returns a copy of the body of m, or nil if m is nil or too large for a status.
func StatusPayload(m *message.Message) []byte {
	if m == nil || len(m.Body) > clientwire.MaxResultBytes {
		return nil
	}
	return append([]byte{}, m.Body...)
}
