package natslogin

import (
	"math"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

const (
	// maxUnreadBytes limits the output that the server buffers for all connections of one user. The server's own limit of
	// 64 MiB applies to each connection.
	maxUnreadBytes = 96 << 20
	// The time between two checks grows with the number of connections, so that they take a bounded share of a core.
	unreadInterval, unreadIntervalPerConnection = 50 * time.Millisecond, 100 * time.Microsecond
)

// runUnreadChecks enforces maxUnreadBytes until Stop. The server reports unread output only on request.
func (a *Authenticator) runUnreadChecks() {
	due := time.NewTimer(unreadInterval)
	defer due.Stop()
	for {
		select {
		case <-a.running.Done():
			return
		case <-due.C:
		}
		due.Reset(unreadInterval + time.Duration(a.server.NumClients())*unreadIntervalPerConnection)
		list, err := a.server.Connz(&server.ConnzOptions{Sort: server.ByPending, Limit: math.MaxInt32})
		if err != nil {
			continue
		}
		for c, user := range a.connections.slowReaders(list.Conns) {
			// After a disconnect, the server keeps the output until its write times out. A closed relay ends that write.
			a.CloseRelay(net.JoinHostPort(c.IP, strconv.Itoa(c.Port)))
			_ = a.server.DisconnectClientByID(c.Cid) // fails only if the connection is already closed
			a.refusals.Warn("disconnected a NATS client whose user reads too slowly", "user", user, "unread_bytes", c.Pending)
		}
	}
}

// slowReaders returns the connections that must be closed, with their users. all has the most unread output first.
// Users without a limit of connections are exempt.
func (c *connectionCounts) slowReaders(all []*server.ConnInfo) map[*server.ConnInfo]string {
	total := 0
	for _, conn := range all {
		total += conn.Pending
	}
	if total <= maxUnreadBytes {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	users := map[uint64]string{}
	for user, ids := range c.byUser {
		for id := range ids {
			users[id] = user
		}
	}
	slow, unread := map[*server.ConnInfo]string{}, map[string]int{}
	for _, conn := range slices.Backward(all) {
		user := users[conn.Cid]
		if unread[user] += conn.Pending; user != "" && unread[user] > maxUnreadBytes {
			slow[conn] = user
		}
	}
	return slow
}
