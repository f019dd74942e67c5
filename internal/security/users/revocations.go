package users

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/logthrottle"
)

// Revocations ends the requests in progress whose credentials have been revoked or have expired. It is safe for
// concurrent use.
type Revocations struct {
	store *Store
	log   *slog.Logger

	mu      sync.Mutex
	changed chan struct{} // closed and replaced at each change of a user
}

// NewRevocations returns a Revocations that follows the changes of users only during Run.
func NewRevocations(store *Store, log *slog.Logger) *Revocations {
	return &Revocations{store: store, log: logthrottle.New(log), changed: make(chan struct{})}
}

// Run follows the changes of users until ctx ends.
func (r *Revocations) Run(ctx context.Context) {
	r.store.Watch(ctx, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		close(r.changed)
		r.changed = make(chan struct{})
	}, func(err error) { r.log.Warn("failed to watch the users for revocations; retrying", "error", err) })
}

func (r *Revocations) nextChange() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.changed
}

// Grant is an authenticated credential.
type Grant struct {
	User *wire.User

	from    *Revocations
	id      string
	session Session
	expires time.Time
	changed <-chan struct{} // from before the last lookup
}

// Authenticate is like Store.Authenticate, and also returns ErrLoggedOut if the session has ended.
func (r *Revocations) Authenticate(ctx context.Context, id string, session Session) (*Grant, error) {
	changed := r.nextChange()
	user, credential, err := r.store.authenticate(ctx, id, session)
	if err != nil {
		return nil, err
	}
	return &Grant{User: user, from: r, id: id, session: session, expires: credential.Expires, changed: changed}, nil
}

// AwaitEnd returns ErrRevoked, ErrExpired or ErrLoggedOut once the grant is no longer valid, or nil when ctx ends. While
// the store fails, the credential stays valid until its last known expiry, like that of a NATS connection.
func (g *Grant) AwaitEnd(ctx context.Context) error {
	changed, expires := g.changed, g.expires
	var retry <-chan time.Time
	for {
		var expiry <-chan time.Time
		if !expires.IsZero() {
			expiry = time.After(meshtime.Until(expires))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-expiry:
			return ErrExpired
		case <-changed:
		case <-retry:
		}
		changed, retry = g.from.nextChange(), nil
		reading, cancel := context.WithTimeout(ctx, cacheReadTimeout)
		_, credential, err := g.from.store.authenticate(reading, g.id, g.session)
		cancel()
		switch {
		case err == nil:
			expires = credential.Expires
		case errors.Is(err, ErrExpired), errors.Is(err, ErrLoggedOut):
			return err
		case errors.Is(err, ErrRevoked), errors.Is(err, ErrUnknown):
			return ErrRevoked
		default:
			retry = time.After(cacheRetryDelay)
		}
	}
}
