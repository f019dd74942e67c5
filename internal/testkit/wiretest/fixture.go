package wiretest

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Unreleased is the Release of the fixtures that describe the working tree.
const Unreleased = "unreleased"

// Fixture is one line of a fixture file.
type Fixture struct {
	// Release is the name of the file without its extension: a version such as "1.0.0", or Unreleased.
	Release string `json:"-"`
	// Type is a group and a name, such as "v1/publish_ack".
	Type string `json:"type"`
	// Variant is empty if Document has every field that existed when it was written. A "minimal" document has the
	// fewest fields that a client may send. A "future" document has fields and values that no version knows.
	Variant  string          `json:"variant,omitempty"`
	Document json.RawMessage `json:"document"`
}

// File returns the path of a release's fixture file, relative to the root of the repository.
func File(release string) string { return "internal/testkit/wiretest/testdata/" + release + ".jsonl" }

// Load returns the fixtures of all releases by Type.
func Load(t *testing.T) map[string][]Fixture {
	t.Helper()
	dir := filepath.Dir(unreleasedPath(t))
	files, err := os.ReadDir(dir)
	must(t, err)
	byType := make(map[string][]Fixture)
	for _, file := range files {
		text, err := os.ReadFile(filepath.Join(dir, file.Name()))
		must(t, err)
		for line := range bytes.Lines(text) {
			f := Fixture{Release: strings.TrimSuffix(file.Name(), ".jsonl")}
			if err := json.Unmarshal(line, &f); err != nil {
				t.Fatalf("invalid fixture in %s: %v\n%s", file.Name(), err, line)
			}
			byType[f.Type] = append(byType[f.Type], f)
		}
	}
	return byType
}

// add appends f to the unreleased fixtures. It uses a single write, because several packages may be tested at once.
func add(t *testing.T, f Fixture) {
	t.Helper()
	file, err := os.OpenFile(unreleasedPath(t), os.O_WRONLY|os.O_APPEND, 0)
	must(t, err)
	_, err = file.Write(append(encode(t, f), '\n'))
	must(t, errors.Join(err, file.Close()))
}

// unreleasedPath returns the absolute path of the unreleased fixtures.
func unreleasedPath(t *testing.T) string {
	t.Helper()
	dir, err := os.Getwd()
	must(t, err)
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		path := filepath.Join(dir, File(Unreleased))
		if _, err := os.Stat(path); err == nil {
			return path
		}
	}
	t.Fatalf("failed to find %s: run this test in a Waybill checkout", File(Unreleased))
	return ""
}
