package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	// These imports make a change to the programs invalidate cached test results.
	_ "github.com/waybill-mq/waybill/cmd/waybill/cli"
	_ "github.com/waybill-mq/waybill/internal/daemon"
	"github.com/waybill-mq/waybill/test/toolcache"
)

const (
	module  = "github.com/waybill-mq/waybill/"
	program = module + "cmd/waybill"
)

// Binary returns the path of the waybill program, building it if necessary. The build uses the race
// detector if the tests do, unless WithoutRace was called.
func Binary(t testing.TB) string {
	t.Helper()
	path, err := built()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

var (
	builtMu  sync.Mutex
	builtDir string
)

// ServiceBinary is like Binary for a standalone service program.
func ServiceBinary(t testing.TB, service string) string {
	t.Helper()
	dir, err := builtServices()
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, "waybill-"+service)
}

var built = sync.OnceValues(func() (string, error) {
	dir, err := build(program)
	return filepath.Join(dir, "waybill"), err
})

var builtServices = sync.OnceValues(func() (string, error) {
	programs := make([]string, 0, len(Services))
	for _, service := range Services {
		programs = append(programs, module+"services/"+service+"/cmd/waybill-"+service)
	}
	return build(programs...)
})

// build builds programs in a directory under bin that all test packages share. It hard-links them
// into a private directory, so that a rebuild by another package does not affect running tests.
// removeBuilt deletes the private directory.
func build(programs ...string) (dir string, err error) {
	builtMu.Lock()
	defer builtMu.Unlock()
	shared, err := sharedDir()
	if err != nil {
		return "", err
	}
	lock, err := toolcache.Lock(filepath.Join(shared, "lock"))
	if err != nil {
		return "", err
	}
	defer lock.Close()
	if builtDir == "" {
		if builtDir, err = os.MkdirTemp(shared, "run-"); err != nil {
			return "", err
		}
	}
	args := []string{"build", "-buildvcs=false", "-ldflags=-s -w", "-o", shared + string(filepath.Separator)}
	if racePrograms {
		args = append(args, "-race")
	}
	if out, err := exec.Command("go", append(args, programs...)...).CombinedOutput(); err != nil {
		return "", fmt.Errorf("building %v: %w\n%s", programs, err, out)
	}
	for _, p := range programs {
		if err := os.Link(filepath.Join(shared, filepath.Base(p)), filepath.Join(builtDir, filepath.Base(p))); err != nil {
			return "", err
		}
	}
	return builtDir, nil
}

// sharedDir returns the build directory shared by all test binaries. Race builds have their own.
func sharedDir() (string, error) {
	module, err := exec.Command("go", "env", "GOMOD").Output()
	if err != nil {
		return "", fmt.Errorf("failed to locate the test module: %w", err)
	}
	kind := "plain"
	if racePrograms {
		kind = "race"
	}
	dir := filepath.Join(filepath.Dir(strings.TrimSpace(string(module))), "..", "bin", "tests", kind)
	return dir, os.MkdirAll(dir, 0o755)
}

func removeBuilt() error {
	builtMu.Lock()
	defer builtMu.Unlock()
	if builtDir == "" {
		return nil
	}
	return os.RemoveAll(builtDir)
}
