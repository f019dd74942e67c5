package shard

import (
	"context"

	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Spawn runs task on another goroutine once Open has returned. The shard's first tick can precede that, and
// Post would then drop the task's result.
func (o *Handle) Spawn(task func()) {
	o.env.ShardTasks.Go(func() {
		<-o.opened
		task()
	})
}

// Post runs f on the shard's goroutine. It returns false if the shard is closed.
func (o *Handle) Post(f func()) bool { return o.send(funcEvent(func(*shard) { f() })) }

// Exec runs f on the shard's goroutine and waits for it.
func (o *Handle) Exec(ctx context.Context, f func()) error {
	_, err := callShard(ctx, o, func(_ *shard, done func(struct{}, error)) {
		f()
		done(struct{}{}, nil)
	})
	return err
}

// Commit runs f on the shard's goroutine and waits until the ledger records that it staged are committed.
func (o *Handle) Commit(ctx context.Context, f func() error) error {
	_, err := callShard(ctx, o, func(sh *shard, done func(struct{}, error)) {
		err := f()
		if err == nil {
			err = stores.AfterCommit(sh.ledger, func() { done(struct{}{}, nil) })
		}
		if err != nil {
			done(struct{}{}, err)
		}
	})
	return err
}

// Call runs f on the shard's goroutine and waits until done is called.
func (o *Handle) Call(ctx context.Context, f func(done func())) error {
	_, err := callShard(ctx, o, func(_ *shard, done func(struct{}, error)) { f(func() { done(struct{}{}, nil) }) })
	return err
}

// HoldsLease reports whether no other router can own the shard now.
func (o *Handle) HoldsLease() bool { return o.env.Leases.Holds(o.name) }
