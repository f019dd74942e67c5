package main

import "testing"

func TestPythonVersion_KeepsPrereleasesBeforeRelease(t *testing.T) {
	for version, want := range map[string]string{
		"0.5.0":            "0.5.0",
		"0.5.0-rc.1":       "0.5.0-rc.1",
		"0.5.0-beta2":      "0.5.0-beta2",
		"0.5.0-dev.3":      "0.5.0-dev.3",
		"0.5.0-1":          "0.5.0.dev0+1",
		"0.5.0-post.1":     "0.5.0.dev0+post.1",
		"0.5.0-rc.1.fix-2": "0.5.0.dev0+rc.1.fix-2",
	} {
		if got := pythonVersion(version); got != want {
			t.Errorf("%s: got %s, want %s", version, got, want)
		}
	}
}
