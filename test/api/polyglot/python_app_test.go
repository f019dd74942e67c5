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
	"github.com/waybill-mq/waybill/test/harness/repo"
	"github.com/waybill-mq/waybill/test/harness/seaweed"
)

// pythonHosts are the frameworks, servers and tools of sdk/python/tests/integration.
var pythonHosts = append([]string{
	"django==6.1.4", "gunicorn==27.0.1", "gevent==26.9.0", "uvicorn==0.59.1",
	"httpx==0.29.0", "pytest-django==4.14.0", "watchfiles==1.3.0",
	"opentelemetry-sdk==1.46.2", "opentelemetry-exporter-otlp-proto-http==1.46.2",
}, importPackages...)

// importPackages are those of examples/import and its test.
var importPackages = []string{"flask==3.1.3", "psycopg[binary]==3.3.11", "pytest==9.2.0", "flit_core==4.2.0"}

// crawlerPackages are those of examples/ingest and its test.
var crawlerPackages = []string{
	"boto3==1.45.14", "huggingface_hub==2.9.0", "numpy==2.6.0", "onnxruntime==1.32.0", "tokenizers==1.0.1",
	"pytest==9.2.0", "flit_core==4.2.0",
}

// installPythonSDK returns a function that runs a Python module in sdk/python. The module sees only the SDK that was
// installed from its wheel, with its command and its pytest plugin.
func installPythonSDK(t *testing.T, packages []string, variables ...string) func(t *testing.T, args ...string) {
	t.Helper()
	python, dir := harness.Python(t, slices.Concat(harness.PythonSDKDependencies, packages)...), t.TempDir()
	site, cache := filepath.Join(dir, "site"), filepath.Join(filepath.Dir(python), "..", "cache")
	env := append(slices.Concat(os.Environ(), variables), "PYTHONPATH="+site, "PATH="+filepath.Join(site, "bin")+":"+os.Getenv("PATH"),
		"PYTHONDONTWRITEBYTECODE=", "PYTHONPYCACHEPREFIX="+cache, "WAYBILL_PROGRAM="+harness.Binary(t),
		"PYTEST_ADDOPTS=-p no:cacheprovider --tb=short")
	run := func(t *testing.T, args ...string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), python, append([]string{"-m"}, args...)...)
		cmd.Dir, cmd.Env = repo.Path("sdk/python"), env
		if output, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, output)
		}
	}
	run(t, "pip", "wheel", "--no-deps", "--no-index", "--no-build-isolation", "--wheel-dir", dir, ".")
	run(t, "pip", "install", "--no-deps", "--no-index", "--find-links", dir, "--target", site, "waybill")
	return run
}

// startPostgres starts a server, and returns the environment variables that select it.
func startPostgres(t *testing.T) []string {
	t.Helper()
	host, port, _ := net.SplitHostPort(harness.StartPostgres(t).Address)
	return []string{"PGHOST=" + host, "PGPORT=" + port, "PGUSER=postgres", "PGDATABASE=postgres", "PGPASSWORD=" + harness.PostgresPassword}
}

func TestPython_WorksInRealApplications(t *testing.T) { //nolint:tparallel // each subtest starts many processes
	t.Parallel()
	run := installPythonSDK(t, pythonHosts, startPostgres(t)...)

	for _, name := range []string{"app", "runs", "late", "manage", "worker", "handlers", "hosts", "django", "shop", "import", "job_ends", "agent"} {
		t.Run(name, func(t *testing.T) {
			run(t, "pytest", "-p", "no:django", "tests/integration/test_"+name+".py")
		})
	}
}

// The first run downloads the model from Hugging Face.
func TestPython_CrawlsAndEmbedsSite(t *testing.T) {
	t.Parallel()
	run := installPythonSDK(t, crawlerPackages, append(seaweed.Start(t).Env(), "INGEST_BLOBS=s3://"+seaweed.Bucket+"/ingest")...)
	run(t, "pytest", "tests/integration/test_ingest.py")
}
