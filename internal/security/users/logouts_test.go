package users_test

import (
	"errors"
	"log/slog"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
)

// sessionsOf returns functions that start a session of ann, which expires after the given time, and authenticate one.
func sessionsOf(t *testing.T, r *users.Revocations) (start func(time.Duration) users.Session, use func(users.Session) (*users.Grant, error)) {
	t.Helper()
	now := time.Now()
	start = func(d time.Duration) users.Session {
		return users.Session{ID: strconv.Itoa(int(d.Seconds())), Expires: now.Add(d)}
	}
	use = func(s users.Session) (*users.Grant, error) {
		return r.Authenticate(meshtest.Context(t), users.HashToken("first"), s)
	}
	return start, use
}

func TestLogOut_EndsOnlyItsSessionAndItsRequests(t *testing.T) {
	store, ctx := newStore(t), meshtest.Context(t)
	r := users.NewRevocations(store, slog.New(slog.DiscardHandler))
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { r.Run(t.Context()) })
	start, use := sessionsOf(t, r)
	ended, older := start(2*time.Hour), start(time.Hour)
	grant, err := use(ended)
	wantCode(t, "login", err, "")
	wantCode(t, "logout", grant.LogOut(ctx), "")
	if err := grant.AwaitEnd(ctx); !errors.Is(err, users.ErrLoggedOut) {
		t.Errorf("a request in progress: got %v, want ErrLoggedOut", err)
	}
	_, err = store.Rotate(ctx, wire.UserRotateRequest{Name: "ann", Credential: credentialOf("second"), GraceMs: time.Hour.Milliseconds()})
	wantCode(t, "rotate", err, "")
	for session, want := range map[users.Session]error{ended: users.ErrLoggedOut, older: nil, {}: nil} {
		if _, err := use(session); !errors.Is(err, want) {
			t.Errorf("%+v: got %v, want %v", session, err, want)
		}
	}
}

func TestLogOut_BeyondLimitEndsOldestSessionsAndRevivesNone(t *testing.T) {
	const n, listed = 80, 64
	start, use := sessionsOf(t, users.NewRevocations(newStore(t), slog.New(slog.DiscardHandler)))
	nth := func(i int) users.Session { return start(time.Hour + time.Duration(i)*time.Minute) }
	for i := range n {
		grant, err := use(nth(i))
		wantCode(t, "login", err, "")
		wantCode(t, "logout", grant.LogOut(meshtest.Context(t)), "")
	}
	lastDropped := time.Hour + (n-listed-1)*time.Minute
	want := map[users.Session]error{start(lastDropped - time.Second): users.ErrLoggedOut, start(lastDropped + time.Second): nil, {}: nil}
	for i := range n {
		want[nth(i)] = users.ErrLoggedOut
	}
	for session, want := range want {
		if _, err := use(session); !errors.Is(err, want) {
			t.Errorf("%+v: got %v, want %v", session, err, want)
		}
	}
}
