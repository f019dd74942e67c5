package registry_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/registry"
)

func TestSeed_ReplaceableUntilRouterStarts(t *testing.T) {
	t.Parallel()
	ctx, server := meshtest.Context(t), meshtest.Server(t)
	nc := meshtest.Connect(t, server)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	var log strings.Builder
	logger := slog.New(slog.NewTextHandler(&log, nil))
	startWith := func(host, want string) {
		t.Helper()
		seed, err := config.ParseDocument([]byte(`{"adapter": {"name": "rabbitmq", "config": {"amqp_url": "amqp://u:S3cret@` + host + `"}}}`))
		check(err)
		s, err := registry.New(registry.Options{Mesh: mesh.ConnectOptions{URL: server.URL()}, Logger: logger, Config: registry.ConfigOptions{Seed: seed}})
		check(err)
		check(s.Start(ctx))
		stored, err := mesh.Request[wire.StoredConfig](ctx, nc, wire.OpConfig.Subject, nil)
		check(s.Stop(ctx))
		check(err)
		if got := stored.Placement.Brokers; len(got) != 1 || !strings.Contains(got[0].Address, want) {
			t.Errorf("started with %s: got %d brokers from %s, want only %s", host, len(got), stored.Set, want)
		}
	}
	startWith("typo", "typo")
	startWith("corrected", "corrected")
	js, err := jetstream.New(nc)
	check(err)
	_, err = layout.Open(ctx, js, layout.Options{Service: "router", Shards: 1})
	check(err)
	startWith("later", "corrected")
	if got := log.String(); strings.Contains(got, "S3cret") || !strings.Contains(got, "u:xxxxx@later") {
		t.Errorf("got log %q, want the ignored URL with its password masked", got)
	}
}
