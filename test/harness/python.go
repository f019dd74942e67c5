package harness

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
)

// PythonSDKDependencies are the versions of the Python SDK's dependencies that the tests use.
var PythonSDKDependencies = []string{"nats-py==2.17.0", "nkeys==0.2.1", "opentelemetry-api==1.46.2", "pydantic==2.14.4"}

// PythonSDK returns a command that runs Python with the given arguments. The interpreter can import the
// working tree's SDK, the OpenTelemetry SDK with its exporter, mypy, Hypothesis and Ruff. It keeps its caches
// outside the working tree.
func PythonSDK(t testing.TB, args ...string) *exec.Cmd {
	t.Helper()
	return PythonSDKWith(t, []string{
		"opentelemetry-sdk==1.46.2", "opentelemetry-exporter-otlp-proto-http==1.46.2", "mypy==2.5.0", "hypothesis==6.179.0", "ruff==0.17.8",
	}, args...)
}

// PythonSDKWith is like PythonSDK, but the interpreter can import the SDK and the given packages (NAME==VERSION).
func PythonSDKWith(t testing.TB, packages []string, args ...string) *exec.Cmd {
	t.Helper()
	python := Python(t, slices.Concat(PythonSDKDependencies, packages)...)
	cache := filepath.Join(filepath.Dir(python), "..", "cache")
	cmd := exec.Command(python, args...)
	cmd.Env = append(os.Environ(), "PYTHONPATH="+filepath.Join(sdkDir(t, "python"), "src"),
		"PYTHONDONTWRITEBYTECODE=", "PYTHONPYCACHEPREFIX="+cache, "MYPY_CACHE_DIR="+filepath.Join(cache, "mypy"),
		"HYPOTHESIS_STORAGE_DIRECTORY="+filepath.Join(cache, "hypothesis"), "RUFF_NO_CACHE=true")
	return cmd
}
