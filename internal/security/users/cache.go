package users

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/logthrottle"
)

const (
	cacheReadTimeout = 2 * time.Second
	cacheRetryDelay  = time.Second
)

// Cache checks restrictions against a copy of the user records. While the store fails, each user's last known record
// applies, just as a connection keeps its NATS permissions. It is safe for concurrent use.
type Cache struct {
	store *Store
	log   *slog.Logger
	stale chan struct{} // holds a token if the records must be read again

	mu       sync.RWMutex
	users    map[string]*cachedUser // nil for a user that has not been read yet
	reserved reservations
}

// cachedUser is a user's record, or the error with which the user is refused.
type cachedUser struct {
	user *wire.User
	err  error
}

// NewCache returns a cache that is usable at once. It follows changes only during Run.
func NewCache(store *Store, log *slog.Logger) *Cache {
	return &Cache{store: store, log: logthrottle.New(log), stale: make(chan struct{}, 1), users: map[string]*cachedUser{}, reserved: newReservations()}
}

// DelegatedPrefix precedes a user's name in the publisher name of a service that publishes on behalf of that user. Routers
// then apply the user's restrictions.
const DelegatedPrefix = "user="

// localUser is the sender of a request that names no user.
var localUser = &wire.User{Name: protocol.LocalUser, Role: wire.RoleService}

// CheckName returns an error of Get, or FORBIDDEN unless the user may use a name of the given kind.
func (c *Cache) CheckName(ctx context.Context, user string, kind access.Kind, name string) error {
	u, err := c.Get(ctx, user)
	if err != nil {
		return err
	}
	return access.CheckName(u, kind, name)
}

// Reservation reports whether the restrictions of some user reserve an execution id. It returns the longest application
// APP for which id starts with "APP-", or "" if only an entry of Restrictions.Executions other than "*" matches it.
func (c *Cache) Reservation(id string) (application string, isReserved bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.reserved.find(id)
}

// HasRestrictedUsers reports whether a restricted user may use the execution with the given id and application, which is ""
// if it has none.
func (c *Cache) HasRestrictedUsers(id, application string) bool {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.reserved.permitRun(id, application)
}

// Get returns a user's record, which the caller must not modify, or an unrestricted user if the name is empty. It returns
// FORBIDDEN unless the user exists, and UNAVAILABLE if its record could never be read. Only the first call for a user can
// wait for the store, and later ones do not allocate.
func (c *Cache) Get(ctx context.Context, user string) (*wire.User, error) {
	if user == "" || user == protocol.LocalUser {
		return localUser, nil
	}
	c.mu.RLock()
	u := c.users[user]
	c.mu.RUnlock()
	if u == nil {
		u = c.read(jswait.AllowStale(ctx), user)
		if protocol.CodeOf(u.err) == protocol.CodeForbidden { // a lagging replica lacks a user that was just added
			u = c.read(ctx, user)
		}
		c.addIfUnread(user, u)
		c.invalidate() // the read may have failed, used a lagging replica or preceded a change
	}
	return u.user, u.err
}

// Run loads all users and follows their changes until ctx ends.
func (c *Cache) Run(ctx context.Context) {
	warn := func(err error) { c.log.Warn("failed to refresh the users' restrictions; retrying", "error", err) }
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { c.store.watch(ctx, func(name string) { c.addIfUnread(name, nil) }, c.invalidate, warn) })
	var confirm <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.stale:
			confirm = time.After(cacheRetryDelay) // a follower can report a change before the leader has applied it
		case <-confirm:
		}
		if err := c.refresh(ctx); err != nil && mesh.Sleep(ctx, cacheRetryDelay) {
			warn(err)
			c.invalidate()
		}
	}
}

func (c *Cache) invalidate() { mesh.Notify(c.stale) }

// addIfUnread never replaces a record, so that a slow read cannot undo a refresh.
func (c *Cache) addIfUnread(name string, u *cachedUser) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.users[name] == nil {
		c.setLocked(name, u)
	}
}

func (c *Cache) setLocked(name string, u *cachedUser) {
	if previous := c.users[name]; previous != nil {
		c.reserved.add(previous.user, -1)
	}
	if c.users[name] = u; u != nil {
		c.reserved.add(u.user, 1)
	}
}

// refresh reads every known user from the bucket's leader, and returns the first failure.
func (c *Cache) refresh(ctx context.Context) (failure error) {
	c.mu.RLock()
	names := slices.Collect(maps.Keys(c.users))
	c.mu.RUnlock()
	for _, name := range names {
		u := c.read(ctx, name)
		if u.err != nil && protocol.CodeOf(u.err) != protocol.CodeForbidden {
			failure = cmp.Or(failure, u.err)
			continue
		}
		c.mu.Lock()
		if u.err == nil || c.users[name] != nil { // an unread user may be so new that the leader has not applied its record
			c.setLocked(name, u)
		}
		c.mu.Unlock()
	}
	return failure
}

// read refuses a user without a record, because an external NATS server may have given it the wildcard of a prefix.
func (c *Cache) read(ctx context.Context, name string) *cachedUser {
	ctx, cancel := context.WithTimeout(ctx, cacheReadTimeout)
	defer cancel()
	u, err := c.store.User(ctx, name)
	return &cachedUser{user: u, err: err}
}
