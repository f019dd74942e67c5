//go:build integration

package polyglot_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

func TestTypeScript_FollowsJobsAndGetsResults(t *testing.T) {
	t.Parallel()
	file := filepath.Join(filepath.Dir(harness.TypeScript(t, typescriptDriverSource)), "results.mesh.js")
	node := exec.CommandContext(t.Context(), "node", "--test", file)
	node.Env = append(os.Environ(), "WAYBILL_NATS="+harness.Start(t).URL)
	if out, err := node.CombinedOutput(); err != nil {
		t.Errorf("node --test: %v\n%s", err, out)
	}
}
