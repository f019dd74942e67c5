package harness

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/tools/toolcache"
)

// Python returns the interpreter of a virtual environment with the given packages (NAME==VERSION).
// The environment is created once, in the user's cache directory. The test fails if it cannot be
// created.
func Python(t testing.TB, packages ...string) string {
	t.Helper()
	return virtualEnvironment(t, "python3", packages)
}

// Python312 is like Python, but uses Python 3.12 or later. If PATH has none, micromamba or else uv installs it.
func Python312(t testing.TB, packages ...string) string {
	t.Helper()
	for _, name := range []string{"python3", "python3.12", "python3.13", "python3.14"} {
		if exec.Command(name, "-c", "import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 12))").Run() == nil {
			return virtualEnvironment(t, name, packages)
		}
	}
	dir := installed(t, "interpreter", []string{"python=3.12"}, func(dir string) error {
		if _, err := exec.LookPath("micromamba"); err != nil {
			return runAll(exec.Command("uv", "venv", "--python", "3.12", dir))
		}
		return runAll(exec.Command("micromamba", "create", "--yes", "--quiet", "--prefix", dir, "--channel", "conda-forge", "python=3.12"))
	})
	return virtualEnvironment(t, filepath.Join(dir, "bin", "python3.12"), packages)
}

func virtualEnvironment(t testing.TB, interpreter string, packages []string) string {
	t.Helper()
	dir := installed(t, "python", packages, func(dir string) error {
		if exec.Command(interpreter, "-c", "import ensurepip, venv").Run() != nil {
			if err := aptInstall("python3", "python3-venv"); err != nil {
				return err
			}
		}
		return runAll(
			exec.Command(interpreter, "-m", "venv", dir),
			exec.Command(filepath.Join(dir, "bin", "python"), slices.Concat([]string{"-m", "pip", "install", "--quiet", "--disable-pip-version-check"}, packages)...),
		)
	})
	return filepath.Join(dir, "bin", "python")
}

// NodeModules returns a directory whose node_modules contains the given packages (NAME@VERSION) and
// their dependencies. Install scripts are not run. The directory is created once, in the user's
// cache directory.
func NodeModules(t testing.TB, packages ...string) string {
	t.Helper()
	return installed(t, "node", packages, func(dir string) error {
		if err := installMissingCommands(map[string]string{"node": "nodejs", "npm": "npm"}); err != nil {
			return err
		}
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
		install := exec.Command("npm", slices.Concat([]string{"install", "--ignore-scripts", "--no-audit", "--no-fund", "--no-save", "--prefix", dir}, packages)...)
		return runAll(install)
	})
}

// Chromium returns the path of the Chromium browser. If it is not in PATH, Debian's package is installed.
func Chromium(t testing.TB) string {
	t.Helper()
	if path, err := exec.LookPath("chromium"); err == nil {
		return path
	}
	// Other suites may be installing packages, so wait for the package manager's lock.
	if err := aptInstall("-o", "DPkg::Lock::Timeout=600", "chromium", "fonts-dejavu-core"); err != nil {
		t.Fatalf("failed to install chromium, which this test needs; install it yourself and put it in PATH: %v", err)
	}
	return "/usr/bin/chromium"
}

// installed returns a cache directory that fill has populated. Only the first process on the
// machine that needs the directory calls fill.
func installed(t testing.TB, kind string, packages []string, fill func(dir string) error) string {
	t.Helper()
	dir, err := toolcache.Install(kind, packages, fill)
	if err != nil {
		t.Fatalf("failed to install %s with %s, which this test needs: %v", kind, strings.Join(packages, ", "), err)
	}
	return dir
}

// installMissingCommands installs the package of each command that is not in PATH.
func installMissingCommands(packageOf map[string]string) error {
	var missing []string
	for command, name := range packageOf {
		if _, err := exec.LookPath(command); err != nil {
			missing = append(missing, name)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	return aptInstall(missing...)
}

// aptInstall installs Debian packages.
func aptInstall(packages ...string) error {
	update := exec.Command("apt-get", "update", "-qq")
	install := exec.Command("apt-get", slices.Concat([]string{"install", "-y", "-qq", "--no-install-recommends"}, packages)...)
	update.Env = environment("DEBIAN_FRONTEND=noninteractive")
	install.Env = update.Env
	return runAll(update, install)
}

func runAll(all ...*exec.Cmd) error {
	for _, cmd := range all {
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w\n%s", strings.Join(cmd.Args, " "), err, out)
		}
	}
	return nil
}

// Program starts a command and kills it when the test ends.
func Program(t testing.TB, name string, cmd *exec.Cmd) *Process {
	t.Helper()
	return spawn(t, name, cmd, nil)
}

// ProgramWithStdout is like Program, but writes the standard output to stdout. Unlike Process.Output,
// that never omits anything.
func ProgramWithStdout(t testing.TB, name string, cmd *exec.Cmd, stdout io.Writer) *Process {
	t.Helper()
	return spawn(t, name, cmd, stdout)
}

// Promtool returns the path of Prometheus's promtool.
func Promtool(t testing.TB) string {
	t.Helper()
	return filepath.Join(filepath.Dir(Prometheus(t)), "promtool")
}

// Prometheus returns the path of the Prometheus server. The Debian package is extracted once into the
// user's cache directory. It is not installed, because that would start a system service.
func Prometheus(t testing.TB) string {
	t.Helper()
	dir := installed(t, "promtool", []string{"prometheus"}, func(dir string) error {
		if err := runAll(exec.Command("apt-get", "update", "-qq")); err != nil {
			return err
		}
		return extractPackages(dir, "prometheus")
	})
	return filepath.Join(dir, "usr", "bin", "prometheus")
}

// extractPackages downloads Debian packages and extracts them into dir, without running their scripts.
func extractPackages(dir string, packages ...string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	download := exec.Command("apt-get", append([]string{"download", "-qq"}, packages...)...)
	download.Dir = dir
	if err := runAll(download); err != nil {
		return err
	}
	files, err := filepath.Glob(filepath.Join(dir, "*.deb"))
	for _, file := range files {
		err = errors.Join(err, runAll(exec.Command("dpkg", "-x", file, dir)))
	}
	return err
}

// CondaProgram returns the path of a command. If it is not in PATH, micromamba installs the
// conda-forge package (NAME=VERSION) once, into the user's cache directory.
func CondaProgram(t testing.TB, command, condaPackage string) string {
	t.Helper()
	path, err := toolcache.Program{Command: command, Conda: condaPackage}.Path(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return path
}
