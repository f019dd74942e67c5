package driverutil

import (
	"log/slog"
	"testing"
)

func TestSetVersion_WarnsOutsideTestedRange(t *testing.T) {
	t.Parallel()
	b := Base{Log: slog.New(slog.DiscardHandler)}
	for _, c := range []struct {
		version  string
		warnings int
	}{{"3.9.29", 1}, {"3.10.0", 0}, {"4.3.0", 1}, {"4.2.17-rc1", 0}, {"4.10.0", 1}, {"3.13", 0}, {"nightly", 1}, {"", 0}} {
		b.SetVersion(c.version, Tested{Oldest: "3.10", Newest: "4.2"})
		if h := b.NewHealth(nil); h.Version != c.version || len(h.Warnings) != c.warnings {
			t.Errorf("got version %q and warnings %q, want %q and %d warnings", h.Version, h.Warnings, c.version, c.warnings)
		}
	}
}
