package harness

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/tools/toolcache"
)

// minNodeVersion is the major version that sdk/typescript/package.json requires.
const minNodeVersion = 26

// NodeModules returns a directory whose node_modules contains the given packages (NAME@VERSION) and
// their dependencies. Install scripts are not run. The directory is created once, in the user's
// cache directory. The test fails if Node.js is missing or too old.
func NodeModules(t testing.TB, packages ...string) string {
	t.Helper()
	version, err := exec.CommandContext(t.Context(), "node", "--version").Output()
	major, _, _ := strings.Cut(strings.TrimPrefix(string(version), "v"), ".")
	number, _ := strconv.Atoi(major)
	if number < minNodeVersion {
		t.Fatalf("this test needs Node.js %d or later with npm in PATH; `node --version` returned %q and the error %v", minNodeVersion, version, err)
	}
	return installed(t, "node", packages, func(dir string) error {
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

// Systemd returns a directory into which Debian's systemd is extracted, with the libraries that systemd-analyze needs.
func Systemd(t testing.TB) string {
	t.Helper()
	packages := []string{"systemd", "libsystemd-shared", "libapparmor1", "libip4tc2", "libkmod2", "libseccomp2"}
	return installed(t, "systemd", packages, func(dir string) error {
		if err := runAll(exec.Command("apt-get", "update", "-qq")); err != nil {
			return err
		}
		return extractPackages(dir, packages...)
	})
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
