package harness

import (
	"context"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// CheckBuildWithout builds waybill without the driver for one broker type (adapter). It checks that
// starting that build with the adapter configured fails with an error that names the missing
// feature.
func CheckBuildWithout(t *testing.T, adapter string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*Timeout)
	defer cancel()
	at := filepath.Join(t.TempDir(), "waybill")
	if out, err := exec.CommandContext(ctx, "go", "build", "-buildvcs=false", "-ldflags=-s -w", "-tags", "no_"+adapter, "-o", at, program).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	out, err := exec.CommandContext(ctx, at, "up", "--data", filepath.Join(t.TempDir(), "data"), "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0",
		"--config", WriteConfig(t, "adapter: {name: "+adapter+"}\n")).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "without the feature "+adapter) {
		t.Errorf("got %v with output %s, want a missing-feature error", err, out)
	}
}
