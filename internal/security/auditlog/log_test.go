package auditlog_test

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/security/auditlog"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

// fixture is a NATS server with an audit log and a service that serves it.
type fixture struct {
	t       *testing.T
	server  *natsserver.Server
	nc      *nats.Conn
	js      jetstream.JetStream
	service *mesh.Service
	log     *auditlog.Log
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{t: t, server: meshtest.Server(t)}
	f.nc = meshtest.Connect(t, f.server)
	f.js = must(jetstream.New(f.nc))
	f.log = must(auditlog.Open(meshtest.Context(t), f.js, 0, nil))
	f.service = must(mesh.NewService(f.nc, mesh.ServiceOptions{Name: "registry"}))
	t.Cleanup(func() {
		if err := f.service.Stop(meshtest.Context(t)); err != nil {
			t.Error(err)
		}
	})
	serve(f, wire.OpAuditLog.Subject, f.log.List)
	return f
}

func serve[Q, R any](f *fixture, subject string, h func(context.Context, Q) (R, error)) {
	f.t.Helper()
	if err := mesh.Endpoint(f.service, "test", subject, h); err != nil {
		f.t.Fatal(err)
	}
	if err := f.service.Flush(meshtest.Context(f.t)); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) record(user, action, queue string) {
	auditlog.Record(f.t.Context(), f.nc, slog.New(slog.DiscardHandler), &auditlog.Operation{User: user, Action: action, Request: wire.DLQOpRequest{Queue: queue}})
}

// await returns all entries once the newest has the given sequence. On a slow machine, Record may
// return before its entry is stored.
func (f *fixture) await(sequence uint64) (entries []wire.AuditLogEntry) {
	f.t.Helper()
	meshtest.Eventually(f.t, "the entries to be stored", func() bool {
		entries = f.list(wire.AuditLogRequest{}).Entries
		return len(entries) > 0 && entries[0].Sequence >= sequence
	})
	return entries
}

func (f *fixture) list(q wire.AuditLogRequest) wire.AuditLogPage {
	return must(admin.AuditLogEntries(meshtest.Context(f.t), f.nc, q))
}

func (f *fixture) config() jetstream.StreamConfig {
	return must(f.js.Stream(meshtest.Context(f.t), auditlog.StreamName)).CachedInfo().Config
}

func sequences(entries []wire.AuditLogEntry) (all []uint64) {
	for i := range entries {
		all = append(all, entries[i].Sequence)
	}
	return all
}

func TestList_FiltersAndPagesNewestFirst(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	if got := f.list(wire.AuditLogRequest{}); len(got.Entries) != 0 {
		t.Errorf("got %+v, want no entries", got)
	}
	f.record("alice", "dlq.redrive", "q")
	f.record("bob", "dlq.discard", "q")
	f.record("", "queue.remove", "q")
	f.record("alice", "dlq.discard", "q")
	newest := f.await(4)[0]
	for _, test := range []struct {
		q    wire.AuditLogRequest
		want []uint64
		next uint64
	}{
		{wire.AuditLogRequest{}, []uint64{4, 3, 2, 1}, 0},
		{wire.AuditLogRequest{Limit: 2}, []uint64{4, 3}, 3},
		{wire.AuditLogRequest{Limit: 2, Before: 3}, []uint64{2, 1}, 0},
		{wire.AuditLogRequest{User: "alice"}, []uint64{4, 1}, 0},
		{wire.AuditLogRequest{User: "local"}, []uint64{3}, 0},
		{wire.AuditLogRequest{User: "carol"}, nil, 0},
		{wire.AuditLogRequest{Action: "dlq", Limit: 2}, []uint64{4, 2}, 2},
		{wire.AuditLogRequest{Action: "dlq.redrive"}, []uint64{1}, 0},
		{wire.AuditLogRequest{Since: newest.At.Add(-time.Hour)}, []uint64{4, 3, 2, 1}, 0},
		{wire.AuditLogRequest{Since: newest.At.Add(time.Hour)}, nil, 0},
	} {
		page := must(f.log.List(meshtest.Context(t), test.q))
		if got := sequences(page.Entries); !slices.Equal(got, test.want) || page.Next != test.next {
			t.Errorf("%+v: got %v and next %d, want %v and next %d", test.q, got, page.Next, test.want, test.next)
		}
	}
	for q, want := range map[wire.AuditLogRequest]protocol.Code{
		{Limit: -1}: protocol.CodeInvalidArgs, {Limit: 501}: protocol.CodeInvalidArgs, {Action: "dl"}: protocol.CodeInvalidArgs, {User: "*"}: protocol.CodeInvalidName,
	} {
		if _, err := f.log.List(meshtest.Context(t), q); protocol.CodeOf(err) != want {
			t.Errorf("%+v: got %v, want %s", q, err, want)
		}
	}
}

// The flood consists of entries of the maximum size, and fills more than one page.
func TestRecord_FloodDisplacesOnlyOwnEntries(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	config := f.config()
	if config.MaxMsgsPerSubject <= 0 || config.MaxMsgs < 10*config.MaxMsgsPerSubject {
		t.Fatalf("got limits of %d entries per actor and %d in total, want room for 10 actors", config.MaxMsgsPerSubject, config.MaxMsgs)
	}
	const kept = wire.MaxAuditLogPage + 1
	config.MaxMsgsPerSubject, config.PersistMode = kept, jetstream.AsyncPersistMode // without an fsync for each entry
	if err := f.js.DeleteStream(meshtest.Context(t), config.Name); err != nil {
		t.Fatal(err)
	}
	must(f.js.CreateStream(meshtest.Context(t), config))
	f.record("alice", "dlq.discard", "q")
	for range kept + 1 {
		f.record("mallory", "dlq.discard", strings.Repeat("<x", 500))
	}
	entries := f.await(kept + 2)
	if oldest := entries[len(entries)-1]; len(entries) != kept+1 || oldest.Actor != "alice" {
		t.Errorf("got %d entries, the oldest by %s; want %d, the oldest by alice", len(entries), oldest.Actor, kept+1)
	}
	if got := entries[0].Target; !strings.HasPrefix(got, "queue=<x") || !strings.HasSuffix(got, "...") {
		t.Errorf("got target %q, want it truncated", got)
	}
}

func TestOpen_StoresRetention(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	for _, step := range []struct{ set, want time.Duration }{{0, 90 * 24 * time.Hour}, {time.Hour, time.Hour}, {0, time.Hour}} {
		must(auditlog.Open(meshtest.Context(t), f.js, step.set, nil))
		if got := layout.AuditRetention(f.config().MaxAge); got != step.want {
			t.Errorf("after setting %s: got %s, want %s", step.set, got, step.want)
		}
	}
	if err := auditlog.CheckRetention(time.Minute); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
		t.Errorf("got %v, want INVALID_ARGS", err)
	}
}

// NATS compares max_age with its system clock, and with that of the leader that stored the entry.
func TestOpen_KeepsNATSFromExpiringEntries(t *testing.T) {
	t.Parallel()
	const century = 100 * 365 * 24 * time.Hour
	f := newFixture(t)
	config := f.config()
	if config.MaxAge < century {
		t.Errorf("new stream: got max_age %v, want more than any error of a clock", config.MaxAge)
	}
	config.MaxAge = 2 * time.Hour // as the previous version sets it
	must(f.js.UpdateStream(meshtest.Context(t), config))
	must(auditlog.Open(meshtest.Context(t), f.js, 0, nil))
	if got := f.config().MaxAge; got < century || layout.AuditRetention(got) != config.MaxAge {
		t.Errorf("existing stream: got max_age %v, want more than any error of a clock, and a retention of %v", got, config.MaxAge)
	}
}

func TestExpire_DeletesOnlyEntriesOlderThanRetention(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		ages []int // in minutes
		want []uint64
	}{
		"empty":          {nil, nil},
		"none expired":   {[]int{59, 0}, []uint64{2, 1}},
		"some expired":   {[]int{90, 61, 59}, []uint64{3}},
		"all expired":    {[]int{90, 61}, nil},
		"time went back": {[]int{61, 0, 90}, []uint64{3, 2}},
	} {
		f, ctx := newFixture(t), meshtest.Context(t)
		must(auditlog.Open(ctx, f.js, time.Hour, nil)) // another registry changes the retention
		for _, age := range c.ages {
			must(f.js.Publish(ctx, "wb.audit.alice", must(json.Marshal(wire.AuditLogEntry{At: time.Now().Add(-time.Duration(age) * time.Minute)}))))
		}
		if err := f.log.Expire(ctx); err != nil {
			t.Fatal(err)
		}
		if got := sequences(f.list(wire.AuditLogRequest{}).Entries); !slices.Equal(got, c.want) {
			t.Errorf("%s: got the entries %v, want %v", name, got, c.want)
		}
	}
}

// A step of the leader's clock ends the duplicate window early, as the short window does here.
func TestList_OmitsCopyStoredAfterDuplicateWindow(t *testing.T) {
	t.Parallel()
	f, ctx := newFixture(t), meshtest.Context(t)
	config := f.config()
	config.Duplicates = 100 * time.Millisecond
	must(f.js.UpdateStream(ctx, config))
	meshtest.Eventually(t, "a second copy to be stored", func() bool {
		return must(f.js.Publish(ctx, "wb.audit.alice", []byte("{}"), jetstream.WithMsgID("id"))).Sequence > 1
	})
	if got := sequences(f.list(wire.AuditLogRequest{}).Entries); !slices.Equal(got, []uint64{1}) {
		t.Errorf("got the entries %v, want [1]", got)
	}
}

func TestRecord_LogsEntryThatCannotBeStored(t *testing.T) {
	t.Parallel()
	nc := meshtest.Connect(t, meshtest.Server(t))
	for _, cause := range []string{"no response from stream", "deadline exceeded"} {
		var out bytes.Buffer
		auditlog.Record(t.Context(), nc, slog.New(slog.NewTextHandler(&out, nil)), &auditlog.Operation{User: "alice", Action: "user.remove", Request: wire.UserRemoveRequest{Name: "bob"}})
		for _, want := range []string{"level=ERROR", "actor=alice", "action=user.remove", `target="user=bob"`, "result=ok"} {
			if !strings.Contains(out.String(), want) {
				t.Errorf("%s: got log %q, want it to contain %q", cause, out.String(), want)
			}
		}
		must(nc.SubscribeSync("wb.audit.*")) // from now on, the store hangs
	}
}

// The server has a cluster name but no peers. Its stream is missing at first, as if it had no leader.
func TestEndpoint_RepliesDuringElectionAndStoresEntryOnce(t *testing.T) {
	t.Parallel()
	s := must(server.NewServer(&server.Options{
		DontListen: true, NoSigs: true, JetStream: true, StoreDir: t.TempDir(), Cluster: server.ClusterOpts{Name: "c"},
	}))
	s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	nc := must(nats.Connect("", nats.InProcessServer(s), nats.Timeout(meshtest.Timeout)))
	t.Cleanup(nc.Close)
	f := &fixture{t: t, nc: nc, js: must(jetstream.New(nc)), service: must(mesh.NewService(nc, mesh.ServiceOptions{Name: "dlq"}))}
	serve(f, wire.OpDLQDiscard.Subject, func(context.Context, wire.DLQOpRequest) (wire.DLQOpReply, error) {
		return wire.DLQOpReply{Count: 2}, nil
	})
	ctx, attempts := meshtest.Context(t), must(nc.SubscribeSync("wb.audit.*"))

	must(mesh.Request[protocol.Empty](ctx, nc, wire.OpDLQDiscard.Subject, wire.DLQOpRequest{Queue: "a"}))
	first := must(attempts.NextMsgWithContext(ctx))
	stream := must(f.js.CreateStream(ctx, jetstream.StreamConfig{Name: auditlog.StreamName, Subjects: []string{"wb.audit.*"}}))
	if err := f.service.Stop(ctx); err != nil {
		t.Fatal(err)
	}
	if got := must(stream.Info(ctx)).State.Msgs; got != 1 {
		t.Errorf("got %d entries, want 1", got)
	}
	if late := must(f.js.PublishMsg(ctx, first)); !late.Duplicate {
		t.Error("a late copy of the first attempt was stored, want it discarded")
	}
}

func TestEndpoint_RecordsEachOperationOnceUnderItsUser(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	serve(f, wire.OpDLQDiscard.Subject, func(_ context.Context, q wire.DLQOpRequest) (wire.DLQOpReply, error) {
		if q.All {
			return wire.DLQOpReply{}, protocol.Errorf(protocol.CodeConflict, "refused")
		}
		return wire.DLQOpReply{Count: 2}, nil
	})
	serve(f, wire.OpObserverRemove.Subject, func(ctx context.Context, q wire.ObserverRemoveRequest) (wire.ObserverRemoveReply, error) {
		reply, err := mesh.Request[wire.DLQOpReply](ctx, f.nc, wire.OpDLQDiscard.Subject, wire.DLQOpRequest{Queue: q.Queue})
		return wire.ObserverRemoveReply{DeadLetters: reply.Count}, err
	})
	ctx := meshtest.Context(t)
	alice := must(nats.Connect(f.server.URL(), nats.CustomInboxPrefix(clientwire.InboxPrefix+"alice"), nats.Timeout(meshtest.Timeout)))
	defer alice.Close()

	must(mesh.Request[protocol.Empty](ctx, f.nc, wire.OpDLQDiscard.Subject, wire.DLQOpRequest{Queue: "a", Actor: "me"}))
	must(mesh.Request[protocol.Empty](mesh.WithUser(ctx, "bob"), f.nc, wire.OpObserverRemove.Subject, wire.ObserverRemoveRequest{Queue: "b"}))
	must(alice.RequestMsgWithContext(ctx, &nats.Msg{
		Subject: clientwire.UserSubject("alice", wire.OpDLQDiscard.Subject), Data: []byte(`{"all":true,"actor":"bob"}`),
		Header: nats.Header{"Waybill-Audited": {"1"}, wire.HeaderUser: {"bob"}},
	}))

	got := f.await(3)
	for i := range got {
		got[i].At = time.Time{}
	}
	want := []wire.AuditLogEntry{
		{Sequence: 3, Actor: "alice", Action: "dlq.discard", Target: "all=true", Result: "CONFLICT", Detail: "refused"},
		{Sequence: 2, Actor: "bob", Action: "observer.remove", Target: "queue=b", Result: "ok", Detail: "dead_letters=2"},
		{Sequence: 1, Actor: "local", SelfReported: "me", Action: "dlq.discard", Target: "queue=a", Result: "ok", Detail: "count=2"},
	}
	if !slices.Equal(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}
