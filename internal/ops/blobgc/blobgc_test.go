package blobgc

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func nameOf(digit string) string { return strings.Repeat(digit, 64) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestReferences_AreFoundInEveryStoredForm(t *testing.T) {
	reference := `{"$waybill_blob":{"sha256":"` + nameOf("a") + `","size":70000}}`
	inJSON := func(v any) []byte {
		record, err := json.Marshal(map[string]any{"other": nameOf("b"), "payload": v})
		must(t, err)
		return record
	}
	for form, data := range map[string][]byte{
		"binary record": []byte("\xff\xc3" + reference + "\x00"),
		"reformatted":   []byte("{ \"$waybill_blob\": {\n  \"size\": 1,\n  \"sha256\": \"" + nameOf("a") + "\"\n}}"),
		"string":        inJSON(reference),
		"base64":        inJSON([]byte(reference)),
		"padded base64": inJSON([]byte(reference + " ")),
		"base64 twice":  inJSON(inJSON([]byte(reference))),
	} {
		got := References{}
		got.add(data)
		if _, ok := got[nameOf("a")]; !ok || len(got) != 1 {
			t.Errorf("%s: got %v, want only the referenced blob", form, got)
		}
	}
}

func TestPrune_DeletesOnlyOldUnreferencedBlobs(t *testing.T) {
	dir, o := t.TempDir(), PruneOptions{Before: time.Now().Add(-time.Hour)}
	referenced, young, garbage, other := nameOf("a"), nameOf("b"), nameOf("c"), nameOf("d")+".txt"
	for _, name := range []string{referenced, young, garbage, other} {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte("12345"), 0o600))
		if name != young {
			must(t, os.Chtimes(filepath.Join(dir, name), time.Time{}, o.Before.Add(-time.Hour)))
		}
	}
	prune := func(references References, o PruneOptions, want Pruned, wantFiles int) {
		t.Helper()
		got, err := Prune(t.Context(), dir, references, o)
		must(t, err)
		if files, err := os.ReadDir(dir); got != want || len(files) != wantFiles {
			t.Errorf("got %+v and %d files (error: %v), want %+v and %d", got, len(files), err, want, wantFiles)
		}
	}
	if _, err := Prune(t.Context(), dir, nil, o); protocol.CodeOf(err) != protocol.CodeConflict {
		t.Errorf("without a referenced blob: got %v, want CONFLICT", err)
	}
	want := Pruned{Referenced: 1, Recent: 1, Deleted: 1, DeletedBytes: 5}
	prune(References{referenced: {}}, PruneOptions{Before: o.Before, DryRun: true}, want, 4)
	prune(References{referenced: {}}, o, want, 3)
	prune(nil, o, Pruned{Recent: 2}, 3) // a recent backup still refers to the first blob

	if isDeleted, err := removeIfOld(filepath.Join(dir, young), o.Before); isDeleted || err != nil {
		t.Errorf("blob that was written again: got %t and %v, want it to stay", isDeleted, err)
	}
	prune(nil, PruneOptions{Before: time.Now().Add(time.Hour), Force: true}, Pruned{Deleted: 2, DeletedBytes: 10}, 1)
}
