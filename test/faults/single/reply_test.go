package single_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nats.go/micro"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/test/harness"
)

func requireNoError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// connectRaw returns a plain NATS connection and a context that bounds the test.
func connectRaw(t *testing.T, m *harness.Mesh) (context.Context, *nats.Conn) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	t.Cleanup(cancel)
	nc, err := mesh.Connect(ctx, mesh.ConnectOptions{URL: m.URL})
	requireNoError(t, err)
	t.Cleanup(nc.Close)
	return ctx, nc
}

// requestSubjects returns a subject for every endpoint of every service and worker.
func requestSubjects(ctx context.Context, t *testing.T, nc *nats.Conn) []string {
	t.Helper()
	subjects := []string{"wb.v1.pub.queue.mine.t", "$SRV.PING", "$SRV.INFO", "$SRV.STATS", wire.SubjectHandover + "retry-00"}
	for _, service := range []string{"router", "retry", "dlq", "registry", "gateway"} {
		info, err := mesh.Request[micro.Info](ctx, nc, "$SRV.INFO.waybill-"+service, nil)
		requireNoError(t, err)
		for _, e := range info.Endpoints {
			subjects = append(subjects, strings.NewReplacer("*", "x", ">", "x.y").Replace(e.Subject))
		}
	}
	page, err := mesh.Request[wire.WorkersPage](ctx, nc, wire.OpWorkers.Subject, nil)
	requireNoError(t, err)
	for _, w := range page.Workers {
		subjects = append(subjects, w.Frames, w.Frames+"-unknown",
			clientwire.WorkerSubject(w.ID, clientwire.VerbProbe), clientwire.WorkerSubject(w.ID, clientwire.VerbInFlight))
		for _, f := range w.Functions {
			subjects = append(subjects, f.Deliver, clientwire.FunctionSubject(f.Namespace, f.ID))
		}
	}
	return subjects
}

func TestReplySubject_ReservedIsNeverUsed(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	ctx, nc := connectRaw(t, m)
	c := m.Connect()
	_, err := c.Handle(ctx, "app", "echo", func(_ context.Context, input []byte) ([]byte, error) { return input, nil })
	requireNoError(t, err)
	info, err := mesh.Request[clientwire.ShardInfo](ctx, nc, clientwire.SubjectShardInfo, nil)
	requireNoError(t, err)
	shardSubject := clientwire.ShardSubject(clientwire.ShardOf(scope.ScopedName("mine", "t"), info.Shards), "wb.v1.pub.queue.mine.t")
	publishes := frame.AppendPublish(nil, fmt.Sprintf("0-0-%d.a", info.TimeMs+clientwire.PublishTTL.Milliseconds()), nil, nil)
	replies := make(chan *nats.Msg, 4096)
	for _, prefix := range []string{"wb.trap.", "$KV.trap."} {
		_, err = nc.ChanSubscribe(prefix+">", replies)
		requireNoError(t, err)
		for _, subject := range requestSubjects(ctx, t, nc) {
			requireNoError(t, nc.PublishRequest(subject, prefix+subject, []byte("{}")))
		}
		requireNoError(t, nc.PublishRequest(shardSubject, prefix+frame.PublishesToken+"1", publishes))
	}
	requireNoError(t, nc.PublishRequest("wb.v1.pub.queue.mine.t", "wb.log.router.router-00", nil))
	_, err = mesh.Request[protocol.PublishAck](ctx, nc, "wb.v1.pub.queue.mine.t", "valid")
	requireNoError(t, err)
	requireNoError(t, c.Close(ctx)) // waits for the worker's handlers
	requireNoError(t, nc.FlushWithContext(ctx))
	if n := len(replies); n > 0 {
		t.Fatalf("got %d replies on reserved subjects, the first on %s; want 0", n, (<-replies).Subject)
	}
	m.Kill()
	m.Restart()
	if got := m.Queue("mine", "t").Ready; got != 1 {
		t.Errorf("got %d stored messages, want only the valid one", got)
	}
}

// blockShards makes a service's streams refuse all commits until unblock is called.
func blockShards(ctx context.Context, t *testing.T, nc *nats.Conn, service string) (unblock func()) {
	t.Helper()
	js, err := jetstream.New(nc)
	requireNoError(t, err)
	streams := streamsOf(t, js, service)
	limit := func(size int32) {
		for _, stream := range streams {
			config := stream.CachedInfo().Config
			config.MaxMsgSize = size
			_, err := js.UpdateStream(ctx, config)
			requireNoError(t, err)
		}
	}
	limit(1)
	return func() { limit(-1) }
}

// streamsOf returns all streams of a service.
func streamsOf(t *testing.T, js jetstream.JetStream, service string) (streams []jetstream.Stream) {
	t.Helper()
	shards, err := layout.ShardCount(t.Context(), js.Conn(), service)
	requireNoError(t, err)
	for _, name := range shardmap.Streams(service, shards) {
		stream, err := js.Stream(t.Context(), name)
		requireNoError(t, err)
		streams = append(streams, stream)
	}
	return streams
}
