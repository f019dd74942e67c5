package harness

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/test/harness/repo"
)

// LatestPython is the newest release of Python. The tests otherwise use the one in .python-version, because some of
// their libraries have no build for this one.
const LatestPython = "3.15"

// PythonSDKDependencies are the versions of the Python SDK's dependencies that the tests use.
var PythonSDKDependencies = []string{"nats-py==2.17.0", "nkeys==0.2.1", "opentelemetry-api==1.46.2", "pydantic==2.14.4"}

// Python returns the interpreter of a virtual environment with the given packages (NAME==VERSION), for the version of
// Python in .python-version. The environment is created once, in the user's cache directory. The test fails if it
// cannot be created.
func Python(t testing.TB, packages ...string) string {
	t.Helper()
	version, err := os.ReadFile(repo.Path(".python-version"))
	if err != nil {
		t.Fatal(err)
	}
	return PythonOfVersion(t, strings.TrimSpace(string(version)), packages...)
}

// PythonOfVersion is like Python, for a version such as "3.15". PATH must have its command, such as python3.15.
func PythonOfVersion(t testing.TB, version string, packages ...string) string {
	t.Helper()
	command := "python" + version
	dir := installed(t, command, packages, func(dir string) error {
		create := exec.Command(command, "-m", "venv", dir)
		create.Env = append(os.Environ(), "PYENV_VERSION="+version) // otherwise pyenv selects by the working directory
		if err := runAll(create); err != nil || len(packages) == 0 {
			return err
		}
		return runAll(exec.Command(filepath.Join(dir, "bin", "pip"), append([]string{"install", "--quiet", "--disable-pip-version-check"}, packages...)...))
	})
	return filepath.Join(dir, "bin", "python")
}

// pythonTools are the packages that the SDK's unit tests need.
var pythonTools = []string{"opentelemetry-sdk==1.46.2", "opentelemetry-exporter-otlp-proto-http==1.46.2", "hypothesis==6.179.0"}

// PythonSDK returns a command that runs Python with the given arguments. The interpreter can import the
// working tree's SDK, the OpenTelemetry SDK with its exporter, and Hypothesis. It keeps its caches outside the
// working tree.
func PythonSDK(t testing.TB, args ...string) *exec.Cmd {
	t.Helper()
	return PythonSDKWith(t, pythonTools, args...)
}

// LatestPythonSDK is like PythonSDK, but runs LatestPython.
func LatestPythonSDK(t testing.TB, args ...string) *exec.Cmd {
	t.Helper()
	return pythonSDKCommand(t, PythonOfVersion(t, LatestPython, slices.Concat(PythonSDKDependencies, pythonTools)...), args)
}

// PythonSDKWith is like PythonSDK, but the interpreter can import the SDK and the given packages (NAME==VERSION).
func PythonSDKWith(t testing.TB, packages []string, args ...string) *exec.Cmd {
	t.Helper()
	return pythonSDKCommand(t, Python(t, slices.Concat(PythonSDKDependencies, packages)...), args)
}

func pythonSDKCommand(t testing.TB, python string, args []string) *exec.Cmd {
	t.Helper()
	cache := filepath.Join(filepath.Dir(python), "..", "cache")
	cmd := exec.Command(python, args...)
	cmd.Env = append(os.Environ(), "PYTHONPATH="+filepath.Join(sdkDir(t, "python"), "src"),
		"PYTHONDONTWRITEBYTECODE=", "PYTHONPYCACHEPREFIX="+cache, "HYPOTHESIS_STORAGE_DIRECTORY="+filepath.Join(cache, "hypothesis"))
	return cmd
}
