// Package shardhost runs the shards that a service instance owns. Each shard stores its messages in
// a ledger, an append-only log with its own goroutine. The package provides the set of open shards,
// requests to a shard's owner from other goroutines or instances, and the queue, counter and load
// reports that the services share.
package shardhost

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Call is a function to run in a ledger's goroutine, the only goroutine that may access the owner.
// It is the event type of the owners in this package.
type Call[O any] func(owner O)

// Owner is the service logic attached to a shard in a Set.
type Owner[O any] interface {
	ledger.Owner[Call[O]]
	// Ledger returns the ledger that was passed to Opened.
	Ledger() *ledger.Ledger
	// InHandover returns the number of the queue's messages that are being transferred to another
	// ledger.
	InHandover(q *ledger.Queue) int64
}

// Set holds the open shards of an instance. The zero value is ready to use. It is safe for
// concurrent use.
type Set[O Owner[O]] struct {
	mu   sync.RWMutex
	open map[string]*Shard[O]
}

// Shard is an open ledger in a Set.
type Shard[O Owner[O]] struct {
	*ledger.Running[Call[O]]

	set *Set[O]
}

// Open opens a ledger for owner and adds it to the set.
func (b *Set[O]) Open(ctx context.Context, o ledger.Options, owner O) (*Shard[O], error) {
	running, err := ledger.Open[Call[O]](ctx, o, owner)
	if err != nil {
		return nil, err
	}
	shard := &Shard[O]{Running: running, set: b}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.open == nil {
		b.open = map[string]*Shard[O]{}
	}
	b.open[o.Name] = shard
	return shard, nil
}

// Get returns the named shard, or nil if it is not open on this instance.
func (b *Set[O]) Get(name string) *Shard[O] {
	b.mu.RLock()
	defer b.mu.RUnlock()
	if shard := b.open[name]; shard != nil && !shard.closed() {
		return shard
	}
	return nil
}

// All returns the open shards, sorted by name.
func (b *Set[O]) All() []*Shard[O] {
	b.mu.RLock()
	defer b.mu.RUnlock()
	all := make([]*Shard[O], 0, len(b.open))
	for _, name := range slices.Sorted(maps.Keys(b.open)) {
		if shard := b.open[name]; !shard.closed() {
			all = append(all, shard)
		}
	}
	return all
}

// Wake makes every shard run one iteration of its event loop.
func (b *Set[O]) Wake() {
	for _, shard := range b.All() {
		shard.Send(func(O) {})
	}
}

// Stop removes the shard from its set, commits the pending changes and closes the ledger.
func (k *Shard[O]) Stop(ctx context.Context) error {
	k.set.mu.Lock()
	if k.set.open[k.Name()] == k {
		delete(k.set.open, k.Name())
	}
	k.set.mu.Unlock()
	return k.Running.Stop(ctx)
}

func (k *Shard[O]) closed() bool {
	select {
	case <-k.Done():
		return true
	default:
		return false
	}
}

// Query runs f in the shard's goroutine and returns its result. It returns UNAVAILABLE if the shard
// is closed.
func Query[R any, O Owner[O]](ctx context.Context, k *Shard[O], f func(owner O) R) (R, error) {
	return Await(ctx, k, func(owner O, reply func(R)) { reply(f(owner)) })
}

// Await runs f in the shard's goroutine and waits until reply is called, which must happen at most
// once. It returns UNAVAILABLE if f certainly did not run, and TIMEOUT if the shard closed or the
// deadline of ctx passed before the reply.
func Await[R any, O Owner[O]](ctx context.Context, k *Shard[O], f func(owner O, reply func(R))) (R, error) {
	var none R
	replies := make(chan R, 1)
	if !k.Send(func(owner O) { f(owner, func(r R) { replies <- r }) }) {
		return none, protocol.Errorf(protocol.CodeUnavailable, "shard %s is closing on this instance; retry to reach its next owner", k.Name())
	}
	select {
	case r := <-replies:
		return r, nil
	case <-ctx.Done():
		return none, contextError(ctx, k.Name())
	case <-k.Done():
	}
	select {
	case r := <-replies:
		return r, nil
	default:
		return none, protocol.Errorf(protocol.CodeTimeout, "shard %s closed before replying; check whether the request took effect, then retry", k.Name())
	}
}

// AwaitResult is like Await for work that can fail. It also returns the error that is passed to reply.
func AwaitResult[R any, O Owner[O]](ctx context.Context, k *Shard[O], f func(owner O, reply func(R, error))) (R, error) {
	type result struct {
		value R
		err   error
	}
	r, err := Await(ctx, k, func(owner O, reply func(result)) {
		f(owner, func(value R, err error) { reply(result{value, err}) })
	})
	return r.value, cmp.Or(err, r.err)
}

func contextError(ctx context.Context, name string) error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return protocol.Errorf(protocol.CodeTimeout, "shard %s did not reply in time", name)
	}
	return ctx.Err()
}
