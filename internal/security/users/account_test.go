package users_test

import (
	"log/slog"
	"testing"

	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The names costarring and liquid have the same FNV-1a hash.
func TestAdd_RefusesNameThatSharesQuotaAccount(t *testing.T) {
	s, ctx := newStore(t), meshtest.Context(t)
	_, err := s.Add(ctx, producer("costarring", credentialOf("second")))
	wantCode(t, "the first name", err, "")
	_, err = s.Add(ctx, producer("liquid", credentialOf("third")))
	wantCode(t, "the second name", err, protocol.CodeConflict)

	pair, _ := nkeys.CreateUser()
	key, _ := pair.PublicKey()
	file := &users.File{Users: []wire.UserAddRequest{producer("liquid", wire.Credential{Key: key})}}
	_, err = s.Seed(ctx, file, slog.New(slog.DiscardHandler))
	wantCode(t, "the second name in a users file", err, protocol.CodeConflict)
}
