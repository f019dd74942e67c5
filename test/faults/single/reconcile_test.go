//go:build integration

package single_test

import (
	"context"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestReconcile_ReportsRemovedBuiltinLog(t *testing.T) {
	t.Parallel()
	name := routerStream(scope.ScopedName("e", "r"))
	purge := func(opts ...jetstream.StreamPurgeOpt) func(context.Context, jetstream.JetStream) error {
		return func(ctx context.Context, js jetstream.JetStream) error {
			stream, err := js.Stream(ctx, name)
			if err != nil {
				return err
			}
			return stream.Purge(ctx, opts...)
		}
	}
	for how, remove := range map[string]func(context.Context, jetstream.JetStream) error{
		"purged":        purge(),
		"partly purged": purge(jetstream.WithPurgeKeep(1)),
		"deleted":       func(ctx context.Context, js jetstream.JetStream) error { return js.DeleteStream(ctx, name) },
	} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			m := harness.Start(t)
			c := m.Connect()
			for range 3 {
				harness.Publish(t, c, client.Queue("e", "r"), "x")
			}
			m.Balanced()
			nc, err := nats.Connect(m.URL, nats.Timeout(harness.Timeout))
			if err != nil {
				t.Fatal(err)
			}
			defer nc.Close()
			js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(harness.Timeout))
			if err != nil {
				t.Fatal(err)
			}
			if err := remove(t.Context(), js); err != nil {
				t.Fatal(err)
			}
			want := "up to 3 messages are missing"
			if how == "deleted" {
				want = "purged or deleted"
			}
			if got := m.Run("mesh", "reconcile"); got.Code != 1 || !strings.Contains(got.Stdout, want) {
				t.Errorf("got %+v, want exit code 1 and %q", got, want)
			}
			m.Kill()
		})
	}
}

// routerStream returns the stream that holds a queue on a mesh with the default number of shards.
func routerStream(queue string) string {
	const shards = 16
	return shardmap.StreamOf(shardmap.Name("router", shardmap.Index(queue, shards)), shards)
}
