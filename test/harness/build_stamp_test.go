package harness

import (
	"os"
	"path/filepath"
	"testing"
)

func TestBuildOncePerRun_ReusesOnlyTheProgramOfTheSameRun(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "waybill")
	for _, step := range []struct {
		name, run string
		before    func() error
		wantBuild bool
	}{
		{name: "first package", run: "1", wantBuild: true},
		{name: "second package", run: "1"},
		{name: "replaced program", run: "1", before: func() error { return os.WriteFile(path, []byte("other"), 0o600) }, wantBuild: true},
		{name: "removed program", run: "1", before: func() error { return os.Remove(path) }, wantBuild: true},
		{name: "next run", run: "2", wantBuild: true},
		{name: "no run", wantBuild: true},
		{name: "no run again", wantBuild: true},
	} {
		if step.before != nil {
			if err := step.before(); err != nil {
				t.Fatal(err)
			}
		}
		hasBuilt := false
		err := buildOncePerRun(step.run, dir, []string{program}, func() error {
			hasBuilt = true
			return os.WriteFile(path, []byte("own"), 0o600)
		})
		if err != nil || hasBuilt != step.wantBuild {
			t.Errorf("%s: got a build %v and the error %v, want a build %v", step.name, hasBuilt, err, step.wantBuild)
		}
	}
}
