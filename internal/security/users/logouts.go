package users

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
)

// maxLogouts limits the logouts that a user's record lists.
const maxLogouts = 64

// ErrLoggedOut is the error of Revocations.Authenticate for a session that Grant.LogOut has ended.
var ErrLoggedOut = errors.New("the session has been logged out")

// Session is a login to the console. The zero value means that a request presents its token directly.
type Session struct {
	ID      string    `json:"id"` // not a secret
	Expires time.Time `json:"expires"`
}

// logouts holds the sessions of one user that have ended before their expiry.
type logouts struct {
	Sessions []Session `json:"sessions,omitempty"` // in the order of their logouts
	// Through ends every session that expires at or before it. It covers the sessions that were dropped from the list,
	// so that neither the limit nor a slow clock can revive one.
	Through time.Time `json:"through,omitzero"`
}

func (l *logouts) covers(s Session) bool {
	return s.ID != "" && (!s.Expires.After(l.Through) || slices.ContainsFunc(l.Sessions, func(ended Session) bool { return ended.ID == s.ID }))
}

// add lists s, and drops the sessions that have expired or exceed maxLogouts.
func (l *logouts) add(s Session, now time.Time) {
	l.Sessions = append(l.Sessions, s)
	for i, ended := range l.Sessions {
		isDropped := i < len(l.Sessions)-maxLogouts || ended.Expires.Before(now)
		if isDropped && ended.Expires.After(l.Through) {
			l.Through = ended.Expires
		}
	}
	l.Sessions = slices.DeleteFunc(l.Sessions, func(ended Session) bool { return !ended.Expires.After(l.Through) })
}

// LogOut ends the grant's session on every gateway. It does nothing if the grant has no session. It returns
// UNAVAILABLE if the logout may not have been stored.
func (g *Grant) LogOut(ctx context.Context) error {
	if g.session.ID == "" {
		return nil
	}
	store := g.from.store
	for {
		r, revision, err := store.read(ctx, g.User.Name)
		if err != nil || r.Logouts.covers(g.session) {
			return err
		}
		r.Logouts.add(g.session, meshtime.Now())
		if _, err := store.bucket.Put(ctx, userKey+r.Name, r, revision); !errors.Is(err, kvdoc.ErrConflict) {
			return err
		}
	}
}
