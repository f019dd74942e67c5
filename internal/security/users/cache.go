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

	mu    sync.RWMutex
	users map[string]*cachedUser // nil for a user that has not been read yet
}

// cachedUser is a user's record, or the error with which the user is refused.
type cachedUser struct {
	user *wire.User
	err  error
}

// NewCache returns a cache that is usable at once. It follows changes only during Run.
func NewCache(store *Store, log *slog.Logger) *Cache {
	return &Cache{store: store, log: logthrottle.New(log), stale: make(chan struct{}, 1), users: map[string]*cachedUser{}}
}

// CheckName returns FORBIDDEN unless the user exists and may use a name of the given kind, and UNAVAILABLE if its
// record could never be read. A request that names no user passes. Only the first check of a user can wait for the
// store, and later ones do not allocate if they succeed.
func (c *Cache) CheckName(ctx context.Context, user string, kind access.Kind, name string) error {
	if user == "" || user == protocol.LocalUser {
		return nil
	}
	c.mu.RLock()
	u := c.users[user]
	c.mu.RUnlock()
	if u == nil {
		u = c.read(jswait.AllowStale(ctx), user)
		c.addIfUnread(user, u)
		c.invalidate() // the read may have failed, used a lagging replica or preceded a change
	}
	if u.err != nil {
		return u.err
	}
	return access.CheckName(u.user, kind, name)
}

// Run loads all users and follows their changes until ctx ends.
func (c *Cache) Run(ctx context.Context) {
	warn := func(err error) { c.log.Warn("failed to refresh the users' restrictions; retrying", "error", err) }
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { c.store.watch(ctx, func(name string) { c.addIfUnread(name, nil) }, c.invalidate, warn) })
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.stale:
		}
		if err := c.refresh(ctx); err != nil && mesh.Sleep(ctx, cacheRetryDelay) {
			warn(err)
			c.invalidate()
		}
	}
}

func (c *Cache) invalidate() {
	select {
	case c.stale <- struct{}{}:
	default:
	}
}

// addIfUnread never replaces a record, so that a slow read cannot undo a refresh.
func (c *Cache) addIfUnread(name string, u *cachedUser) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.users[name] == nil {
		c.users[name] = u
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
		c.users[name] = u
		c.mu.Unlock()
	}
	return failure
}

// read refuses a user without a record, because an external NATS server may have given it the wildcard of a prefix.
func (c *Cache) read(ctx context.Context, name string) *cachedUser {
	ctx, cancel := context.WithTimeout(ctx, cacheReadTimeout)
	defer cancel()
	u, err := c.store.Get(ctx, name)
	if code := protocol.CodeOf(err); code == protocol.CodeNotFound || code == protocol.CodeInvalidName {
		err = unknownSender(name, wire.RoleProducer)
	}
	return &cachedUser{user: u, err: err}
}
