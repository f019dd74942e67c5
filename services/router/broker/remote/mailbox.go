package remote

import (
	"context"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// mailbox passes functions from any goroutine to a shard's goroutine, in order and in batches.
type mailbox struct {
	ctx     context.Context //nolint:containedctx // the store's lifetime
	shard   broker.Shard
	running *sync.WaitGroup // tracks the goroutines that the mailbox starts

	mu    sync.Mutex
	calls []func()
}

// Post schedules f on the shard's goroutine, batched with other pending functions.
func (p *mailbox) Post(f func()) {
	p.mu.Lock()
	p.calls = append(p.calls, f)
	first := len(p.calls) == 1
	p.mu.Unlock()
	if first && !p.shard.Post(p.drain) {
		p.running.Go(p.retryPost)
	}
}

// retryPost retries the post until the shard accepts it or the store is closed.
func (p *mailbox) retryPost() {
	for driverutil.Sleep(p.ctx, postRetryDelay) && !p.shard.Post(p.drain) {
	}
}

const postRetryDelay = 5 * time.Millisecond

func (p *mailbox) drain() {
	p.mu.Lock()
	calls := p.calls
	p.calls = nil
	p.mu.Unlock()
	for _, f := range calls {
		f()
	}
}
