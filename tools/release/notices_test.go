//go:build integration

package main

import (
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
)

const noticesFile = "THIRD_PARTY_NOTICES.txt"

var noticeHeading = regexp.MustCompile(`(?m)^={8} (\S+@[^/ ]+)/`)

// writeNotices runs deploy/notices.sh on a program that imports the package a/b of a module with the given files.
func writeNotices(t *testing.T, module string, files map[string]string) (string, error) {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "with space")
	writeFile(t, filepath.Join(dir, "go.mod"), "module example.com/app\ngo 1.27\nrequire "+module+" v1.0.0\nreplace "+module+" => ./library\n")
	writeFile(t, filepath.Join(dir, "main.go"), "package main\nimport _ \""+module+"/a/b\"\n")
	writeFile(t, filepath.Join(dir, "library", "go.mod"), "module "+module)
	writeFile(t, filepath.Join(dir, "library", "a", "b", "notice.go"), "package b // omitted")
	for name, text := range files {
		writeFile(t, filepath.Join(dir, "library", name), text)
	}
	name := filepath.Join(dir, noticesFile)
	if _, err := output(t.Context(), root, []string{"GOWORK=off"}, "sh", "deploy/notices.sh", dir, name); err != nil {
		return "", err
	}
	notices, err := os.ReadFile(name)
	return string(notices), err
}

func TestNotices_ContainTextsOfLinkedPackages(t *testing.T) {
	t.Parallel()
	got, err := writeNotices(t, "example.com/library", map[string]string{
		"Licence.md": "root license", "NOTICE": "root notice", "a/COPYING": "parent license", "a/b/LICENSE-MIT": "package license",
		"unlinked/LICENSE": "omitted", "licenserc.toml": "omitted",
	})
	must(t, err)
	for _, want := range []string{"The Go Authors", "example.com/library@v1.0.0/NOTICE", "root license", "root notice", "parent license", "package license"} {
		if !strings.Contains(got, want) {
			t.Errorf("got notices without %q:\n%s", want, got)
		}
	}
	if strings.Contains(got, "omitted") {
		t.Errorf("got notices with an unrelated file:\n%s", got)
	}
}

func TestNotices_FailIfIncomplete(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		module string
		files  map[string]string
		want   string
	}{
		"no license":          {"example.com/library", nil, "example.com/library@v1.0.0 has no license"},
		"empty license":       {"example.com/library", map[string]string{"LICENSE": ""}, "has no license"},
		"only other texts":    {"example.com/library", map[string]string{"NOTICE": "text", "a/LICENSE": "text"}, "has no license"},
		"outdated supplement": {"github.com/swaggest/swgui", map[string]string{"LICENSE": "text"}, "does not name github.com/swaggest/swgui@v1.0.0"},
	} {
		if _, err := writeNotices(t, c.module, c.files); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want an error with %q", name, err, c.want)
		}
	}
}

// checkNotices verifies that a file of notices names exactly the third-party modules of a program.
func checkNotices(t *testing.T, name string, program *debug.BuildInfo) {
	t.Helper()
	want := []string{"std@" + program.GoVersion}
	for _, m := range program.Deps {
		if !strings.HasPrefix(m.Path, modulePrefix) {
			want = append(want, m.Path+"@"+m.Version)
		}
	}
	notices, err := os.ReadFile(name)
	must(t, err)
	var got []string
	for _, heading := range noticeHeading.FindAllSubmatch(notices, -1) {
		got = append(got, string(heading[1]))
	}
	slices.Sort(got)
	slices.Sort(want)
	if got = slices.Compact(got); !slices.Equal(got, want) {
		t.Errorf("notices of %s: got %q, want %q", program.Path, got, want)
	}
}
