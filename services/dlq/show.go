package dlq

import (
	"context"
	"slices"
	"unicode/utf8"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// showResult holds a complete dead letter or the error from reading it. It is zero if none exists.
type showResult struct {
	letter *protocol.DeadLetter
	err    error
}

// show reads the message's most recently failed dead letter.
func (d *dlqShard) show(id protocol.MessageID, respond func(showResult)) {
	last := d.byID[id]
	if last == nil {
		respond(showResult{})
		return
	}
	for l := last.next; l != nil; l = l.next {
		if l.failedAt > last.failedAt {
			last = l
		}
	}
	d.load([]*deadLetter{last}, func(l *deadLetter, m *message.Message, meta message.Meta, err error) {
		if m == nil || err != nil {
			respond(showResult{err: err})
			return
		}
		letter, err := describeFully(l, m, meta)
		respond(showResult{letter, err})
	})
}

// describeFully returns a dead letter with its headers, its payload and its original payload.
func describeFully(l *deadLetter, m *message.Message, meta message.Meta) (_ *protocol.DeadLetter, err error) {
	letter := describe(l, m, meta)
	letter.Headers, letter.HeadersBase64, letter.Payload = m.Headers, binaryHeaders(m.Headers), m.Body
	letter.OriginalPayload, err = originalOf(m)
	return letter, err
}

// binaryHeaders returns the headers with values that are not valid UTF-8 and therefore cannot be
// JSON strings.
func binaryHeaders(headers map[string][]string) map[string][][]byte {
	var found map[string][][]byte
	for name, values := range headers {
		if !slices.ContainsFunc(values, func(v string) bool { return !utf8.ValidString(v) }) {
			continue
		}
		if found == nil {
			found = make(map[string][][]byte)
		}
		for _, v := range values {
			found[name] = append(found[name], []byte(v))
		}
	}
	return found
}

func handleShow(ctx context.Context, shard *shardhost.Shard[*dlqShard], q showRequest) (showReply, error) {
	found, err := shardhost.Await(ctx, shard, func(d *dlqShard, respond func(showResult)) {
		d.writes.afterEdit(q.ID, func() { d.show(q.ID, respond) })
	})
	if err == nil {
		err = found.err
	}
	return showReply{Letter: found.letter}, err
}

// show looks up a message on every shard and remote broker. If the message was dead-lettered in
// several queues, show returns the most recent failure.
func (s *Service) show(ctx context.Context, q protocol.DLQShowRequest) (protocol.DeadLetter, error) {
	id, err := uuid.Parse(q.MessageID)
	if err != nil {
		return protocol.DeadLetter{}, notFoundError(q.MessageID)
	}
	replies, err := shardhost.Broadcast(ctx, s.host, showRPC, showRequest{ID: id})
	if err != nil {
		return protocol.DeadLetter{}, err
	}
	replies = slices.DeleteFunc(replies, func(r showReply) bool { return r.Letter == nil })
	remote, err := s.showRemote(ctx, q.MessageID)
	if err != nil && len(replies) == 0 {
		return protocol.DeadLetter{}, err
	}
	for i := range remote {
		replies = append(replies, showReply{Letter: &remote[i]})
	}
	if len(replies) == 0 {
		return protocol.DeadLetter{}, notFoundError(q.MessageID)
	}
	last := slices.MaxFunc(replies, func(a, b showReply) int { return a.Letter.LastFailure.Compare(b.Letter.LastFailure) })
	return *last.Letter, nil
}

func notFoundError(id string) error {
	return protocol.Errorf(protocol.CodeNotFound, "dead letter %.64q not found: it was redriven, discarded or never dead-lettered (see waybill dlq ls)", id)
}
