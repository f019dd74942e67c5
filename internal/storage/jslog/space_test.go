package jslog_test

import (
	"log/slog"
	"reflect"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
)

const storeLimit = 30 << 20

func limitStore(o *server.Options) { o.JetStreamMaxStore = storeLimit }

func TestSpaceProbe_DetectsServerLimit(t *testing.T) {
	t.Parallel()
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir(), limitStore).ClientURL())
	jslogtest.MakeStream(t, nc)
	checkMeasuredLimit(t, nc)
}

func TestSpaceProbe_DetectsAccountLimit(t *testing.T) {
	t.Parallel()
	s := jslogtest.RunServer(t, t.TempDir())
	err := s.GlobalAccount().UpdateJetStreamLimits(map[string]server.JetStreamAccountLimits{"": {MaxStore: storeLimit, MaxMemory: -1}})
	if err != nil {
		t.Fatal(err)
	}
	nc := jslogtest.Connect(t, s.ClientURL())
	jslogtest.MakeStream(t, nc)
	checkMeasuredLimit(t, nc)
}

func TestSpaceProbe_DetectsClusterLimit(t *testing.T) {
	t.Parallel()
	nc := jslogtest.ConnectWithRetry(t, jslogtest.RunCluster(t, limitStore)[0].ClientURL())
	jslogtest.MakeReplicatedStream(t, nc)
	checkMeasuredLimit(t, nc)
}

func checkMeasuredLimit(t *testing.T, nc *nats.Conn) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const stored = 1 << 20
	ctx := t.Context()
	js, err := jetstream.New(nc)
	must(err)
	_, err = js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: shardmap.LeaseBucket})
	must(err)
	_, err = js.Publish(ctx, shardmap.Subject("test", "test-00"), make([]byte, stored))
	must(err)
	leaseConfig := func() jetstream.StreamConfig {
		stream, err := js.Stream(ctx, "KV_"+shardmap.LeaseBucket)
		must(err)
		return stream.CachedInfo().Config
	}
	before := leaseConfig()

	probe := jslog.SpaceProbe{Conn: nc, Logger: slog.New(slog.NewTextHandler(t.Output(), nil))}
	got, err := probe.Measure(ctx)
	must(err)
	if got.Total > storeLimit || got.Total < storeLimit*99/100 || got.Used/stored != 1 || got.Free != got.Total-got.Used {
		t.Errorf("got %+v, want a total of %d with %d used", got, storeLimit, stored)
	}
	if after := leaseConfig(); !reflect.DeepEqual(after, before) {
		t.Errorf("the probe changed the lease bucket: got %+v, want %+v", after, before)
	}
}

func TestSpaceProbe_ReportsFullestLimitedStream(t *testing.T) {
	t.Parallel()
	const limit, stored = 4 << 20, 1 << 20
	nc := connect(t)
	js, err := jetstream.New(nc)
	must(t, err)
	for i := range 2 {
		subject := shardmap.Subject("test", shardmap.Name("test", i))
		_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: shardmap.StreamName("test", i), Subjects: []string{subject}, MaxBytes: limit})
		must(t, err)
		_, err = js.Publish(t.Context(), subject, make([]byte, (i+1)*stored))
		must(t, err)
	}
	got, err := (&jslog.SpaceProbe{Conn: nc, Logger: slog.New(slog.DiscardHandler)}).Measure(t.Context())
	if err != nil || got.Total != limit || got.Used/stored != 2 || got.Free != got.Total-got.Used {
		t.Errorf("got %+v, %v, want a total of %d with %d used", got, err, limit, 2*stored)
	}
}
