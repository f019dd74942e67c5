package shardhost

import (
	"context"
	"iter"
	"slices"
	"sync"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// StepSize is the number of items after which a long operation lets a shard's goroutine do other work.
const StepSize = 2048

// Executor runs f on a shard's goroutine and waits for it.
type Executor = func(ctx context.Context, f func()) error

// Scan passes items to visit until that returns false. Both run on a shard's goroutine, in steps of StepSize items.
// The shard changes between two steps, which items must tolerate, as the iteration of a map does.
// Scan must not be called on that goroutine.
func Scan[T any](ctx context.Context, exec Executor, items iter.Seq[T], visit func(T) bool) error {
	step, stop := iter.Pull(func(pause func(struct{}) bool) {
		visited := 0
		for item := range items {
			visited++
			if !visit(item) || visited%StepSize == 0 && !pause(struct{}{}) {
				return
			}
		}
	})
	var running sync.Mutex // exec can return before its function, which then must not use items or visit anymore
	defer func() {
		running.Lock()
		defer running.Unlock()
		stop()
	}()
	hasMore := true
	for hasMore {
		err := exec(ctx, func() {
			running.Lock()
			defer running.Unlock()
			_, hasMore = step()
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// Exec is the shard's Executor.
func (k *Shard[O]) Exec(ctx context.Context, f func()) error {
	_, err := Query(ctx, k, func(O) struct{} {
		f()
		return struct{}{}
	})
	return err
}

// QueuesInScope iterates over the named queue, or else over the queues of the execution, or over all queues if both
// are empty. It is suitable for Scan.
func QueuesInScope(l *ledger.Ledger, queue, execution string) iter.Seq[*ledger.Queue] {
	return func(yield func(*ledger.Queue) bool) {
		switch {
		case queue == "" && execution == "":
			l.Queues()(yield)
		case queue == "":
			slices.Values(slices.Clone(l.QueuesOf(execution)))(yield)
		case l.Queue(queue) != nil:
			yield(l.Queue(queue))
		}
	}
}

// EntriesInScope iterates over the live entries of QueuesInScope, in key order within each queue. It is suitable for Scan.
func EntriesInScope(l *ledger.Ledger, queue, execution string) iter.Seq[*ledger.Entry] {
	return func(yield func(*ledger.Entry) bool) {
		for q := range QueuesInScope(l, queue, execution) {
			for e := range l.EntriesOf(q.Name, 0) {
				if !yield(e) {
					return
				}
			}
		}
	}
}
