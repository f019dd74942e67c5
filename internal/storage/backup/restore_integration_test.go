//go:build integration

package backup

import (
	"context"
	"errors"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
)

func TestRestore_CanBeRepeatedOnCluster(t *testing.T) {
	t.Parallel()
	source := startSource(t)
	servers := jslogtest.RunCluster(t, func(o *server.Options) { o.MaxPayload, o.SyncAlways = maxPayload, false })
	target, err := jetstream.New(jslogtest.Connect(t, servers[0].ClientURL()))
	must(t, err)
	f := createFile(t, source.Conn(), ignoreProgress)

	ctx, interrupt := context.WithCancel(meshtest.Context(t))
	defer interrupt()
	_, err = target.Conn().Subscribe(server.JSAdvisoryStreamRestoreCompletePre+"."+registryStream, func(*nats.Msg) { interrupt() })
	must(t, err)
	if err := restore(ctx, f, target, ignoreProgress); !errors.Is(err, context.Canceled) {
		t.Fatalf("interrupted restore: got %v, want %v", err, context.Canceled)
	}
	must(t, restore(meshtest.Context(t), f, target, ignoreProgress))
	wantSameContent(t, target, source)
}
