package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
	"uuid"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// insertOutboxRow passes the headers as text, which drivers do not encode as JSON a second time.
const insertOutboxRow = `INSERT INTO waybill_outbox (destination, namespace, function, payload, message_group, dedup_id, headers)
VALUES ($1, NULLIF($2, ''), NULLIF($3, ''), $4, NULLIF($5, ''), $6, $7::text::jsonb)`

const insertRequestRow = `INSERT INTO waybill_outbox (destination, payload) VALUES ($1, $2)`

// requireTransaction takes the lock that an insert would take anyway. Outside a transaction, PostgreSQL refuses it with the
// SQLSTATE noActiveTransaction.
const (
	requireTransaction  = `LOCK TABLE waybill_outbox IN ROW EXCLUSIVE MODE`
	noActiveTransaction = "25P01"
)

// OutboxStartPrefix and an execution id form the destination of an outbox row that starts the execution; see StartTx.
const OutboxStartPrefix = "/start/"

// OutboxCloseSuffix follows that destination in a row that closes the execution instead; see CloseTx.
const OutboxCloseSuffix = "/close"

// InsertedAt is for a relay, which publishes a row of an outbox table again with this option after EXECUTION_CLOSED. If the
// row was inserted before the close, the execution accepts it as input or, once that is too late, as a dead letter.
func InsertedAt(t time.Time) PublishOption {
	return publishOption(func(m *Message) { m.late = clientwire.LateInput + strconv.FormatInt(t.UnixMilli(), 10) })
}

// PublishTx inserts a message into the PostgreSQL table waybill_outbox, in the caller's transaction.
// `waybill relay` publishes it if the transaction commits. PublishTx needs no connection to the mesh.
//
// exec is the transaction's method: tx.ExecContext for database/sql, or tx.Exec for pgx. That of a pool, or of a connection
// without a transaction, gets INVALID_ARGS. The message continues the trace of ctx, and its Delay and TTL count from the
// insert. PublishTx returns the message's handle (see MessageStatus), which is empty for a topic and with DedupID, UniqueKey
// or OnceKey, because another message may then take its place.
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
		id := uuid.NewV7().String()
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
	if err := insertRow(ctx, exec, "message", insertOutboxRow, destination, to.namespace, to.function, data, group, dedupID, string(encoded)); err != nil {
		return "", err
	}
	if execution := scope.ExecutionOf(destination); execution != "" {
		outboxInputs.add(execution)
	}
	if handle != "" {
		awaitedHandles.add(handle)
	}
	return handle, nil
}

// insertRow runs an insert, unless exec would commit it by itself. what names the row in an error.
func insertRow[R any](ctx context.Context, exec func(context.Context, string, ...any) (R, error), what, insert string, args ...any) error {
	_, err := exec(ctx, requireTransaction)
	if state, ok := errors.AsType[sqlError](err); ok && state.SQLState() == noActiveTransaction {
		return protocol.Errorf(protocol.CodeInvalidArgs, "the %s was not inserted, because the connection is in no transaction: pass the method of a transaction, not that of a pool", what)
	}
	if err == nil {
		_, err = exec(ctx, insert, args...)
	}
	if err != nil {
		return fmt.Errorf("failed to insert the %s into waybill_outbox: %w", what, err)
	}
	return nil
}

// sqlError is an error of pgx or lib/pq.
type sqlError interface {
	error
	SQLState() string
}

// StartTx is like PublishTx for the start of an execution, which `waybill relay` sends if the transaction commits. The
// execution is NOT_FOUND until then, except for the waits of this process, and its Deadline and the delays of its input count
// from that time.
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
	return insertRequest(ctx, exec, "start", execution, OutboxStartPrefix+execution, q)
}

// CloseTx is like StartTx for Client.CloseExecutionWith. The relay sends the close once no row with input for the execution
// is left, so it follows every PublishTx of this transaction and of those that have committed earlier.
func CloseTx[R any](ctx context.Context, exec func(context.Context, string, ...any) (R, error), execution string, ending Ending) error {
	if err := scope.CheckExecution(execution); err != nil {
		return err
	}
	q, err := ending.encode(ctx, execution)
	if err != nil {
		return err
	}
	return insertRequest(ctx, exec, "close", execution, OutboxStartPrefix+execution+OutboxCloseSuffix, q)
}

func insertRequest[R any](ctx context.Context, exec func(context.Context, string, ...any) (R, error), what, execution, destination string, q any) error {
	payload, err := json.Marshal(q)
	if err != nil {
		return protocol.AsError(err)
	}
	if err := insertRow(ctx, exec, what, insertRequestRow, destination, payload); err != nil {
		return err
	}
	awaitedExecutions.add(execution)
	return nil
}
