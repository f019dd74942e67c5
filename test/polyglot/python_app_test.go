//go:build integration

package polyglot_test

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

// pythonHosts are the frameworks, servers and tools of sdk/python/tests/integration.
var pythonHosts = []string{
	"django==6.1.4", "django-stubs==6.1.4", "psycopg[binary]==3.3.11", "gunicorn==27.0.1", "gevent==26.9.0", "uvicorn==0.58.0",
	"httpx==0.29.0", "pytest-django==4.14.0", "pytest==9.2.0", "mypy==2.5.0", "flit_core==3.12.0", "watchfiles==1.3.0",
	"opentelemetry-sdk==1.46.2", "opentelemetry-exporter-otlp-proto-http==1.46.1",
}

// The tests see only the package that was installed from its wheel, with its command and its pytest plugin.
func TestPython_WorksInRealApplications(t *testing.T) { //nolint:tparallel // each subtest starts many processes
	t.Parallel()
	python, dir := harness.Python312(t, slices.Concat(harness.PythonSDKDependencies, pythonHosts)...), t.TempDir()
	site, cache := filepath.Join(dir, "site"), filepath.Join(filepath.Dir(python), "..", "cache")
	host, port, _ := net.SplitHostPort(harness.StartPostgres(t).Address)
	env := append(os.Environ(), "PYTHONPATH="+site, "PATH="+filepath.Join(site, "bin")+":"+os.Getenv("PATH"),
		"PYTHONDONTWRITEBYTECODE=", "PYTHONPYCACHEPREFIX="+cache, "WAYBILL_PROGRAM="+harness.Binary(t),
		"PGHOST="+host, "PGPORT="+port, "PGUSER=postgres", "PGDATABASE=postgres", "PGPASSWORD="+harness.PostgresPassword)
	run := func(t *testing.T, args ...string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), python, append([]string{"-m"}, args...)...)
		cmd.Dir, cmd.Env = "../../sdk/python", env
		if output, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, output)
		}
	}
	run(t, "pip", "wheel", "--no-deps", "--no-index", "--no-build-isolation", "--wheel-dir", dir, ".")
	run(t, "pip", "install", "--no-deps", "--no-index", "--find-links", dir, "--target", site, "waybill")

	t.Run("types", func(t *testing.T) {
		mypy := []string{"mypy", "--python-version=3.12", "--cache-dir", filepath.Join(cache, "mypy")}
		run(t, append(mypy, "tests/typing_cases.py", "../../examples/ingest")...)
		run(t, append(mypy, "src/waybill")...)
	})
	for _, name := range []string{"app", "worker", "handlers", "hosts", "django", "shop", "examples"} {
		t.Run(name, func(t *testing.T) {
			run(t, "pytest", "-p", "no:cacheprovider", "-p", "no:django", "--tb=short", "tests/integration/test_"+name+".py")
		})
	}
}
