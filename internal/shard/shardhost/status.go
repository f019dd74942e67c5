package shardhost

import (
	"context"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// VerbFind reads the status of a message from a retry or dlq shard: FindRequest → protocol.MessageStatus. The reply
// has no State if the shard does not hold the message.
const VerbFind = "find"

// FindRequest identifies a message in a queue.
type FindRequest struct {
	Queue     string             `json:"queue"`
	MessageID protocol.MessageID `json:"message_id"`
}

// LoadingOwner is an Owner that embeds a Reader.
type LoadingOwner[O any] interface {
	Owner[O]
	LoadMeta(l Loader, e *ledger.Entry, done func(meta *message.Meta))
}

// LoadMeta calls done with the complete Meta of e, or with nil if e was removed or is unreadable.
func (r *Reader) LoadMeta(l Loader, e *ledger.Entry, done func(meta *message.Meta)) {
	r.Load(l, []*ledger.Entry{e}, func(_ int, _ *ledger.Entry, m *message.Message, meta message.Meta, _ error) {
		if m == nil {
			done(nil)
		} else {
			done(&meta)
		}
	}, func() {})
}

// FindEndpoint returns the VerbFind endpoint of a service whose messages have the given state.
func FindEndpoint[O LoadingOwner[O]](state protocol.MessageState) Endpoint[O] {
	find := func(ctx context.Context, shard *Shard[O], q FindRequest) (protocol.MessageStatus, error) {
		return Await(ctx, shard, func(owner O, reply func(protocol.MessageStatus)) {
			all := owner.Ledger().Find(q.Queue, q.MessageID)
			if len(all) == 0 {
				reply(protocol.MessageStatus{})
				return
			}
			e := all[len(all)-1]
			owner.LoadMeta(owner.Ledger(), e, func(meta *message.Meta) {
				if e.Decided { // it is returning to its queue
					reply(protocol.MessageStatus{State: protocol.MessageReady, Attempt: e.Attempt})
				} else {
					reply(StatusOf(state, e, meta))
				}
			})
		})
	}
	return Request[O, FindRequest, protocol.MessageStatus]{Verb: VerbFind, Handle: find}
}

// StatusOf returns the status of a delayed or dead entry. meta may be nil.
func StatusOf(state protocol.MessageState, e *ledger.Entry, meta *message.Meta) protocol.MessageStatus {
	s := protocol.MessageStatus{State: state, Attempt: e.Attempt, Due: TimeOf(e.Due)}
	if meta != nil {
		s.Error, s.Stack = message.SplitError(meta.Error)
	}
	if meta != nil && state == protocol.MessageDead {
		s.Reason, s.FinishedAt = meta.Reason, TimeOf(meta.LastFailure)
	}
	return s
}
