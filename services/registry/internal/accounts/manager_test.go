package accounts

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

func TestRemove_OnSeveralRegistriesKeepsOneAdmin(t *testing.T) {
	ctx := meshtest.Context(t)
	store, err := users.Open(ctx, registrytest.New(t).JetStream, nil)
	registrytest.NoError(t, err)
	const admins = 8
	for i := range admins {
		name := fmt.Sprint("admin", i)
		_, err := store.Add(ctx, wire.UserAddRequest{Name: name, Role: wire.RoleAdmin, Credential: wire.Credential{TokenHash: users.HashToken(name)}})
		registrytest.NoError(t, err)
	}
	var removals sync.WaitGroup
	refusals := make(chan error, admins)
	for i := range admins {
		removals.Go(func() {
			m := &Manager{Store: store, RemoveRevoked: func(context.Context, string) error { return nil }}
			if _, err := m.remove(ctx, wire.UserRemoveRequest{Name: fmt.Sprint("admin", i)}); err != nil {
				refusals <- err
			}
		})
	}
	removals.Wait()
	left, err := store.List(ctx)
	if err != nil || len(left) != 1 || len(refusals) != 1 {
		t.Fatalf("got %d admins, %d refusals and the error %v, want one admin and one refusal", len(left), len(refusals), err)
	}
	registrytest.WantError(t, <-refusals, protocol.CodeConflict, "last admin")
}
