package functions

import (
	"cmp"
	"context"
	"encoding/json"
	"unicode/utf8"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	deadMessagesPage = 50
	// truncatedErrorBytes limits the error text of a dead letter whose payload is omitted.
	truncatedErrorBytes = 128
	// actorFunction is the actor recorded in message histories for built-in function calls.
	actorFunction = "function"
)

// sourcesOf returns the queue or topic name given in a request, and the queues that the name
// selects.
func sourcesOf(r *wire.TargetRequest) (name string, sources []admin.Source, err error) {
	if name, err = r.Target(); err != nil {
		return name, nil, err
	}
	sources, err = admin.Sources(name)
	return name, sources, err
}

func (p *Provider) redriveTarget(ctx context.Context, q wire.TargetRequest) (wire.RedriveReply, error) {
	name, sources, err := sourcesOf(&q)
	if err != nil {
		return wire.RedriveReply{}, err
	}
	reply, err := admin.Redrive(ctx, p.nc, admin.Selection{Sources: sources, Actor: actorFunction})
	return wire.RedriveReply{Queue: name, Redriven: reply.Count}, err
}

func (p *Provider) redriveMessage(ctx context.Context, q wire.MessageRequest) (wire.MessageReply, error) {
	return p.applyToMessage(ctx, admin.Redrive, q)
}

func (p *Provider) discardMessage(ctx context.Context, q wire.MessageRequest) (wire.MessageReply, error) {
	return p.applyToMessage(ctx, admin.Discard, q)
}

// applyToMessage redrives or discards a message's dead letters in the queue or topic that the
// request names. Its dead letters in other queues are not affected.
func (p *Provider) applyToMessage(ctx context.Context, apply func(context.Context, *nats.Conn, admin.Selection) (wire.DLQOpReply, error), q wire.MessageRequest) (wire.MessageReply, error) {
	name, sources, err := sourcesOf(&q.TargetRequest)
	if err == nil && q.MessageID == "" {
		err = protocol.Errorf(protocol.CodeInvalidArgs, "message_id is required: set it to the id of the dead letter")
	}
	if err != nil {
		return wire.MessageReply{}, err
	}
	reply, err := apply(ctx, p.nc, admin.Selection{Sources: sources, MessageID: q.MessageID, Actor: actorFunction})
	return wire.MessageReply{Queue: name, MessageID: q.MessageID, Redriven: reply.Count}, err
}

func (p *Provider) deadMessages(ctx context.Context, q wire.DLQMessagesRequest) ([]json.RawMessage, error) {
	_, sources, err := sourcesOf(&q.TargetRequest)
	if err != nil {
		return nil, err
	}
	if q.Offset < 0 || q.Limit < 0 || q.Limit > admin.MaxPage {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid offset %d or limit %d: offset must not be negative, and limit must be from 1 to %d", q.Offset, q.Limit, admin.MaxPage)
	}
	q.Limit = cmp.Or(q.Limit, deadMessagesPage)
	remaining := int(p.nc.MaxPayload() / 2)
	page, err := admin.DeadLetters(ctx, p.nc, admin.DeadLetterQuery{Sources: sources, Offset: q.Offset, Limit: q.Limit, Payloads: remaining})
	if err == nil {
		err = shardhost.BrokersUnavailableError(page.UnavailableBrokers)
	}
	if err != nil {
		return nil, err
	}
	return encodeDeadLetters(page.DeadLetters, remaining)
}

// encodeDeadLetters encodes dead letters for the function's reply. When the size limit is reached,
// it omits payloads but never whole dead letters, because callers would mistake a short page for
// the last page.
func encodeDeadLetters(letters []protocol.DeadLetter, remaining int) ([]json.RawMessage, error) {
	all := make([]json.RawMessage, 0, len(letters))
	for i := range letters {
		letter := &letters[i]
		m := deadMessage(letter)
		m.Truncated = len(letter.Payload) < letter.SizeBytes
		text, err := json.Marshal(m)
		if err == nil && (m.Truncated || len(text) > remaining) {
			m.Payload, m.Truncated = json.RawMessage("null"), true
			m.Error = m.Error[:min(len(m.Error), truncatedErrorBytes)]
			text, err = json.Marshal(m)
		}
		if err != nil {
			return nil, err
		}
		remaining -= len(text)
		all = append(all, text)
	}
	return all, nil
}

func deadMessage(letter *protocol.DeadLetter) wire.DLQMessage {
	return wire.DLQMessage{
		ID: letter.MessageID, Payload: payloadJSON(letter.Payload), Error: letter.Error,
		FailedAt: letter.LastFailure.UnixMilli(), Retries: letter.Attempts, Size: letter.SizeBytes,
	}
}

// payloadJSON returns b itself if it is JSON, as a string if it is UTF-8, and as base64
// otherwise.
func payloadJSON(b []byte) json.RawMessage {
	if value := filter.TrimMark(b); json.Valid(value) {
		return value
	}
	var value any = b
	if utf8.Valid(b) {
		value = string(b)
	}
	text, err := json.Marshal(value)
	if err != nil {
		return json.RawMessage("null")
	}
	return text
}
