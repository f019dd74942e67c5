package natsserver_test

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
)

const registryStream = "KV_WAYBILL_REGISTRY"

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func firstBlock(dir, stream string) string {
	return filepath.Join(dir, "jetstream", "$G", "streams", stream, "msgs", "1.blk")
}

func marksFile(dir string) string { return filepath.Join(dir, "jetstream", "high-water.json") }

// storeThree creates a stream with one message on each of s.a, s.b and s.c.
func storeThree(t *testing.T, s *natsserver.Server, name string) jetstream.Stream {
	t.Helper()
	js, ctx := mustConnect(t, s), meshtest.Context(t)
	stream, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Subjects: []string{"s.*"}})
	check(t, err)
	for _, subject := range []string{"s.a", "s.b", "s.c"} {
		_, err := js.Publish(ctx, subject, make([]byte, 100))
		check(t, err)
	}
	return stream
}

func awaitThirdMarked(t *testing.T, dir string) {
	t.Helper()
	meshtest.Eventually(t, "a checkpoint at sequence 3", func() bool {
		marks, err := os.ReadFile(marksFile(dir))
		return err == nil && strings.Contains(string(marks), `"sequence":3`)
	})
}

// crashCopy copies the files of an idle server, which is what kill -9 leaves behind.
func crashCopy(t *testing.T, dir string) string {
	t.Helper()
	crashed := t.TempDir()
	check(t, os.CopyFS(crashed, withoutTemporaryFiles{os.DirFS(dir)}))
	return crashed
}

// withoutTemporaryFiles hides the files that a running server may rename between their listing and their copy.
type withoutTemporaryFiles struct{ fs.FS }

func (w withoutTemporaryFiles) ReadDir(name string) ([]fs.DirEntry, error) {
	entries, err := fs.ReadDir(w.FS, name)
	return slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return filepath.Ext(e.Name()) == ".tmp" }), err
}

func TestHighWater_RefusesTruncatedStore(t *testing.T) {
	t.Parallel()
	for stream, damage := range map[string]func(block string) error{
		registryStream:        func(block string) error { return truncateBy(block, 20) },
		"KV_WAYBILL_WEBHOOKS": func(block string) error { return truncateBy(block, 133) }, // exactly one record
		"WAYBILL_ROUTER":      os.Remove,
		"WAYBILL_DLQ":         func(block string) error { return os.RemoveAll(filepath.Dir(filepath.Dir(block))) },
	} {
		t.Run(stream, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			storeThree(t, mustStart(t, dir), stream)
			awaitThirdMarked(t, dir)
			dir = crashCopy(t, dir)
			check(t, damage(firstBlock(dir, stream)))
			before := snapshot(t, filepath.Join(dir, "jetstream"))

			_, err := natsserver.Start(t.Context(), natsserver.Options{DataDir: dir, Port: -1})
			if got, ok := errors.AsType[*natsserver.StoreError](err); !ok || got.File != firstBlock(dir, stream) {
				t.Fatalf("got %v, want a StoreError for %s", err, firstBlock(dir, stream))
			}
			if snapshot(t, filepath.Join(dir, "jetstream")) != before {
				t.Error("the refused start modified the store")
			}
			s, err := natsserver.Start(t.Context(), natsserver.Options{DataDir: dir, Port: -1, AcceptLoss: true})
			check(t, err)
			mustStop(t, s)
			mustStart(t, dir) // the loss has to be accepted only once
		})
	}
}

func TestHighWater_RecoversFromCrash(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	stream := storeThree(t, mustStart(t, dir), registryStream)
	awaitThirdMarked(t, dir)

	tornWrite := crashCopy(t, dir)
	block, err := os.ReadFile(firstBlock(tornWrite, registryStream))
	check(t, err)
	check(t, os.WriteFile(firstBlock(tornWrite, registryStream), append(block, block[:70]...), 0o600))
	recovered, err := mustConnect(t, mustStart(t, tornWrite)).Stream(meshtest.Context(t), registryStream)
	check(t, err)
	if got := recovered.CachedInfo().State.Msgs; got != 3 {
		t.Errorf("after a torn write: got %d messages, want 3", got)
	}

	tornMarks := crashCopy(t, dir)
	check(t, truncateBy(marksFile(tornMarks), 5))
	mustStart(t, tornMarks)

	check(t, stream.Purge(meshtest.Context(t), jetstream.WithPurgeSubject("s.c")))
	mustStart(t, crashCopy(t, dir)) // deleting the message at the recorded high-water mark is not data loss
}

func TestHighWater_IgnoresLossOfUnsyncedWrites(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	o := natsserver.Options{DataDir: dir, Port: -1, SyncInterval: time.Hour}
	first, err := natsserver.Start(t.Context(), o)
	check(t, err)
	storeThree(t, first, registryStream)
	mustStop(t, first)
	second, err := natsserver.Start(t.Context(), o)
	check(t, err)
	defer mustStop(t, second)
	awaitThirdMarked(t, dir)
	marks, err := os.ReadFile(marksFile(dir))
	check(t, err)
	_, err = mustConnect(t, second).Publish(meshtest.Context(t), "s.d", make([]byte, 100))
	check(t, err)

	powerCut := crashCopy(t, dir)
	check(t, os.WriteFile(marksFile(powerCut), marks, 0o600)) // the server's first check may have synced and marked s.d
	check(t, truncateBy(firstBlock(powerCut, registryStream), 20))
	mustStart(t, powerCut)
}

func TestStoreCheck_HandlesGlobCharactersInPath(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data[1]")
	o := natsserver.Options{DataDir: dir, Port: -1}
	s, err := natsserver.Start(t.Context(), o)
	check(t, err)
	storeThree(t, s, registryStream)
	mustStop(t, s)
	awaitThirdMarked(t, dir)
	sum := filepath.Join(firstBlock(dir, registryStream), "..", "..", "meta.sum")
	check(t, os.Remove(sum))
	_, err = natsserver.Start(t.Context(), o)
	if got, ok := errors.AsType[*natsserver.StoreError](err); !ok || got.File != sum {
		t.Fatalf("got %v, want a StoreError for %s", err, sum)
	}
}

func TestAcceptLoss_WarningDoesNotClaimUnchangedStore(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	check(t, os.MkdirAll(filepath.Dir(marksFile(dir)), 0o700))
	check(t, os.WriteFile(marksFile(dir), []byte(`{"WAYBILL_DLQ":{"block":1,"sequence":3}}`), 0o600))
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	check(t, err)
	s, err := natsserver.Start(t.Context(), natsserver.Options{DataDir: dir, Port: -1, AcceptLoss: true, Logger: slog.New(slog.NewTextHandler(log, nil))})
	check(t, err)
	mustStop(t, s)
	check(t, log.Close())
	data, err := os.ReadFile(log.Name())
	check(t, err)
	if got := string(data); !strings.Contains(got, "1.blk") || strings.Contains(got, "nothing was changed") {
		t.Errorf("got log %q, want the damaged file and no claim that nothing was changed", got)
	}
}

func TestStoreCheck_FindsDamageThatServerLogsWithoutScrubbing(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s, err := natsserver.Start(t.Context(), natsserver.Options{DataDir: dir, Port: -1, ScrubRate: -1})
	check(t, err)
	defer mustStop(t, s)
	storeThree(t, s, registryStream)
	awaitThirdMarked(t, dir)
	block := firstBlock(dir, registryStream)
	info, err := os.Stat(block)
	check(t, err)
	check(t, errors.Join(corruptByte(block, 50), os.Chtimes(block, time.Time{}, info.ModTime())))
	s.LogWarning("Error loading message for catchup '$G > " + registryStream + "': malformed or corrupt message in 1.blk: invalid checksum")
	meshtest.Eventually(t, "the node reports the block", func() bool { return s.Fault() != nil && strings.Contains(s.Fault().Detail, block) })
}

func TestStoreCheck_KeepsStreamAfterInterruptedUpdate(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := mustStart(t, dir)
	storeThree(t, s, registryStream)
	mustStop(t, s)
	stream := filepath.Dir(filepath.Dir(firstBlock(dir, registryStream)))
	meta, err := os.ReadFile(filepath.Join(stream, "meta.inf"))
	check(t, err)
	check(t, filestore.ReplaceFile(stream, "meta.inf", append([]byte(`{"description":"new",`), meta[1:]...)))
	recovered, err := mustConnect(t, mustStart(t, dir)).Stream(meshtest.Context(t), registryStream)
	check(t, err)
	if got := recovered.CachedInfo().State.Msgs; got != 3 {
		t.Errorf("got %d messages, want 3", got)
	}
}
