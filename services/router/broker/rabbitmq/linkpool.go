//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"fmt"
	"sync"

	amqp "github.com/rabbitmq/amqp091-go"
)

// linkPool opens channels on as many connections as the negotiated channel_max requires. It is safe
// for concurrent use.
type linkPool struct {
	newLink func() *reconnector

	mu    sync.Mutex
	links []*reconnector
}

// channel opens a channel on the first connection that has capacity for it. It waits for that
// connection until ctx ends.
func (p *linkPool) channel(ctx context.Context) (*amqp.Channel, error) {
	for i := 0; ; i++ {
		if ch, err := p.link(i).channel(ctx); !errors.Is(err, amqp.ErrChannelMax) {
			return ch, err
		}
	}
}

// err returns the reason that one of the connections is not open, or nil.
func (p *linkPool) err() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, l := range p.links {
		if _, err := l.Current(); err != nil {
			return fmt.Errorf("failed to open a connection for consumers: %w", err)
		}
	}
	return nil
}

// link returns the connection with index i, and starts it if it is the first unused index.
func (p *linkPool) link(i int) *reconnector {
	p.mu.Lock()
	defer p.mu.Unlock()
	if i == len(p.links) {
		p.links = append(p.links, p.newLink())
	}
	return p.links[i]
}
