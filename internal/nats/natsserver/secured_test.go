package natsserver_test

import (
	"errors"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
)

func TestFirstSecuredStart_RevokesEarlierUsers(t *testing.T) {
	dir := t.TempDir()
	newAdmin := func(name string) wire.UserAddRequest {
		pair, _ := nkeys.CreateUser()
		key, _ := pair.PublicKey()
		return wire.UserAddRequest{Name: name, Role: wire.RoleAdmin, Credential: wire.Credential{Key: key}}
	}
	// run starts the server, adds a user, and looks up each key in want.
	run := func(initial *users.File, add wire.UserAddRequest, want map[string]error) {
		ctx := meshtest.Context(t)
		s, err := natsserver.Start(t.Context(), natsserver.Options{DataDir: dir, Host: "127.0.0.1", Port: -1, Users: initial})
		if err != nil {
			t.Fatal(err)
		}
		defer mustStop(t, s)
		nc, err := nats.Connect(s.OwnURL(), append(s.OwnOptions(), nats.Timeout(meshtest.Timeout))...)
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		js, _ := jetstream.New(nc)
		store, err := users.Open(ctx, js, nil)
		if err == nil {
			_, err = store.Add(ctx, add)
		}
		if err != nil {
			t.Fatal(err)
		}
		for key, wantErr := range want {
			if u, _, err := store.Authenticate(ctx, key); !errors.Is(err, wantErr) {
				t.Errorf("after adding %s: got %+v, %v; want %v", add.Name, u, err, wantErr)
			}
		}
	}
	planted, admin, later := newAdmin("planted"), newAdmin("admin"), newAdmin("later")
	initial := &users.File{Users: []wire.UserAddRequest{admin}}
	want := map[string]error{planted.Credential.Key: users.ErrRevoked, admin.Credential.Key: nil, later.Credential.Key: nil}
	run(nil, planted, nil)
	run(initial, later, want)
	run(initial, newAdmin("planted"), want) // a restart removes nobody, and the name does not revive the key
}
