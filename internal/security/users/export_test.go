package users

import (
	"context"
	"time"
)

// RefreshAfterChange does what Run does when its watch reports a change of the named user.
func (c *Cache) RefreshAfterChange(ctx context.Context, name string) error {
	c.addIfUnread(name, nil)
	return c.refresh(ctx)
}

// MayReadReplicaAfter reports whether a login may use a replica once the leader has been silent for d.
func MayReadReplicaAfter(d time.Duration) bool {
	var s Store
	s.leaderSeen.Store(new(time.Now().Add(-d)))
	return s.mayReadReplica()
}
