package backup

import (
	"bytes"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func ignoreProgress(int64, int64) {}

var sampleBatch = []jslog.Message{{Seq: 7, Time: time.Unix(1, 2), Subject: "a.b", Header: []byte("header"), Data: []byte("data")}}

// sampleFile returns a file with sampleBatch as its audit log. change, if set, runs before the manifest is written.
func sampleFile(t *testing.T, change func(*fileWriter, *Manifest)) []byte {
	t.Helper()
	var b bytes.Buffer
	w, err := newFileWriter(&b)
	must(t, err)
	must(t, w.addBatch(layout.AuditStream, sampleBatch))
	m := &Manifest{Format: formatVersion, Mesh: &layout.Record{ID: "id", Level: format.Newest}, Streams: []Stream{
		{Name: registryStream}, {Name: usersStream}, {Name: webhooksStream}, {Name: layout.AuditStream, Last: 7},
	}}
	if change != nil {
		change(w, m)
	}
	must(t, w.finish(m))
	return b.Bytes()
}

func openContent(t *testing.T, dir string, content []byte) (*File, error) {
	t.Helper()
	name := filepath.Join(dir, "backup")
	must(t, os.WriteFile(name, content, 0o600))
	return Open(t.Context(), name, ignoreProgress)
}

func TestOpen_ReadsWhatWasWritten(t *testing.T) {
	t.Parallel()
	f, err := openContent(t, t.TempDir(), sampleFile(t, nil))
	must(t, err)
	defer f.Close()
	got := map[string][]jslog.Message{}
	must(t, f.eachBatch(t.Context(), ignoreProgress, func(stream string, batch []jslog.Message) error {
		got[stream] = batch
		return nil
	}))
	if want := (map[string][]jslog.Message{layout.AuditStream: sampleBatch}); !reflect.DeepEqual(got, want) || f.Manifest.Mesh.ID != "id" {
		t.Errorf("got %v with mesh id %q, want %v with id", got, f.Manifest.Mesh.ID, want)
	}
}

func TestOpen_RefusesAnyChange(t *testing.T) {
	t.Parallel()
	intact, dir := sampleFile(t, nil), t.TempDir()
	for i := range intact {
		altered := slices.Clone(intact)
		altered[i] ^= 1 << (i % 8)
		for change, content := range map[string][]byte{"altered": altered, "truncated": intact[:i], "extended": slices.Insert(slices.Clone(intact), i+1, 0)} {
			if _, err := openContent(t, dir, content); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
				t.Fatalf("%s at byte %d: got %v, want INVALID_ARGS", change, i, err)
			}
		}
	}
}

func TestOpen_RefusesNewerFormat(t *testing.T) {
	t.Parallel()
	_, err := openContent(t, t.TempDir(), sampleFile(t, func(_ *fileWriter, m *Manifest) { m.Format++ }))
	wantCode(t, err, protocol.CodeUnsupported)
}

func TestOpen_RefusesNewerLevel(t *testing.T) {
	t.Parallel()
	_, err := openContent(t, t.TempDir(), sampleFile(t, func(_ *fileWriter, m *Manifest) {
		m.Mesh.Level, m.Streams[0].Name = format.Newest+1, "KV_OF_A_NEWER_VERSION"
	}))
	wantCode(t, err, protocol.CodeUnsupported)
}

func TestOpen_RefusesOlderLevel(t *testing.T) {
	t.Parallel()
	_, err := openContent(t, t.TempDir(), sampleFile(t, func(_ *fileWriter, m *Manifest) { m.Mesh.Level = format.Oldest - 1 }))
	wantCode(t, err, protocol.CodeUnsupported)
}

// Each file has a correct checksum.
func TestOpen_RefusesCraftedContent(t *testing.T) {
	t.Parallel()
	entry := func(stream string, batch []jslog.Message) func(*fileWriter, *Manifest) {
		return func(w *fileWriter, _ *Manifest) { must(t, w.addBatch(stream, batch)) }
	}
	service := func(name string, shards int) func(*fileWriter, *Manifest) {
		return func(_ *fileWriter, m *Manifest) { m.Mesh.Services = map[string]layout.Service{name: {Shards: shards}} }
	}
	for _, c := range []struct {
		want   string
		change func(*fileWriter, *Manifest)
	}{
		{"describes no mesh", func(_ *fileWriter, m *Manifest) { m.Mesh = nil }},
		{"with -1 shards", service("router", -1)},
		{"with 1000000000 shards", service("router", 1e9)},
		{`service "../x"`, service("../x", 1)},
		{"lists the unknown stream", func(_ *fileWriter, m *Manifest) { m.Streams[0].Name = "KV_" + layout.MeshBucket }},
		{"ends before sequence 8", func(_ *fileWriter, m *Manifest) { m.Streams[3].Last++ }},
		{"ends before sequence 1", func(_ *fileWriter, m *Manifest) { m.Streams[0].Last++ }},
		{"unknown stream", entry("../../etc", sampleBatch)},
		{"unknown stream", entry("KV_"+layout.MeshBucket, sampleBatch)},
		{"out of order", entry(layout.AuditStream, sampleBatch)},
		{"more than 65536 messages", entry(usersStream, make([]jslog.Message, maxBatchLength+1))},
	} {
		_, err := openContent(t, t.TempDir(), sampleFile(t, c.change))
		if protocol.CodeOf(err) != protocol.CodeInvalidArgs || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want INVALID_ARGS with %q", err, c.want)
		}
	}
}
