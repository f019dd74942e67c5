//go:build integration

package polyglot_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/test/harness"
)

// runtimesOutput is the result of the producer in testdata/runtimes.
const runtimesOutput = "100000 timeout 8"

// The test is not parallel, because it compiles the SDK and a Next.js application.
func TestTypeScript_RunsOnOtherRuntimesAndInBundles(t *testing.T) {
	files := readFiles(t, "testdata/runtimes", "jobs.mjs", "main.mjs", "next.config.mjs", "app/route.js")
	files["package.json"] = []byte("{}")
	p := newNodeProject(t, "project", files)
	p.env = append(p.env, "AWS_ENDPOINT_URL="+startObjectStore(t), "AWS_ACCESS_KEY_ID=id", "AWS_SECRET_ACCESS_KEY=key",
		"NEXT_TELEMETRY_DISABLED=1", "DENO_NO_UPDATE_CHECK=1", "DO_NOT_TRACK=1")
	build := func(t *testing.T, script string) {
		t.Helper()
		if out, err := p.shell(script).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
	}
	build(t, `(cd "$WAYBILL/sdk/typescript" && npm install && npm pack --pack-destination "$OLDPWD")
npm install --ignore-scripts ./*.tgz @aws-sdk/client-s3@3.1203.0 esbuild@0.28.2 next@16.5.3 react@19.3.1 react-dom@19.3.1`)
	p.env = append(p.env, "WAYBILL_NATS="+harness.Start(t).URL)

	for _, runtime := range []struct{ name, version, platformPackages, flags string }{
		{"bun", "1.5.0", "@oven/*/bin", ""},
		{"deno", "2.9.10", "@deno/*", " run --allow-all"},
	} {
		for _, mode := range []string{"--concurrency=1", "--in-process"} {
			t.Run(runtime.name+mode, func(t *testing.T) {
				command := findRuntime(t, runtime.name, runtime.version, runtime.platformPackages) + runtime.flags
				p.checkProducer(t, command+" node_modules/.bin/waybill-worker ./jobs.mjs "+mode, command+" main.mjs")
			})
		}
	}

	// The producers run outside the project, so that they cannot find its node_modules.
	const nodeWorker = "npx waybill-worker ./jobs.mjs --concurrency=1"
	t.Run("esbuild", func(t *testing.T) {
		bundle := filepath.Join(t.TempDir(), "main.mjs")
		build(t, "npx esbuild main.mjs --bundle --minify --platform=node --format=esm --outfile="+bundle)
		p.checkProducer(t, nodeWorker, "node "+bundle)
	})
	t.Run("next", func(t *testing.T) {
		dir, address := t.TempDir(), porttest.Address(t)
		build(t, "npx next build; cp -R .next/standalone/. "+dir)
		host, port, _ := strings.Cut(address, ":")
		p.start(t, "node "+filepath.Join(dir, "server.js"), "HOSTNAME="+host, "PORT="+port).AwaitOutput(regexp.MustCompile("Ready"))
		p.checkProducer(t, nodeWorker, `node -e 'fetch("http://`+address+`", {method: "POST"}).then((r) => r.text()).then(console.log)'`)
	})
}

// checkProducer runs a worker, and a producer that must print runtimesOutput.
func (p *nodeProject) checkProducer(t *testing.T, workerCommand, producerCommand string) {
	t.Helper()
	worker := p.start(t, workerCommand)
	worker.AwaitOutput(regexp.MustCompile("worker is ready"))
	producer := p.start(t, producerCommand)
	if code := producer.Exit(harness.Timeout); code != 0 || !strings.Contains(producer.Output(), runtimesOutput) {
		t.Errorf("got the exit code %d and the output %q, want 0 and %q", code, producer.Output(), runtimesOutput)
	}
	stopProgram(t, worker)
	if strings.Contains(worker.Output(), "Uncaught") {
		t.Errorf("got an uncaught error in the worker, want none:\n%s", worker.Output())
	}
}

// findRuntime returns the path of a program. If PATH has none, it installs the npm package of that name, one of whose
// platformPackages has the program.
func findRuntime(t *testing.T, name, version, platformPackages string) string {
	t.Helper()
	if path, err := exec.LookPath(name); err == nil {
		return path
	}
	candidates, _ := filepath.Glob(filepath.Join(harness.NodeModules(t, name+"@"+version), "node_modules", platformPackages, name))
	for _, path := range candidates {
		if exec.CommandContext(t.Context(), path, "--version").Run() == nil {
			return path
		}
	}
	t.Fatalf("the npm package %s@%s has no program that runs on this machine (tried %v): put %[1]s in PATH", name, version, candidates)
	return ""
}

// startObjectStore serves the two S3 operations that a blob store uses, and returns the endpoint.
func startObjectStore(t *testing.T) string {
	t.Helper()
	var objects sync.Map
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut {
			data, _ := io.ReadAll(r.Body)
			objects.Store(r.URL.Path, data)
			return
		}
		stored, _ := objects.Load(r.URL.Path)
		data, _ := stored.([]byte)
		_, _ = w.Write(data)
	}))
	t.Cleanup(server.Close)
	return server.URL
}
