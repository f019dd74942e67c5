package httpapi

import (
	"sync"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
)

// callCounts limits each user's concurrent calls of workers' functions to wire.LimitConnections.
// Each call holds one of the limited subscriptions of the gateway's NATS connection, which all users
// share. The zero value is ready to use, and is safe for concurrent use.
type callCounts struct {
	mu     sync.Mutex
	byUser map[string]int
}

// begin counts a call of u until end is called, or returns LIMIT_EXCEEDED.
func (c *callCounts) begin(u *wire.User) (end func(), err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := access.CheckLimit(u, wire.LimitConnections, c.byUser[u.Name], c.byUser[u.Name]+1); err != nil {
		return nil, err
	}
	if c.byUser == nil {
		c.byUser = map[string]int{}
	}
	c.byUser[u.Name]++
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.byUser[u.Name]--
	}, nil
}
