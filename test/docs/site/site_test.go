//go:build integration

// Package site_test builds the documentation site, and checks it in Chromium. The other files of this directory
// configure the build.
package site_test

import (
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

func TestSite_WorksInBrowser(t *testing.T) {
	modules := harness.NodeModules(t, "playwright-core@1.66.1", "axe-core@4.14.2")
	dir := t.TempDir()
	server := httptest.NewServer(http.FileServer(http.Dir(dir)))
	defer server.Close()
	env := []string{"CONSOLE_URL=" + server.URL, "CHROMIUM=" + harness.Chromium(t), "NODE_PATH=" + filepath.Join(modules, "node_modules")}
	for _, args := range [][]string{{"make", "-C", repo.Root(), "docs", "SITE=" + dir}, {"node", "testdata/site.mjs"}} {
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Env = append(os.Environ(), env...)
		cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
		if err := cmd.Run(); err != nil {
			t.Fatalf("%v: %v", args, err)
		}
	}
}
