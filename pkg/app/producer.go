package app

import (
	"context"
	"sync"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// producer is the connection through which an application enqueues.
type producer struct {
	client *client.Client
	stages sync.Map // has each *target whose options were sent
}

// withQueue calls send, which stores a message for t. It declares the queue of t if no worker has done so.
func withQueue[T any](ctx context.Context, t *target, send func(*client.Client) (T, error)) (reply T, _ error) {
	p, err := t.app.openProducer(ctx)
	if err == nil && t.kind == kindStage {
		err = p.ensureStage(ctx, t)
	}
	if err != nil {
		return reply, err
	}
	if reply, err = send(p.client); t.kind != kindJob || protocol.CodeOf(err) != protocol.CodeNotFound {
		return reply, err
	}
	if err := p.ensureQueue(ctx, t); err != nil {
		return reply, err
	}
	return send(p.client)
}

func (p *producer) ensureStage(ctx context.Context, t *target) error {
	if _, isSent := p.stages.Load(t); isSent {
		return nil
	}
	if t.app.catalog.options(t.queue) != (protocol.QueueOptions{}) {
		// A restricted user may publish to a route without permission to declare it.
		if err := p.ensureQueue(ctx, t); err != nil && protocol.CodeOf(err) != protocol.CodeForbidden {
			return err
		}
	}
	p.stages.Store(t, true)
	return nil
}

func (p *producer) ensureQueue(ctx context.Context, t *target) error {
	err := p.client.EnsureQueue(ctx, t.app.name, t.queue, client.Options(t.app.catalog.options(t.queue)))
	if protocol.CodeOf(err) == protocol.CodeTimeout { // that code would mean that the message may have been stored
		return protocol.Errorf(protocol.CodeUnavailable, "the message was not stored, because the mesh did not confirm the queue %s (check `waybill cluster status`)", t.queue)
	}
	return err
}

func enqueue[R, A any](ctx context.Context, t *target, execution string, args A, opts []client.PublishOption) (*Handle[R], error) {
	m, err := prepare(ctx, t, args, opts)
	if err != nil {
		return nil, err
	}
	receipt, err := withQueue(ctx, t, func(c *client.Client) (*client.Receipt, error) {
		return c.Publish(ctx, t.destination(execution), m.data, m.opts...)
	})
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
