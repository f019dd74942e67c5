package users_test

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func seedEntry(t *testing.T, role wire.Role) wire.UserAddRequest {
	t.Helper()
	pair, err := nkeys.CreateUser()
	if err != nil {
		t.Fatal(err)
	}
	key, _ := pair.PublicKey()
	return wire.UserAddRequest{Name: "admin", Role: role, Credential: wire.Credential{Key: key, TokenHash: users.HashToken(users.NewToken())}}
}

func TestSeed_AppliesEachKeyOnce(t *testing.T) {
	ctx := meshtest.Context(t)
	js, _ := jetstream.New(meshtest.Connect(t, meshtest.Server(t)))
	store, err := users.Open(ctx, js, nil)
	if err != nil {
		t.Fatal(err)
	}
	seed := func(q wire.UserAddRequest) error {
		_, err := store.Seed(ctx, &users.File{Users: []wire.UserAddRequest{q}}, slog.New(slog.DiscardHandler))
		return err
	}
	// expect seeds the store with q, as a restart does, and then looks up q's key.
	expect := func(when string, q wire.UserAddRequest, want error) {
		t.Helper()
		errSeed := seed(q)
		u, _, err := store.Authenticate(ctx, q.Credential.Key)
		if errSeed != nil || !errors.Is(err, want) || err == nil && u.Role != q.Role {
			t.Fatalf("%s: got %+v, %v, %v; want %v", when, u, errSeed, err, want)
		}
	}
	first, second, viewer := seedEntry(t, wire.RoleAdmin), seedEntry(t, wire.RoleAdmin), seedEntry(t, wire.RoleViewer)
	expect("first start", first, nil)
	expect("restart", first, nil)
	expect("new key", second, nil)
	expect("replaced key", first, users.ErrRevoked)
	_, err = store.Add(ctx, wire.UserAddRequest{Name: "deputy", Role: wire.RoleAdmin, Credential: credentialOf("deputy")})
	if err := errors.Join(err, store.Remove(ctx, "admin")); err != nil {
		t.Fatal(err)
	}
	expect("removed user", second, users.ErrRevoked)
	expect("new key of a removed user", viewer, nil)
	expect("new key and role", seedEntry(t, wire.RoleAdmin), nil)

	reused := seedEntry(t, wire.RoleAdmin)
	unused := reused.Credential.TokenHash
	reused.Credential.TokenHash = first.Credential.TokenHash
	if err := seed(reused); protocol.CodeOf(err) != protocol.CodeConflict {
		t.Errorf("reused token: got %v, want CONFLICT", err)
	}
	reused.Credential.TokenHash = unused
	expect("corrected token", reused, nil)
}

// The nodes of a new cluster all apply the same file.
func TestSeed_ConcurrentCallsApplyOnce(t *testing.T) {
	ctx := meshtest.Context(t)
	js, _ := jetstream.New(meshtest.Connect(t, meshtest.Server(t)))
	store, err := users.Open(ctx, js, nil)
	if err != nil {
		t.Fatal(err)
	}
	file := &users.File{Users: []wire.UserAddRequest{seedEntry(t, wire.RoleAdmin)}}
	var applied atomic.Int64
	var nodes sync.WaitGroup
	for range 5 {
		nodes.Go(func() {
			changes, err := store.Seed(ctx, file, slog.New(slog.DiscardHandler))
			applied.Add(int64(len(changes)))
			if err != nil && protocol.CodeOf(err) != protocol.CodeUnavailable {
				t.Errorf("got %v, want success or UNAVAILABLE", err)
			}
		})
	}
	nodes.Wait()
	for _, id := range []string{file.Users[0].Credential.Key, file.Users[0].Credential.TokenHash} {
		if _, _, err := store.Authenticate(ctx, id); err != nil || applied.Load() != 1 {
			t.Errorf("got %d changes and the error %v, want 1 change and a valid credential", applied.Load(), err)
		}
	}
}

func TestReadFile_RejectsInvalidUsers(t *testing.T) {
	key := seedEntry(t, wire.RoleAdmin).Credential.Key
	valid := fmt.Sprintf(`{"name": "a", "role": "admin", "credential": {"key": %q}}`, key)
	for entries, want := range map[string]protocol.Code{
		valid:               "",
		valid + "," + valid: protocol.CodeInvalidArgs,
		fmt.Sprintf(`{"name": "a", "role": "root", "credential": {"key": %q}}`, key):                      protocol.CodeInvalidArgs,
		fmt.Sprintf(`{"name": "a", "role": "worker", "restriction": {}, "credential": {"key": %q}}`, key): protocol.CodeInvalidArgs,
		`{"name": "a", "role": "admin"}`: protocol.CodeInvalidArgs,
	} {
		path := filepath.Join(t.TempDir(), "users.json")
		if err := os.WriteFile(path, []byte(`{"users": [`+entries+`]}`), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := users.ReadFile(path); protocol.CodeOf(err) != want {
			t.Errorf("%s: got %v, want the code %q", entries, err, want)
		}
	}
}

// A directory would let whoever can add a file to it become an admin.
func TestReadFile_RefusesDirectory(t *testing.T) {
	dir := t.TempDir()
	data, _ := (&users.File{Users: []wire.UserAddRequest{seedEntry(t, wire.RoleAdmin)}}).Encode()
	os.WriteFile(filepath.Join(dir, "a.json"), data, 0o600)
	if _, err := users.ReadFile(dir); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
		t.Errorf("got %v, want INVALID_ARGS", err)
	}
}
