package app

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// withQueues calls send, which stores messages for the targets. All but the first may be nil. It creates the queues of jobs if
// no worker has done so.
func withQueues[T any](ctx context.Context, send func(*client.Client) (T, error), targets ...*target) (reply T, _ error) {
	c, err := targets[0].app.Client(ctx)
	if err != nil {
		return reply, err
	}
	if reply, err = send(c); targets[0].kind != kindJob || protocol.CodeOf(err) != protocol.CodeNotFound {
		return reply, err
	}
	for _, t := range targets {
		if t == nil {
			continue
		}
		switch err := c.EnsureQueue(ctx, t.app.name, t.queue, client.Options(t.app.catalog.options(t.queue))); {
		case protocol.CodeOf(err) == protocol.CodeTimeout: // that code would mean that the message may have been stored
			return reply, protocol.Errorf(protocol.CodeUnavailable, "the message was not stored, because the mesh did not confirm the queue %s (check `waybill cluster status`)", t.queue)
		case err != nil:
			return reply, err
		}
	}
	return send(c)
}

func enqueue[R, A any](ctx context.Context, t *target, execution string, args A, opts []client.PublishOption) (*Handle[R], error) {
	m, err := prepare(ctx, t, args, opts)
	if err != nil {
		return nil, err
	}
	if r := recordingOf(ctx); r != nil {
		r.add(&r.Enqueued, m.describe(execution))
		return &Handle[R]{target: t}, nil
	}
	receipt, err := withQueues(ctx, func(c *client.Client) (*client.Receipt, error) {
		return c.Publish(ctx, t.destination(execution), m.data, m.opts...)
	}, t, m.onEnd)
	if err != nil {
		return nil, t.app.withSizeRemedy(err)
	}
	return &Handle[R]{ID: receipt.Handle, Duplicate: receipt.Duplicate, target: t}, nil
}

func newMessage[A any](ctx context.Context, t *target, execution string, args A, opts []client.PublishOption) (client.Message, error) {
	m, err := prepare(ctx, t, args, opts)
	if err != nil {
		return client.Message{}, err
	}
	return m.message(execution), nil
}

// Transaction runs a statement in a PostgreSQL transaction. Create one with Tx.
type Transaction func(ctx context.Context, query string, args ...any) (any, error)

// Tx adapts a transaction for EnqueueTx and StartTx. Pass tx.ExecContext for database/sql, or tx.Exec for pgx.
func Tx[T any](exec func(context.Context, string, ...any) (T, error)) Transaction {
	return func(ctx context.Context, query string, args ...any) (any, error) { return exec(ctx, query, args...) }
}

func enqueueTx[R, A any](ctx context.Context, tx Transaction, t *target, execution string, args A, opts []client.PublishOption) (*Handle[R], error) {
	m, err := prepare(ctx, t, args, opts)
	if err != nil {
		return nil, err
	}
	id, err := client.PublishTx(ctx, tx, t.destination(execution), m.data, m.opts...)
	if err != nil {
		return nil, err
	}
	return &Handle[R]{ID: id, target: t}, nil
}
