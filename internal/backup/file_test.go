package backup

import (
	"bytes"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/jslog"
	"github.com/waybill-mq/waybill/internal/layout"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func ignoreProgress(int64, int64) {}

var sampleBatch = []jslog.Message{{Seq: 7, Time: time.Unix(1, 2), Subject: "a.b", Header: []byte("header"), Data: []byte("data")}}

func sampleFile(t *testing.T, format int) []byte {
	t.Helper()
	var b bytes.Buffer
	w, err := newFileWriter(&b)
	must(t, err)
	must(t, w.addBatch("S", sampleBatch))
	must(t, w.finish(&Manifest{Format: format, Mesh: &layout.Record{ID: "id"}}))
	return b.Bytes()
}

func openContent(t *testing.T, dir string, content []byte) (*File, error) {
	t.Helper()
	name := filepath.Join(dir, "backup")
	must(t, os.WriteFile(name, content, 0o600))
	return Open(t.Context(), name, ignoreProgress)
}

func TestOpen_ReadsWhatWasWritten(t *testing.T) {
	f, err := openContent(t, t.TempDir(), sampleFile(t, formatVersion))
	must(t, err)
	defer f.Close()
	got := map[string][]jslog.Message{}
	must(t, f.eachBatch(t.Context(), ignoreProgress, func(stream string, batch []jslog.Message) error {
		got[stream] = batch
		return nil
	}))
	if want := (map[string][]jslog.Message{"S": sampleBatch}); !reflect.DeepEqual(got, want) || f.Manifest.Mesh.ID != "id" {
		t.Errorf("got %v with mesh id %q, want %v with id", got, f.Manifest.Mesh.ID, want)
	}
}

func TestOpen_RefusesAnyChange(t *testing.T) {
	intact, dir := sampleFile(t, formatVersion), t.TempDir()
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
	_, err := openContent(t, t.TempDir(), sampleFile(t, formatVersion+1))
	wantCode(t, err, protocol.CodeUnsupported)
}
