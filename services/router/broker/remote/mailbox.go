package remote

import (
	"context"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
)

// Mailbox passes functions from any goroutine to a shard's goroutine, in order and in batches.
type Mailbox struct {
	ctx     context.Context //nolint:containedctx // the store's lifetime
	shard   broker.Shard
	running *sync.WaitGroup // tracks the goroutines that the mailbox starts

	mu    sync.Mutex
	calls []func()
}

// NewMailbox returns a Mailbox for a store that owns its shard until ctx ends.
func NewMailbox(ctx context.Context, shard broker.Shard, running *sync.WaitGroup) *Mailbox {
	return &Mailbox{ctx: ctx, shard: shard, running: running}
}

// Post schedules f on the shard's goroutine, batched with other pending functions.
func (p *Mailbox) Post(f func()) {
	p.mu.Lock()
	p.calls = append(p.calls, f)
	first := len(p.calls) == 1
	p.mu.Unlock()
	if first && !p.shard.Post(p.drain) {
		p.running.Go(p.retryPost)
	}
}

// retryPost retries the post until the shard accepts it or the store is closed.
func (p *Mailbox) retryPost() {
	for Sleep(p.ctx, postRetryDelay) && !p.shard.Post(p.drain) {
	}
}

const postRetryDelay = 5 * time.Millisecond

func (p *Mailbox) drain() {
	p.mu.Lock()
	calls := p.calls
	p.calls = nil
	p.mu.Unlock()
	for _, f := range calls {
		f()
	}
}
