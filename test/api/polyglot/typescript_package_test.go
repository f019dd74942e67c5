//go:build integration

package polyglot_test

import (
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

// nodeProject is a directory in which a test runs shell commands, as a user of the TypeScript SDK would.
type nodeProject struct {
	dir string
	env []string
}

// newNodeProject returns the directory dir of a copy of the repository, so that the checkout stays unchanged.
func newNodeProject(t *testing.T, dir string, files map[string][]byte) *nodeProject {
	t.Helper()
	harness.TypeScriptModules(t) // fills npm's cache
	clone := t.TempDir()
	harness.WriteFiles(t, filepath.Join(clone, "sdk", "typescript"), harness.TypeScriptSources(t))
	harness.WriteFiles(t, filepath.Join(clone, dir), files)
	return &nodeProject{dir: filepath.Join(clone, dir), env: []string{"WAYBILL=" + clone, "WAYBILL_PROGRAM=" + harness.Binary(t)}}
}

func (p *nodeProject) shell(script string, env ...string) *exec.Cmd {
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = p.dir
	npm := []string{"npm_config_prefer_offline=true", "npm_config_audit=false", "npm_config_fund=false", "npm_config_update_notifier=false"}
	cmd.Env = slices.Concat(os.Environ(), npm, p.env, env)
	return cmd
}

// start runs a command until the test ends. It bypasses npx, which does not pass a signal on to its command.
func (p *nodeProject) start(t *testing.T, command string, env ...string) *harness.Process {
	t.Helper()
	return harness.Program(t, "node", p.shell("exec "+strings.Replace(command, "npx ", "node_modules/.bin/", 1), env...))
}

func codeBlocks(t *testing.T, markdown []byte, want int) []string {
	t.Helper()
	var blocks []string
	for _, match := range regexp.MustCompile("(?s)```(?:sh|ts)\n(.*?)```").FindAllSubmatch(markdown, -1) {
		blocks = append(blocks, string(match[1]))
	}
	if len(blocks) != want {
		t.Fatalf("got %d code blocks in the README, want %d", len(blocks), want)
	}
	return blocks
}

func readFiles(t *testing.T, dir string, names ...string) map[string][]byte {
	t.Helper()
	files := map[string][]byte{}
	for _, name := range names {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		files[name] = text
	}
	return files
}

// The files start their own meshes with the SDK's test helper.
func TestTypeScript_ClientAndWorkerPassMeshTests(t *testing.T) {
	t.Parallel()
	dir := filepath.Dir(harness.TypeScript(t, typescriptDriverSource))
	for _, file := range []string{"app", "client", "handlers", "late", "job-ends", "manage", "runs", "worker"} {
		t.Run(file, func(t *testing.T) {
			t.Parallel()
			node := exec.CommandContext(t.Context(), "node", "--test", file+".mesh.js")
			node.Dir, node.Env = dir, append(os.Environ(), "WAYBILL_PROGRAM="+harness.Binary(t))
			runToEnd(t, node)
		})
	}
}

// The test is not parallel: it compiles the SDK, which takes minutes on cores that it shares with other tests.
func TestTypeScript_QuickStartRunsInNewProject(t *testing.T) {
	blocks := codeBlocks(t, harness.TypeScriptSources(t)["README.md"], 4)
	files := readFiles(t, "testdata/hosts", "app.cts", "check.mjs", "jest.test.cjs")
	files["package.json"], files["jobs.mts"], files["main.mts"] = []byte("{}"), []byte(blocks[1]), []byte(blocks[2])
	p := newNodeProject(t, "project", files)
	commands := strings.Split(blocks[3], "\n")
	runToEnd(t, p.shell(blocks[0]+commands[0]))

	m := harness.Start(t)
	worker := p.start(t, strings.TrimSuffix(commands[1], " &"), "WAYBILL_NATS="+m.URL)
	main := p.start(t, commands[2], "WAYBILL_NATS="+m.URL)
	main.AwaitOutput(regexp.MustCompile(`a\.png has 640 pixels per row\nthe text has 3 words`))
	if code := main.Exit(harness.Timeout); code != 0 {
		t.Errorf("got exit code %d, want 0:\n%s", code, main.Output())
	}
	stopProgram(t, worker)
	if n := m.Stats()["registry"].Gauges["workers"]; n != 0 {
		t.Errorf("got %v registered workers after the exit, want 0", n)
	}
	checkNodeHosts(t, p)
}

// checkNodeHosts uses the installed archive in the ways that the quick start, an ES module, does not.
func checkNodeHosts(t *testing.T, p *nodeProject) {
	t.Helper()
	tools := filepath.Join(harness.NodeModules(t, "@arethetypeswrong/cli@0.18.6", "esbuild@0.28.2", "jest@30.5.2"), "node_modules", ".bin")
	runToEnd(t, p.shell(`"$TOOLS/attw" --no-definitely-typed ./*.tgz`, "TOOLS="+tools))
	for output, build := range map[string]string{
		"./app.cjs":    "npx tsc --strict --target es2022 --lib es2023,dom --types node --module commonjs app.cts",
		"./bundle.cjs": `"$TOOLS/esbuild" app.cts --bundle --minify --platform=node --outfile=bundle.cjs`,
	} {
		runToEnd(t, p.shell(build, "TOOLS="+tools))
		address := "WAYBILL_NATS=" + harness.Start(t).URL
		worker := p.start(t, "npx waybill-worker --concurrency 1 "+output, address)
		worker.AwaitOutput(regexp.MustCompile("worker is ready"))
		runToEnd(t, p.shell("node check.mjs "+output, address))
		stopProgram(t, worker)
	}
	// Jest has its own module loader, which cannot require an ES module without an experimental flag of Node.js.
	runToEnd(t, p.shell(`"$TOOLS/jest" --runInBand jest.test.cjs`, "TOOLS="+tools))
}

// Like the quick start, this test compiles the SDK and is not parallel.
func TestExample_ExpressServiceFollowsReports(t *testing.T) {
	files := readFiles(t, repo.Path("examples/express"), "README.md", "package.json", "jobs.js", "jobs.test.js", "server.js")
	blocks := codeBlocks(t, files["README.md"], 3)
	p := newNodeProject(t, "examples/express", files)
	runToEnd(t, p.shell(blocks[0]))
	commands, address := strings.Split(blocks[1], "\n"), "WAYBILL_NATS="+harness.Start(t).URL
	server := p.start(t, commands[1], address, "PORT=0")
	reports := server.AwaitOutput(regexp.MustCompile(`listening on (\S+)\n`))[1] + "/reports"
	call := func(method, path, body string, want int) string {
		request, _ := http.NewRequestWithContext(t.Context(), method, reports+path, strings.NewReader(body))
		request.Header.Set("Content-Type", "application/json")
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		text, _ := io.ReadAll(response.Body)
		if response.StatusCode != want {
			t.Fatalf("%s %s: got %d %s, want %d", method, path, response.StatusCode, text, want)
		}
		return string(text)
	}

	input := regexp.MustCompile(`-d '(.*)'`).FindStringSubmatch(blocks[2])[1]
	var kept, cancelled struct{ ID string }
	decode(t, []byte(call(http.MethodPost, "", input, http.StatusAccepted)), &kept)
	decode(t, []byte(call(http.MethodPost, "", input, http.StatusAccepted)), &cancelled)
	call(http.MethodPost, "", `{"text": 7}`, http.StatusBadRequest)
	call(http.MethodDelete, "/"+cancelled.ID, "", http.StatusOK)
	worker := p.start(t, commands[2], address)
	harness.Await(t, "the report's result", func() bool {
		return call(http.MethodGet, "/"+kept.ID, "", http.StatusOK) == `{"state":"succeeded","words":[["to",2],["be",2]]}`
	})
	if got := call(http.MethodGet, "/"+cancelled.ID, "", http.StatusOK); got != `{"state":"cancelled"}` {
		t.Errorf("got the report %s, want a cancelled one", got)
	}
	call(http.MethodDelete, "/"+kept.ID, "", http.StatusConflict)
	stopProgram(t, worker)
	stopProgram(t, server)
}
