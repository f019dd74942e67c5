package backup

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/pause"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	ledgerStream   = "WAYBILL_ROUTER_0"
	ledgerSubject  = "wb.log.router.router-00"
	registryStream = "KV_" + layout.RegistryBucket
	webhooksStream = "KV_" + layout.WebhooksBucket
	maxPayload     = 1 << 20
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantCode(t *testing.T, err error, want protocol.Code) {
	t.Helper()
	if protocol.CodeOf(err) != want {
		t.Fatalf("got %v, want %s", err, want)
	}
}

func startJetStream(t *testing.T) jetstream.JetStream {
	t.Helper()
	s := jslogtest.RunServer(t, t.TempDir(), func(o *server.Options) { o.MaxPayload, o.SyncAlways = maxPayload, false })
	js, err := jetstream.New(jslogtest.Connect(t, s.ClientURL()))
	must(t, err)
	return js
}

func publish(t *testing.T, js jetstream.JetStream, subject string, data []byte) {
	t.Helper()
	_, err := js.Publish(meshtest.Context(t), subject, data)
	must(t, err)
}

// startSource serves backups of stores that have purged sequences, gaps, headers and a frame of the
// maximum size.
func startSource(t *testing.T) jetstream.JetStream {
	t.Helper()
	ctx, js := meshtest.Context(t), startJetStream(t)
	_, err := layout.Open(ctx, js, layout.Options{Service: "router", Shards: 2})
	must(t, err)
	for _, size := range []int{1, 2, jslog.MaxFrameSize(maxPayload), 4} {
		publish(t, js, ledgerSubject, bytes.Repeat([]byte("x"), size))
	}
	must(t, jslog.Purge(ctx, js.Conn(), ledgerStream, 2))
	kv, err := js.KeyValue(ctx, layout.WebhooksBucket)
	must(t, err)
	for _, key := range []string{"a", "b", "c", "b"} {
		_, err := kv.PutString(ctx, key, key)
		must(t, err)
	}
	must(t, kv.Delete(ctx, "c"))
	publish(t, js, "$KV."+layout.RegistryBucket+".config", []byte("{}"))
	service, err := mesh.NewService(js.Conn(), mesh.ServiceOptions{Name: "registry"})
	must(t, err)
	t.Cleanup(func() { service.Stop(context.Background()) })
	must(t, Serve(service, "1.2.3"))
	return js
}

func createFile(t *testing.T, nc *nats.Conn, progress Progress) *File {
	t.Helper()
	name := filepath.Join(t.TempDir(), "backup")
	_, err := Create(meshtest.Context(t), nc, name, CreateOptions{Progress: progress})
	must(t, err)
	f, err := Open(t.Context(), name, ignoreProgress)
	must(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

func restore(ctx context.Context, f *File, js jetstream.JetStream, progress Progress) error {
	_, err := f.Restore(ctx, js.Conn(), RestoreOptions{Progress: progress, Logger: slog.New(slog.DiscardHandler)})
	return err
}

func contentOf(t *testing.T, js jetstream.JetStream, stream string) (all []jslog.Message) {
	t.Helper()
	for from := uint64(1); ; {
		m, err := jslog.ReadNext(meshtest.Context(t), js.Conn(), stream, from)
		must(t, err)
		if m.Seq == 0 {
			return all
		}
		all, from = append(all, m), m.Seq+1
	}
}

func wantSameContent(t *testing.T, target, source jetstream.JetStream) {
	t.Helper()
	for _, stream := range []string{ledgerStream, "WAYBILL_ROUTER_1", registryStream, webhooksStream, layout.AuditStream} {
		if got, want := contentOf(t, target, stream), contentOf(t, source, stream); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %.20v, want %.20v", stream, got, want)
		}
	}
	_, err := layout.Open(meshtest.Context(t), target, layout.Options{Service: "router", Shards: 2})
	must(t, err)
}

// A version of format level 6 would ignore the pause, so it must refuse the record until the mesh is resumed.
func TestRestore_PausesMeshOfAnyLevel(t *testing.T) {
	t.Parallel()
	ctx, target := meshtest.Context(t), startJetStream(t)
	f := createFile(t, startSource(t).Conn(), ignoreProgress)
	f.Manifest.Mesh.Level = format.Oldest
	must(t, restore(ctx, f, target, ignoreProgress))
	for _, want := range []bool{true, false} {
		r, err := layout.Read(ctx, target.Conn())
		must(t, err)
		if r.Paused != want || (r.MinWriter > format.Oldest) != want {
			t.Errorf("got %+v, want the pause and a newer minimum level to be %t", r, want)
		}
		if wasPaused, err := pause.Resume(ctx, target); wasPaused != want || err != nil {
			t.Errorf("Resume: got %t and %v, want %t", wasPaused, err, want)
		}
	}
}

func TestRestore_PreservesSequencesAndTimes(t *testing.T) {
	t.Parallel()
	source, target := startSource(t), startJetStream(t)
	f := createFile(t, source.Conn(), ignoreProgress)
	must(t, restore(meshtest.Context(t), f, target, ignoreProgress))
	wantSameContent(t, target, source)

	wantCode(t, restore(meshtest.Context(t), f, target, ignoreProgress), protocol.CodeConflict)
	wantSameContent(t, target, source)
}

func TestRestore_InterruptedIsNotServedAndCanBeRepeated(t *testing.T) {
	t.Parallel()
	source, target := startSource(t), startJetStream(t)
	f := createFile(t, source.Conn(), ignoreProgress)
	// NATS sends these advisories before the replies to the first and the last request of an upload.
	started, errStarted := target.Conn().SubscribeSync(server.JSAdvisoryStreamRestoreCreatePre + ".*")
	ended, errEnded := target.Conn().SubscribeSync(server.JSAdvisoryStreamRestoreCompletePre + ".*")
	must(t, errors.Join(errStarted, errEnded))
	for batches := 1; ; batches++ {
		ctx, interrupt := context.WithCancel(meshtest.Context(t))
		left := batches
		err := restore(ctx, f, target, func(int64, int64) {
			left--
			if left == 0 {
				interrupt()
			}
		})
		interrupt()
		if left > 0 {
			must(t, err)
			break
		}
		want, _, _ := started.Pending()
		if got, _, _ := ended.Pending(); got != want {
			t.Fatalf("interrupted after %d batches: NATS has ended %d of %d uploads", batches, got, want)
		}
		_, err = layout.Open(meshtest.Context(t), target, layout.Options{})
		wantCode(t, err, protocol.CodeConflict)
	}
	wantSameContent(t, target, source)
}

// The backup has messages for the registry's stream, and none for the second shard's.
func TestRestore_RepeatedDropsMessagesOfInterruptedRestore(t *testing.T) {
	t.Parallel()
	for stream, subject := range map[string]string{
		registryStream:     "$KV." + layout.RegistryBucket + ".stale",
		"WAYBILL_ROUTER_1": "wb.log.router.router-01",
	} {
		t.Run(stream, func(t *testing.T) {
			t.Parallel()
			source, target := startSource(t), startJetStream(t)
			record, err := layout.Open(meshtest.Context(t), target, layout.Options{Service: "router", Shards: 2})
			must(t, err)
			record.Restoring = true
			must(t, layout.Write(meshtest.Context(t), target, record))
			publish(t, target, subject, []byte("from the interrupted restore"))
			must(t, restore(meshtest.Context(t), createFile(t, source.Conn(), ignoreProgress), target, ignoreProgress))
			wantSameContent(t, target, source)
		})
	}
}

func TestRestore_KeepsSecuredMeshOffOpenServer(t *testing.T) {
	t.Parallel()
	f := &File{Manifest: Manifest{Secured: true}}
	wantCode(t, restore(t.Context(), f, startJetStream(t), ignoreProgress), protocol.CodeForbidden)
}

func TestRestore_RefusesUnsuitableServerWithoutChangingIt(t *testing.T) {
	t.Parallel()
	target := startJetStream(t)
	f := &File{Manifest: Manifest{MaxPayload: 2 * maxPayload}}
	wantCode(t, restore(t.Context(), f, target, ignoreProgress), protocol.CodeUnsupported)
	if names, err := layout.StreamNames(meshtest.Context(t), target); err != nil || len(names) > 0 {
		t.Errorf("got streams %v, %v; want none", names, err)
	}
	for version, want := range map[string]protocol.Code{"2.9.1": protocol.CodeUnsupported, "2.14.7": protocol.CodeUnsupported, "2.15.3": protocol.CodeUnsupported, "2.15.4": "", "2.16.0-RC.1": "", "3.0.0": ""} {
		wantCode(t, (&Manifest{MaxPayload: 64 << 20}).checkServer(version, 8<<20), want)
	}
}

// The first report of progress comes after the ranges have been read, and before the webhooks and the
// ledgers are copied.
func TestCreate_SurvivesConcurrentChanges(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*testing.T, jetstream.JetStream){
		"rewritten key": func(t *testing.T, js jetstream.JetStream) {
			publish(t, js, "$KV."+layout.WebhooksBucket+".a", []byte("new"))
		},
		"purged frames": func(t *testing.T, js jetstream.JetStream) {
			publish(t, js, ledgerSubject, []byte("rewritten"))
			must(t, jslog.Purge(t.Context(), js.Conn(), ledgerStream, 4))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			source, target, changed := startSource(t), startJetStream(t), false
			f := createFile(t, source.Conn(), func(int64, int64) {
				if !changed {
					changed = true
					change(t, source)
				}
			})
			must(t, restore(meshtest.Context(t), f, target, ignoreProgress))
			wantSameContent(t, target, source)
		})
	}
}

func TestCreate_ReplacesFileOnlyOnRequestAndSuccess(t *testing.T) {
	t.Parallel()
	nc, dir := startSource(t).Conn(), t.TempDir()
	name := filepath.Join(dir, "backup")
	must(t, os.WriteFile(name, []byte("old"), 0o644))
	_, err := Create(meshtest.Context(t), nc, name, CreateOptions{Progress: ignoreProgress})
	wantCode(t, err, protocol.CodeConflict)

	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	_, err = Create(ctx, nc, name, CreateOptions{Overwrite: true, Progress: func(int64, int64) { interrupt() }})
	content, _ := os.ReadFile(name)
	if entries, _ := os.ReadDir(dir); err == nil || string(content) != "old" || len(entries) != 1 {
		t.Fatalf("interrupted: got %v, content %q and files %v; want an error and only the old file", err, content, entries)
	}

	_, err = Create(meshtest.Context(t), nc, name, CreateOptions{Overwrite: true, Progress: ignoreProgress})
	must(t, err)
	if info, _ := os.Stat(name); info.Mode() != 0o600 {
		t.Errorf("got mode %v, want 0600", info.Mode())
	}
}

func TestWrite_OutputIsReadableOnlyAfterSuccess(t *testing.T) {
	t.Parallel()
	nc := startSource(t).Conn()
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	var out bytes.Buffer
	if _, err := Write(ctx, nc, &out, CreateOptions{Progress: func(int64, int64) { interrupt() }}); err == nil {
		t.Fatal("an interrupted backup succeeded")
	}
	_, err := Read(t.Context(), "the input", &out, ignoreProgress)
	wantCode(t, err, protocol.CodeInvalidArgs)

	want, err := Write(meshtest.Context(t), nc, &out, CreateOptions{Progress: ignoreProgress})
	must(t, err)
	f, err := Read(t.Context(), "the input", &out, ignoreProgress)
	must(t, err)
	defer f.Close()
	if f.Manifest.Mesh.ID != want.Mesh.ID {
		t.Errorf("got the mesh id %q, want %q", f.Manifest.Mesh.ID, want.Mesh.ID)
	}
}

func TestRestore_KeepsLevelOfBackup(t *testing.T) {
	t.Parallel()
	f, target := createFile(t, startSource(t).Conn(), ignoreProgress), startJetStream(t)
	want := format.Newest + 1 // differs from the level of a new mesh
	f.Manifest.Mesh.Level = want
	must(t, restore(meshtest.Context(t), f, target, ignoreProgress))
	r, err := layout.Read(meshtest.Context(t), target.Conn())
	must(t, err)
	if r.Level != want {
		t.Errorf("got level %d, want %d", r.Level, want)
	}
}
