package layout_test

import (
	"context"
	"encoding/base64"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// fixture is a single NATS server.
type fixture struct {
	*testing.T
	server *server.Server
	js     jetstream.JetStream
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{T: t, server: jslogtest.RunServer(t, t.TempDir(), func(o *server.Options) { o.SyncAlways = false })}
	var err error
	f.js, err = jetstream.New(jslogtest.Connect(t, f.server.ClientURL()), jetstream.WithDefaultTimeout(meshtest.Timeout))
	f.must(err)
	return f
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) open(o layout.Options) *layout.Record {
	f.Helper()
	r, err := layout.Open(f.Context(), f.js, o)
	f.must(err)
	return r
}

// wantRefusal checks that Open fails and creates no stream.
func (f *fixture) wantRefusal(o layout.Options, code protocol.Code, text string) {
	f.Helper()
	before := f.streams()
	if _, err := layout.Open(f.Context(), f.js, o); protocol.CodeOf(err) != code || !strings.Contains(err.Error(), text) {
		f.Errorf("%+v: got %v, want %s with %q", o, err, code, text)
	}
	if after := f.streams(); !slices.Equal(after, before) {
		f.Errorf("%+v: got streams %v after the refusal, want %v", o, after, before)
	}
}

func (f *fixture) streams() (names []string) {
	f.Helper()
	list := f.js.StreamNames(f.Context())
	for name := range list.Name() {
		names = append(names, name)
	}
	f.must(list.Err())
	return slices.Sorted(slices.Values(names))
}

func (f *fixture) config(name string) jetstream.StreamConfig {
	f.Helper()
	stream, err := f.js.Stream(f.Context(), name)
	f.must(err)
	return stream.CachedInfo().Config
}

func TestOpen_ConcurrentInstancesCreateOneMesh(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	var instances sync.WaitGroup
	ids := make([]string, 8)
	for i := range ids {
		instances.Go(func() {
			r, err := layout.Open(t.Context(), f.js, layout.Options{Service: []string{"", "router", "retry", "dlq"}[i%4]})
			if err != nil {
				t.Error(err)
				return
			}
			ids[i] = r.ID
		})
	}
	instances.Wait()
	r, err := layout.Read(meshtest.Context(t), f.js.Conn())
	f.must(err)
	if got := slices.Compact(ids); !slices.Equal(got, []string{r.ID}) || r.Replicas != 1 {
		t.Errorf("got mesh ids %v and %d replicas, want only %s and 1", got, r.Replicas, r.ID)
	}
	var listed []string
	for _, s := range r.Stores() {
		listed = append(listed, s.Name)
	}
	slices.Sort(listed)
	if got := f.streams(); !slices.Equal(got, listed) || len(got) != 6+6+3+3 {
		t.Errorf("got streams %v, want the 18 of Stores: %v", got, listed)
	}
	want := []string{"wb.log.router.router-01", "wb.log.router.router-07", "wb.log.router.router-13"}
	if got := f.config("WAYBILL_ROUTER_1").Subjects; !slices.Equal(got, want) {
		t.Errorf("got subjects %v, want %v", got, want)
	}
}

func TestOpen_FixesShardCountAtFirstStartOfService(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.open(layout.Options{Service: "dlq"})
	if _, err := layout.ShardCount(meshtest.Context(t), f.js.Conn(), "router"); protocol.CodeOf(err) != protocol.CodeNotFound {
		t.Errorf("before the first router: got %v, want NOT_FOUND", err)
	}
	for _, shards := range []int{5, 0, 5} {
		f.open(layout.Options{Service: "router", Shards: shards})
		if got, err := layout.ShardCount(meshtest.Context(t), f.js.Conn(), "router"); got != 5 || err != nil {
			t.Errorf("after a start with %d: got %d shards, %v, want 5", shards, got, err)
		}
	}
	f.wantRefusal(layout.Options{Service: "router", Shards: 16, AcceptLoss: true}, protocol.CodeConflict, "created with 5")
}

func TestOpen_RefusesInvalidCounts(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.wantRefusal(layout.Options{Service: "router", Shards: layout.MaxShards + 1}, protocol.CodeInvalidArgs, "from 1 to 256")
	f.wantRefusal(layout.Options{Replicas: -1}, protocol.CodeInvalidArgs, "from 1 to 5")
	f.wantRefusal(layout.Options{Replicas: 3}, protocol.CodeInvalidArgs, "require a NATS cluster")
}

func TestOpen_RefusesOtherReplicaCount(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.open(layout.Options{})
	f.open(layout.Options{Replicas: 1})
	f.wantRefusal(layout.Options{Replicas: 3, AcceptLoss: true}, protocol.CodeConflict, "waybill restore")
}

func TestOpen_RefusesEditedStream(t *testing.T) {
	t.Parallel()
	for want, c := range map[string]struct {
		edit func(*jetstream.StreamConfig)
		code protocol.Code
	}{
		"waybill.shards": {func(c *jetstream.StreamConfig) { c.Metadata["waybill.shards"] = "8" }, protocol.CodeConflict},
		"subject list":   {func(c *jetstream.StreamConfig) { c.Subjects = c.Subjects[1:] }, protocol.CodeConflict},
		"shard hash":     {func(c *jetstream.StreamConfig) { c.Metadata["waybill.hash"] = "other" }, protocol.CodeUnsupported},
	} {
		f := newFixture(t)
		f.open(layout.Options{Service: "router"})
		config := f.config("WAYBILL_ROUTER_2")
		c.edit(&config)
		_, err := f.js.UpdateStream(t.Context(), config)
		f.must(err)
		f.wantRefusal(layout.Options{Service: "router", AcceptLoss: true}, c.code, want)
	}
}

func TestOpen_LostStoreRequiresAcceptLoss(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	for _, s := range f.open(layout.Options{Service: "dlq", Shards: 2}).Stores() {
		f.must(f.js.DeleteStream(t.Context(), s.Name))
		if s.Kind != layout.KindLeases {
			f.wantRefusal(layout.Options{Service: "dlq"}, protocol.CodeConflict, "--accept-loss")
			f.open(layout.Options{Service: "dlq", AcceptLoss: true})
		}
		if got := f.open(layout.Options{Service: "dlq"}).Services["dlq"].Shards; got != 2 || !slices.Contains(f.streams(), s.Name) {
			t.Errorf("after losing %s: got %d shards and streams %v, want 2 and the store", s.Name, got, f.streams())
		}
	}
}

// laggingList lists no streams, like a JetStream leader that has not yet applied their creation.
type laggingList struct{ jetstream.JetStream }

func (l laggingList) StreamNames(ctx context.Context, _ ...jetstream.StreamListOpt) jetstream.StreamNameLister {
	return l.JetStream.StreamNames(ctx, jetstream.WithStreamListSubject("unused"))
}

func TestOpen_UnlistedNewStreamIsNotLost(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	o := layout.Options{Service: "dlq", Shards: 2}
	f.open(o)
	_, err := layout.Open(meshtest.Context(t), laggingList{f.js}, o)
	f.must(err)
}

func TestOpen_RecreatesMemoryStreams(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	const name = "WAYBILL_DLQ_0"
	for _, step := range []struct {
		memory bool
		want   jetstream.StorageType
	}{{true, jetstream.MemoryStorage}, {true, jetstream.MemoryStorage}, {false, jetstream.FileStorage}} {
		f.open(layout.Options{Service: "dlq", Shards: 1, Memory: step.memory})
		if got := f.config(name).Storage; got != step.want {
			t.Errorf("got %s, want %s", got, step.want)
		}
		f.must(f.js.DeleteStream(t.Context(), name)) // a restart of NATS does this to a memory stream
	}
}

// After a rollback, 0.4.0 needs the mark to rebuild a lost mesh record.
func TestOpen_MarksStreamsWithOldestLevel(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.open(layout.Options{Service: "dlq", Shards: 1})
	if got := f.config(shardmap.StreamName("dlq", 0)).Metadata["waybill.level"]; got != "6" {
		t.Errorf("got the level %q, want 6", got)
	}
}

func TestOpen_ReservesStorageIfAccountRequiresMaxBytes(t *testing.T) {
	t.Parallel()
	const total = 120 << 20
	for perStream, want := range map[int64]int64{-1: total / 15, 1 << 20: 1 << 20} {
		f := newFixture(t)
		f.must(f.server.GlobalAccount().UpdateJetStreamLimits(map[string]server.JetStreamAccountLimits{
			"": {MaxStore: total, MaxMemory: -1, StoreMaxStreamBytes: perStream, MaxBytesRequired: true},
		}))
		for _, service := range []string{"router", "retry", "dlq"} {
			f.open(layout.Options{Service: service})
			if got := f.config("WAYBILL_" + strings.ToUpper(service) + "_0").MaxBytes; got < want-1 || got > want {
				t.Errorf("%s with a limit of %d per stream: got max_bytes %d, want %d", service, perStream, got, want)
			}
		}
	}
}

// In a cluster, a server that has lost its disk can answer a request for a stream's state before it has
// recreated its copy. The test answers like such a server.
func TestRead_IgnoresReplicaWithoutBucket(t *testing.T) {
	t.Parallel()
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir(), func(o *server.Options) { o.JetStream = false }).ClientURL())
	record, err := kvdoc.Marshal(&layout.Record{ID: "mesh"})
	f := &fixture{T: t}
	f.must(err)
	for verb, reply := range map[string]string{
		"INFO":    `{"error":{"code":404,"err_code":10059}}`,
		"MSG.GET": `{"message":{"seq":1,"data":"` + base64.StdEncoding.EncodeToString(record) + `"}}`,
	} {
		_, err := nc.Subscribe("$JS.API.STREAM."+verb+".*", func(m *nats.Msg) { _ = m.Respond([]byte(reply)) })
		f.must(err)
	}
	js, err := jetstream.New(nc)
	f.must(err)
	if r, err := layout.Read(meshtest.Context(t), js.Conn()); err != nil || r.ID != "mesh" {
		t.Errorf("got %+v, %v; want the leader's record", r, err)
	}
}
