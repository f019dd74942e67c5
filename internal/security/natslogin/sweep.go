package natslogin

import (
	"math"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/security/users"
)

const (
	sweepInterval   = time.Minute // the longest time between two sweeps
	sweepRetryDelay = time.Second // after a storage failure
)

// session is a connection that was admitted as a user. After the login, only sweeps access it.
type session struct {
	id        uint64
	user, key string
	expires   time.Time // as of the last successful lookup; zero means never
}

// runSweeps sweeps after each change of a user and whenever a sweep is due, until Stop.
func (a *Authenticator) runSweeps(changed <-chan struct{}) {
	due := time.NewTimer(sweepInterval)
	defer due.Stop()
	for {
		select {
		case <-a.running.Done():
			return
		case <-changed:
		case <-due.C:
		}
		due.Reset(meshtime.Until(a.sweep()))
	}
}

// sweep disconnects the clients whose keys are no longer valid, and returns when the next sweep is
// due. A client whose key cannot be looked up stays connected, unless the key is known to have
// expired.
func (a *Authenticator) sweep() time.Time {
	next := meshtime.Now().Add(sweepInterval)
	var failure error
	for key, sessions := range a.openSessions() {
		_, credential, err := a.lookUp(key)
		for _, s := range sessions {
			if err == nil {
				s.expires = credential.Expires
			}
			switch {
			case isInvalid(err):
				a.disconnect(s, err)
			case s.expires.IsZero():
			case !meshtime.Now().Before(s.expires):
				a.disconnect(s, users.ErrExpired)
			case s.expires.Before(next):
				next = s.expires
			}
		}
		if err != nil && !isInvalid(err) {
			failure = err
		}
	}
	if failure != nil && a.running.Err() == nil {
		a.log.Warn("failed to check the credentials of connected users; retrying", "error", failure)
		return meshtime.Now().Add(sweepRetryDelay)
	}
	return next
}

func (a *Authenticator) disconnect(s *session, cause error) {
	if a.server.DisconnectClientByID(s.id) == nil { // fails only if the connection is already closed
		a.log.Info("disconnected a NATS client", "user", s.user, "error", cause)
	}
}

// openSessions returns the sessions by key, and deletes those whose connections are closed.
func (a *Authenticator) openSessions() map[string][]*session {
	var all []*session
	a.admitting.Lock()
	for _, value := range a.sessions.Range {
		all = append(all, value.(*session)) //nolint:forcetypeassert,errcheck // only sessions are stored
	}
	a.admitting.Unlock()

	// Connections are listed after the sessions, so a session without a connection is closed rather
	// than new. By default, Connz returns only the first 1024.
	open := map[uint64]bool{}
	list, err := a.server.Connz(&server.ConnzOptions{Limit: math.MaxInt32})
	if err == nil {
		for _, c := range list.Conns {
			open[c.Cid] = true
		}
	}
	byKey := map[string][]*session{}
	for _, s := range all {
		if open[s.id] || err != nil {
			byKey[s.key] = append(byKey[s.key], s)
		} else {
			a.sessions.Delete(s.id)
		}
	}
	return byKey
}
