//go:build integration

// Package console_test operates the web console in Chromium. Each test starts a mesh and then runs a
// script from testdata, which fails on a console error, a CSP violation or a request to another origin.
package console_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// startMesh starts a mesh without authentication in the test's process.
func startMesh(t *testing.T, configure ...func(*up.Options)) *up.Mesh {
	t.Helper()
	o := up.Options{Data: t.TempDir(), Name: "node-1", Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0", Shards: 2, TraceURL: "https://traces.example/trace/{trace_id}"}
	var err error
	o.Sync, err = up.ParseSync("2m")
	must(t, err)
	for _, change := range configure {
		change(&o)
	}
	m, err := up.Start(meshtest.Context(t), o)
	must(t, err)
	t.Cleanup(func() { must(t, m.Stop(context.Background())) })
	return m
}

// browse runs a script against the console at url. The env entries have the form NAME=VALUE.
func browse(t *testing.T, script, url string, env ...string) {
	t.Helper()
	modules := harness.NodeModules(t, "playwright-core@1.66.1", "axe-core@4.14.2")
	env = append(env, "CONSOLE_URL="+url, "CHROMIUM="+harness.Chromium(t), "NODE_PATH="+filepath.Join(modules, "node_modules"))
	ctx, cancel := context.WithTimeout(t.Context(), 3*harness.Timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "node", filepath.Join("testdata", script))
	cmd.Env = append(os.Environ(), env...)
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	if err := cmd.Run(); err != nil {
		t.Fatalf("%s: %v", script, err)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
