package daemon

import (
	"runtime/debug"
	"testing"
)

func TestVersion_PrefersLinkedValue(t *testing.T) {
	for linked, want := range map[string]string{"1.2.3": "1.2.3", "": "dev"} {
		if got := Version(linked); got != want {
			t.Errorf("Version(%q): got %q, want %q", linked, got, want)
		}
	}
}

func TestVersion_ComesFromDownloadedModule(t *testing.T) {
	const prefix = "github.com/waybill-mq/waybill/"
	library := &debug.Module{Path: prefix + "internal", Version: "v0.1.1-router", Sum: "h1:a"}
	for want, info := range map[string]*debug.BuildInfo{
		"0.1.1": {Main: debug.Module{Path: prefix + "services/router", Version: "v0.1.1", Sum: "h1:b"}, Deps: []*debug.Module{library}},
		"0.1.0": {
			Main: debug.Module{Path: "example.com/embedder", Version: "v1.0.0", Sum: "h1:c"},
			Deps: []*debug.Module{{Path: prefix + "cmd/waybill", Version: "v0.1.0", Sum: "h1:d"}, library},
		},
		"dev": {Main: debug.Module{Path: prefix + "cmd/waybill", Version: "(devel)"}},
	} {
		if got := moduleVersion(info); got != want {
			t.Errorf("main module %s: got %q, want %q", info.Main.Path, got, want)
		}
	}
}
