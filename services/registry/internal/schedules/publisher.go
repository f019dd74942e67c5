package schedules

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"strconv"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// ShardPublisher is the Publisher that sends to the shard subjects, as the SDK does. The SDK itself is
// unsuitable, because it sets the expiry of a publish only when it sends it.
type ShardPublisher struct{ Conn *nats.Conn }

// ShardInfo implements Publisher.
func (p ShardPublisher) ShardInfo(ctx context.Context) (clientwire.ShardInfo, error) {
	info, err := mesh.Call(ctx, p.Conn, wire.OpShardInfo, protocol.Empty{})
	if err == nil && info.Shards < 1 {
		err = protocol.Errorf(protocol.CodeInternal, "a router reported %d shards", info.Shards)
	}
	return info, err
}

// Publish implements Publisher. All its errors except errPending have a code.
func (p ShardPublisher) Publish(ctx context.Context, info clientwire.ShardInfo, t Tick) (string, error) {
	msg, err := encode(p.Conn.NewInbox(), info, t)
	if err != nil {
		return "", err
	}
	reply, err := p.request(ctx, msg)
	switch {
	case errors.Is(err, nats.ErrNoResponders):
		return "", protocol.Errorf(protocol.CodeUnavailable, "no router owns the destination's shard; the message was not stored")
	case errors.Is(err, nats.ErrMaxPayload):
		return "", protocol.Errorf(protocol.CodePayloadTooLarge, "the message exceeds the NATS max_payload")
	case err != nil:
		return "", protocol.Errorf(protocol.CodeTimeout, "the router did not confirm the publish (%v); the message may have been stored", err)
	}
	if refusal := protocol.ParseErrorBody(reply.Data); refusal != nil {
		return "", refusal
	}
	var ack protocol.PublishAck
	if err := json.Unmarshal(reply.Data, &ack); err != nil || ack.Stream == "" {
		return "", protocol.Errorf(protocol.CodeInternal, "invalid reply to a publish: %.200q", reply.Data)
	}
	if ack.KeyHeld {
		return "", errPending
	}
	return ack.MessageID, nil
}

// Status implements Publisher.
func (p ShardPublisher) Status(ctx context.Context, execution string) (protocol.ExecutionStatus, error) {
	status, err := admin.ExecutionStatus(ctx, p.Conn, execution, clientwire.ExecutionStatusRequest{})
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		return protocol.ExecutionStatus{}, nil
	}
	return status, err
}

// Start implements Publisher. All its errors have a code.
func (p ShardPublisher) Start(ctx context.Context, t Tick) error {
	id, q := t.executionID(), startRequest(t)
	_, err := admin.StartExecution(mesh.WithUser(ctx, t.User), p.Conn, id, q)
	// A schedule outlasts the operator who added it. The user of a declared one may be restricted, so its refusal is final.
	if protocol.CodeOf(err) == protocol.CodeForbidden && scope.ApplicationOf(t.Spec.Name) == "" {
		_, err = admin.StartExecution(ctx, p.Conn, id, q)
	}
	return err
}

// request sends msg and waits for the reply. Unlike nats.Conn.RequestMsg, it keeps the reply subject.
func (p ShardPublisher) request(ctx context.Context, msg *nats.Msg) (*nats.Msg, error) {
	replies, err := p.Conn.SubscribeSync(msg.Reply)
	if err != nil {
		return nil, err
	}
	defer replies.Unsubscribe() //nolint:errcheck // fails only if the connection is closed
	if err := p.Conn.PublishMsg(msg); err != nil {
		return nil, err
	}
	return replies.NextMsgWithContext(ctx)
}

func dedupID(t Tick) string {
	if t.Trigger != "" {
		return withHash("schedule/"+t.Spec.Name+"/trigger/"+t.Trigger, t.Salt)
	}
	return withHash("schedule/"+t.Spec.Name+"/"+strconv.FormatInt(t.Time.Unix(), 10), t.Salt)
}

// withHash appends a salted hash to a deduplication id or unique key. A producer that could predict either could
// suppress a tick by publishing it first.
func withHash(id, salt string) string {
	sum := sha256.Sum256([]byte(id + "/" + salt))
	return id + "/" + hex.EncodeToString(sum[:16])
}

// encode returns the publish of a tick, with a reply subject below inbox.
func encode(inbox string, info clientwire.ShardInfo, t Tick) (*nats.Msg, error) {
	s := t.Spec
	msg := &nats.Msg{Data: s.Payload, Header: nats.Header{}}
	for name, value := range t.headers() {
		msg.Header.Set(name, value)
	}
	msg.Header.Set(protocol.HeaderDedup, dedupID(t))
	if s.SkipIfPending {
		msg.Header.Set(protocol.HeaderUniqueKey, withHash("schedule/"+s.Name, t.Salt))
	}

	subject, shardKey := clientwire.PublishTopicSubject(s.Topic), s.Topic+"::"
	if queue, isNamed := scope.NamedQueue(s.Queue); isNamed {
		subject, shardKey = clientwire.PublishJobSubject(s.Namespace, queue), s.Queue
		msg.Header.Set(protocol.HeaderFunction, s.Function)
	} else if s.Queue != "" {
		execution, route, err := scope.ParseScoped(s.Queue)
		if err != nil {
			return nil, err
		}
		subject, shardKey = clientwire.PublishQueueSubject(execution, route), s.Queue
	}
	msg.Subject = clientwire.ShardSubject(clientwire.ShardOf(shardKey, info.Shards), subject)
	stamp := clientwire.PublishStamp{
		Producer:  inbox + "." + clientwire.PublisherToken(cmp.Or(t.User, "schedule/"+s.Name)),
		ExpiresMs: info.TimeMs + clientwire.PublishTTL.Milliseconds(),
	}
	msg.Reply = string(stamp.AppendReply(nil)) + "1"
	return msg, nil
}
