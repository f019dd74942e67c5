package natslogin

import (
	"errors"
	"maps"
	"sync"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
)

// MaxSubscriptions is the number of NATS subscriptions that one connection may have. The server has
// one such limit for all clients, including the mesh's services.
const MaxSubscriptions = 16384

var errConnectionLimit = errors.New("the user has reached its limit of connections; raise it with `waybill user limits`")

// connectionCounts applies wire.LimitConnections. It is safe for concurrent use.
type connectionCounts struct {
	// isOpen reports whether a connection is open. The server does not report closed connections, so
	// they are forgotten only when their user reaches its limit.
	isOpen func(id uint64) bool

	mu     sync.Mutex
	byUser map[string]map[uint64]struct{} // connection ids
}

// add counts a connection of u. It returns false, and counts nothing, if u may not have another.
func (c *connectionCounts) add(u *wire.User, id uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.byUser[u.Name], id) // a connection can log in more than once
	if c.isFullLocked(u) {
		return false
	}
	if access.LimitOf(u, wire.LimitConnections) == 0 {
		return true
	}
	if c.byUser[u.Name] == nil {
		c.byUser[u.Name] = map[uint64]struct{}{}
	}
	c.byUser[u.Name][id] = struct{}{}
	return true
}

// isFull reports whether u may not have another connection.
func (c *connectionCounts) isFull(u *wire.User) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.isFullLocked(u)
}

func (c *connectionCounts) isFullLocked(u *wire.User) bool {
	limit, ids := access.LimitOf(u, wire.LimitConnections), c.byUser[u.Name]
	if limit == 0 || len(ids) < limit {
		return false
	}
	maps.DeleteFunc(ids, func(id uint64, _ struct{}) bool { return !c.isOpen(id) })
	return len(ids) >= limit
}
