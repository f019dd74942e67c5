package client

import (
	"sync"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// producer numbers a series of publishes so that shard owners can enforce their order.
type producer struct {
	id string
	// ordered is false for independent publishes, for which routers keep no state.
	ordered bool
	// isChain is true for a batch that ends at its first failure of any kind.
	isChain bool

	mu       sync.Mutex
	sequence uint64
	// last holds the newest sequence number per queue or topic. If it is not nil, each
	// publish names its predecessor, and the owner rejects publishes after a gap.
	last map[string]uint64
	// failed is nil unless the producer is a batch. It holds the destinations at which a resender must
	// store no further message. A producer that a resender uses is guarded by the resender's lock.
	failed map[string]bool
}

// send calls publish with a stamp that holds the producer's id, the expiry and, if ordered, the
// next sequence number. The lock keeps concurrent publishes in sequence order on the connection. A
// publish that failed to send is not recorded as a predecessor, so it does not block later ones.
func (p *producer) send(destination string, expiresMs int64, publish func(clientwire.PublishStamp) error) error {
	stamp := clientwire.PublishStamp{Producer: p.id, ExpiresMs: expiresMs, IsChained: p.isChain}
	if !p.ordered {
		return publish(stamp)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sequence++
	stamp.Sequence, stamp.Previous = p.sequence, p.last[destination]
	err := publish(stamp)
	if err == nil && p.last != nil {
		p.last[destination] = p.sequence
	}
	return err
}
