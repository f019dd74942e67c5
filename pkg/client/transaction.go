package client

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// insertOutboxRow passes the headers as text, which drivers do not encode as JSON a second time.
const insertOutboxRow = `INSERT INTO waybill_outbox (destination, namespace, function, payload, message_group, dedup_id, headers)
VALUES ($1, NULLIF($2, ''), NULLIF($3, ''), $4, NULLIF($5, ''), $6, $7::text::jsonb)`

const insertStartRow = `INSERT INTO waybill_outbox (destination, payload) VALUES ($1, $2)`

// OutboxStartPrefix and an execution id form the destination of an outbox row that starts the execution; see StartTx.
const OutboxStartPrefix = "/start/"

// PublishTx inserts a message into the PostgreSQL table waybill_outbox, in the caller's transaction.
// `waybill relay` publishes it if the transaction commits. PublishTx needs no connection to the mesh.
//
// exec is the transaction's method: tx.ExecContext for database/sql, or tx.Exec for pgx. The message
// continues the trace of ctx, and its Delay and TTL count from the insert. PublishTx returns the message's
// handle (see MessageStatus), which is empty for a topic and with DedupID, UniqueKey or OnceKey, because another
// message may then take its place.
//
// An invalid name, option or job input returns the same error as Publish and leaves the transaction unchanged.
// Headers, the group and the deduplication id must also be valid UTF-8. An error of exec is wrapped. Errors
// that only the mesh can detect, such as a closed execution, are later stored in the row.
func PublishTx[R any](
	ctx context.Context, exec func(context.Context, string, ...any) (R, error), to Destination, data []byte, opts ...PublishOption,
) (handle string, err error) {
	m := newMessage(to, data, opts)
	msg, err := m.encode(ctx)
	if err != nil {
		return "", err
	}
	if to.function != "" && len(data) > 0 && (!json.Valid(data) || !utf8.Valid(data)) {
		return "", protocol.Errorf(protocol.CodeInvalidArgs, "job data for queue %s is not valid JSON: send one UTF-8 JSON value, such as null", to.shardKey)
	}
	headers, group, dedupID := make(map[string]string, len(msg.Header)), "", ""
	for name, values := range msg.Header {
		switch value := values[0]; {
		case !utf8.ValidString(value):
			return "", protocol.Errorf(protocol.CodeInvalidArgs, "the value of header %q is not valid UTF-8, which PostgreSQL requires: encode it", name)
		case strings.EqualFold(name, protocol.HeaderDedup):
			dedupID = value
		case strings.EqualFold(name, protocol.HeaderGroup):
			group = value
		case name != protocol.HeaderFunction:
			headers[name] = value
		}
	}
	if dedupID == "" {
		id := uuid.Must(uuid.NewV7()).String() // crypto/rand does not fail
		handle, dedupID = scope.Handle(to.shardKey, id), clientwire.DedupMessageID+id
	}
	if m.UniqueKey != "" && !m.Replace || m.onceKey != "" {
		handle = ""
	}
	encoded, err := json.Marshal(headers)
	if err != nil {
		return "", protocol.AsError(err)
	}
	destination := to.shardKey
	if topic, isTopic := strings.CutPrefix(to.subject, clientwire.SubjectPublishTopic); isTopic {
		destination = scope.TopicPrefix + topic
	}
	if data == nil {
		data = []byte{} // drivers send nil as NULL
	}
	if _, err := exec(ctx, insertOutboxRow, destination, to.namespace, to.function, data, group, dedupID, string(encoded)); err != nil {
		return "", fmt.Errorf("failed to insert the message into waybill_outbox: %w", err)
	}
	return handle, nil
}

// StartTx is like PublishTx for the start of an execution, which `waybill relay` sends if the transaction commits. The
// execution is NOT_FOUND until then, and its Deadline and the delays of its input count from that time.
//
// StartTx returns the errors that StartExecution detects without the mesh. Others, such as CONFLICT, are later stored in
// the row.
func StartTx[R any](ctx context.Context, exec func(context.Context, string, ...any) (R, error), execution string, start Start) error {
	if err := scope.CheckExecution(execution); err != nil {
		return err
	}
	q, err := start.encode(ctx, execution)
	if err != nil {
		return err
	}
	payload, err := json.Marshal(q)
	if err != nil {
		return protocol.AsError(err)
	}
	if _, err := exec(ctx, insertStartRow, OutboxStartPrefix+execution, payload); err != nil {
		return fmt.Errorf("failed to insert the start into waybill_outbox: %w", err)
	}
	return nil
}
