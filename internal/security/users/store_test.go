package users_test

import (
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

// newStore returns a store with the producer ann, whose token is "first".
func newStore(t *testing.T) *users.Store {
	t.Helper()
	js, err := jetstream.New(meshtest.Connect(t, meshtest.Server(t)))
	if err != nil {
		t.Fatal(err)
	}
	s, err := users.Open(meshtest.Context(t), js, nil)
	if err != nil {
		t.Fatal(err)
	}
	_, err = s.Add(meshtest.Context(t), producer("ann", credentialOf("first")))
	wantCode(t, "add", err, "")
	return s
}

func producer(name string, c wire.Credential) wire.UserAddRequest {
	return wire.UserAddRequest{Name: name, Role: wire.RoleProducer, Credential: c}
}

func credentialOf(token string) wire.Credential {
	return wire.Credential{TokenHash: users.HashToken(token)}
}

func wantCode(t *testing.T, what string, err error, want protocol.Code) {
	t.Helper()
	if protocol.CodeOf(err) != want || want == "" && err != nil {
		t.Errorf("%s: got %v, want code %q", what, err, want)
	}
}

func wantLogin(t *testing.T, s *users.Store, token string, want error) {
	t.Helper()
	if _, _, err := s.Authenticate(meshtest.Context(t), users.HashToken(token)); !errors.Is(err, want) {
		t.Errorf("login with token %q: got %v, want %v", token, err, want)
	}
}

func TestAdd_RejectsInvalidAndReusedValues(t *testing.T) {
	s, ctx := newStore(t), meshtest.Context(t)
	for name, c := range map[string]struct {
		q    wire.UserAddRequest
		want protocol.Code
	}{
		"name in use":  {producer("ann", credentialOf("other")), protocol.CodeConflict},
		"token in use": {producer("bob", credentialOf("first")), protocol.CodeConflict},
		"wildcard":     {producer("*", credentialOf("other")), protocol.CodeInvalidName},
		"invalid key":  {producer("bob", wire.Credential{Key: "U"}), protocol.CodeInvalidArgs},
		"plain token":  {producer("bob", wire.Credential{TokenHash: users.NewToken()}), protocol.CodeInvalidArgs},
		"expired":      {producer("bob", wire.Credential{Expires: time.Unix(1, 0)}), protocol.CodeInvalidArgs},
	} {
		_, err := s.Add(ctx, c.q)
		wantCode(t, name, err, c.want)
	}
	if all, err := s.List(ctx); err != nil || len(all) != 1 {
		t.Errorf("got users %+v, %v, want only ann", all, err)
	}
	wantLogin(t, s, "other", users.ErrUnknown)
}

func TestRotate_RevokesAfterGracePeriod(t *testing.T) {
	s, ctx := newStore(t), meshtest.Context(t)
	rotate := func(token string, grace time.Duration) {
		_, err := s.Rotate(ctx, wire.UserRotateRequest{Name: "ann", Credential: credentialOf(token), GraceMs: grace.Milliseconds()})
		wantCode(t, "rotate", err, "")
	}
	rotate("second", time.Hour)
	wantLogin(t, s, "first", nil)
	rotate("third", 0)
	wantLogin(t, s, "first", users.ErrRevoked)
	wantLogin(t, s, "second", users.ErrRevoked)
	rotate("fourth", time.Millisecond)
	meshtest.Eventually(t, "the previous token expires", func() bool {
		_, _, err := s.Authenticate(ctx, users.HashToken("third"))
		return errors.Is(err, users.ErrExpired)
	})
	wantLogin(t, s, "fourth", nil)
}

func TestRemove_RevokesEvenIfNameIsReused(t *testing.T) {
	s, ctx := newStore(t), meshtest.Context(t)
	wantCode(t, "remove", s.Remove(ctx, "ann"), "")
	wantCode(t, "second remove", s.Remove(ctx, "ann"), protocol.CodeNotFound)
	wantLogin(t, s, "first", users.ErrRevoked)
	_, err := s.Add(ctx, producer("ann", credentialOf("second")))
	wantCode(t, "add", err, "")
	wantLogin(t, s, "first", users.ErrRevoked)
	wantLogin(t, s, "second", nil)
}

func TestSender_ChecksExistenceAndRole(t *testing.T) {
	s := newStore(t)
	for _, c := range []struct {
		user string
		role wire.Role
		want protocol.Code
	}{
		{"", wire.RoleAdmin, ""}, {"ann", wire.RoleProducer, ""},
		{"ann", wire.RoleWorker, protocol.CodeForbidden}, {"bob", wire.RoleProducer, protocol.CodeForbidden},
	} {
		_, err := s.Sender(mesh.WithUser(meshtest.Context(t), c.user), c.role)
		wantCode(t, c.user+" as "+string(c.role), err, c.want)
	}
}

func TestAuthenticate_NeedsRecentContactWithCluster(t *testing.T) {
	s := newStore(t)
	s.IsIsolated = func() bool { return true }
	wantLogin(t, s, "first", users.ErrIsolated)
	for silence, want := range map[time.Duration]bool{9 * time.Second: true, 15 * time.Second: false} {
		if got := users.MayReadReplicaAfter(silence); got != want {
			t.Errorf("use of a replica %v after the leader's last reply: got %t, want %t", silence, got, want)
		}
	}
}
