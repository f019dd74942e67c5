package users_test

import (
	"errors"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
)

func TestRestore_KeepsOnlyCredentialsUnknownToBackup(t *testing.T) {
	ctx := meshtest.Context(t)
	entry := func(name string) wire.UserAddRequest {
		q := seedEntry(t, wire.RoleAdmin)
		q.Name = name
		return q
	}
	open := func(initial ...wire.UserAddRequest) (jetstream.JetStream, *users.Store) {
		js, _ := jetstream.New(meshtest.Connect(t, meshtest.Server(t)))
		store, err := users.Open(ctx, js, nil)
		if err == nil {
			_, err = store.Seed(ctx, &users.File{Users: initial}, nil)
		}
		if err != nil {
			t.Fatal(err)
		}
		return js, store
	}
	added, removed, beforeRotation, rotated, beforeReset, reset := entry("added"), entry("removed"), entry("rotated"), entry("rotated"), entry("reset"), entry("reset")
	sourceJS, source := open(added, removed, beforeRotation, beforeReset)
	_, err := source.Rotate(ctx, wire.UserRotateRequest{Name: "rotated", Credential: rotated.Credential})
	if err := errors.Join(err, source.Remove(ctx, "removed")); err != nil {
		t.Fatal(err)
	}
	kv, _ := sourceJS.KeyValue(ctx, users.Bucket)
	keys, _ := kv.Keys(ctx)
	entries := map[string][]byte{"user.removed": nil}
	for _, key := range keys {
		e, _ := kv.Get(ctx, key)
		entries[key] = e.Value()
	}

	targetJS, target := open(removed, beforeRotation, reset)
	if err := users.Restore(ctx, targetJS, entries); err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct {
		user wire.UserAddRequest
		want error
	}{{added, nil}, {rotated, nil}, {reset, nil}, {removed, users.ErrRevoked}, {beforeRotation, users.ErrRevoked}, {beforeReset, users.ErrRevoked}} {
		if _, _, err := target.Authenticate(ctx, test.user.Credential.Key); !errors.Is(err, test.want) {
			t.Errorf("%s: got %v, want %v", test.user.Name, err, test.want)
		}
	}
}
