package users_test

import (
	"log/slog"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func entryOf(name string, role wire.Role, r wire.Restrictions) wire.UserAddRequest {
	pair, _ := nkeys.CreateUser()
	key, _ := pair.PublicKey()
	return wire.UserAddRequest{Name: name, Role: role, Restrictions: r, Credential: wire.Credential{Key: key}}
}

func TestAdd_MetricsRoleNeedsFinalizedMesh(t *testing.T) {
	ctx, nc := meshtest.Context(t), meshtest.Connect(t, meshtest.Server(t))
	js, err := jetstream.New(nc)
	wantCode(t, "JetStream", err, "")
	s, err := users.Open(ctx, js, nil)
	wantCode(t, "open", err, "")
	for level, want := range map[format.Level]protocol.Code{format.Oldest: protocol.CodeUnsupported, format.Newest: ""} {
		mesh, err := layout.Read(ctx, nc)
		wantCode(t, "read", err, "")
		mesh.Level = level
		wantCode(t, "write", layout.Write(ctx, js, mesh), "")
		suffix := map[bool]string{true: "-new", false: "-old"}[level == format.Newest]
		_, err = s.Add(ctx, entryOf("added"+suffix, wire.RoleMetrics, wire.Restrictions{}))
		wantCode(t, "add"+suffix, err, want)
		file := &users.File{Users: []wire.UserAddRequest{entryOf("seeded"+suffix, wire.RoleMetrics, wire.Restrictions{})}}
		_, err = s.Seed(ctx, file, slog.New(slog.DiscardHandler))
		wantCode(t, "seed"+suffix, err, want)
	}
}

func TestSeed_RefusesWorkerThatCouldServeAnApplication(t *testing.T) {
	s, ctx := newStore(t), meshtest.Context(t)
	seed := func(entries ...wire.UserAddRequest) error {
		_, err := s.Seed(ctx, &users.File{Users: entries}, slog.New(slog.DiscardHandler))
		return err
	}
	plain, owner := wire.Restrictions{Namespaces: []string{"mail"}}, wire.Restrictions{Applications: []string{"mail"}}
	mailer, oncall := entryOf("mailer", wire.RoleWorker, plain), entryOf("oncall", wire.RoleOperator, owner)
	wantCode(t, "both users", seed(mailer, oncall), protocol.CodeConflict)
	wantCode(t, "only the worker", seed(mailer), "")
	wantCode(t, "the application later", seed(mailer, oncall), protocol.CodeConflict)
	wantCode(t, "the worker joins the application", seed(oncall, entryOf("mailer", wire.RoleWorker, owner)), "")
}
