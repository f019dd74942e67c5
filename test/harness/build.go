package harness

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/test/harness/repo"
	"github.com/waybill-mq/waybill/tools/toolcache"
)

const (
	module  = "github.com/waybill-mq/waybill/"
	program = module + "cmd/waybill"
)

// These environment variables make a suite test parts of another version. The skew suite sets them for the
// baseline's copy of this package, so their names must not change.
const (
	ProgramVariable = "WAYBILL_TEST_PROGRAM" // the path of the waybill program of Current
	SDKsVariable    = "WAYBILL_TEST_SDKS"    // the directory that replaces sdk/
)

// Build is one version of the programs. Each program is compiled when a test first uses it.
//
// The harness passes the same flags to every Build. A flag that the baseline lacks therefore belongs in
// the arguments of the tests that need it, not in the harness.
type Build struct {
	// Version is the version that the programs report.
	Version string

	source string   // the root of the source tree; "" for the working tree
	flags  []string // for go build

	mu   sync.Mutex
	dirs map[string]string // the directory of each compiled program, by import path
}

// Current is the working tree. It is built with the race detector if the tests are, unless WithoutRace
// was called. Other builds never are.
var Current = &Build{Version: "dev"}

// Binary returns the path of the working tree's waybill program, building it if necessary.
func Binary(t testing.TB) string {
	t.Helper()
	return Current.Binary(t)
}

// ServiceBinary is like Binary for a standalone service program.
func ServiceBinary(t testing.TB, service string) string {
	t.Helper()
	return Current.ServiceBinary(t, service)
}

// Binary returns the path of the waybill program, building it if necessary.
func (b *Build) Binary(t testing.TB) string {
	t.Helper()
	if path := os.Getenv(ProgramVariable); path != "" && b == Current {
		return path
	}
	return filepath.Join(b.compile(t, nil, program), "waybill")
}

// ServiceBinary is like Binary for a standalone service program.
func (b *Build) ServiceBinary(t testing.TB, service string) string {
	t.Helper()
	programs := make([]string, 0, len(Services))
	for _, service := range Services {
		programs = append(programs, module+"services/"+service+"/cmd/waybill-"+service)
	}
	return filepath.Join(b.compile(t, nil, programs...), "waybill-"+service)
}

// compile returns a directory that holds the programs, and builds them on the first call.
func (b *Build) compile(t testing.TB, flags []string, programs ...string) string {
	t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.dirs[programs[0]] == "" {
		dir, err := b.build(flags, programs)
		if err != nil {
			t.Fatal(err)
		}
		if b.dirs == nil {
			b.dirs = make(map[string]string)
		}
		b.dirs[programs[0]] = dir
	}
	return b.dirs[programs[0]]
}

// build builds programs in a cache directory that all test packages share. It hard-links them
// into a private directory, so that a rebuild by another package does not affect running tests.
// removeBuilt deletes the private directory.
func (b *Build) build(flags, programs []string) (dir string, err error) {
	name := b.Version
	if b == Current && racePrograms {
		name, flags = name+"-race", append(flags, "-race")
	}
	cache, err := toolcache.Dir()
	if err != nil {
		return "", err
	}
	// Checkouts can share the directory, because go build replaces a program whose inputs differ.
	shared := filepath.Join(cache, "programs", name)
	if err := os.MkdirAll(shared, 0o755); err != nil {
		return "", err
	}
	lock, err := toolcache.Lock(filepath.Join(shared, "lock"))
	if err != nil {
		return "", err
	}
	defer lock.Close()
	var run string
	if b == Current {
		run = os.Getenv(runVariable)
	}
	if err := buildOncePerRun(run, shared, programs, func() error { return b.runGoBuild(shared, flags, programs) }); err != nil {
		return "", err
	}
	if dir, err = newPrivateDir(shared); err != nil {
		return "", err
	}
	for _, p := range programs {
		if err := os.Link(filepath.Join(shared, filepath.Base(p)), filepath.Join(dir, filepath.Base(p))); err != nil {
			return "", err
		}
	}
	return dir, nil
}

func (b *Build) runGoBuild(dir string, flags, programs []string) error {
	args := []string{"build", "-buildvcs=false", "-ldflags=-s -w -X main.version=" + b.Version, "-o", dir + string(filepath.Separator)}
	cmd := exec.Command("go", slices.Concat(args, b.flags, flags, programs)...)
	if b.source != "" {
		cmd.Dir, cmd.Env = b.source, environment("GOWORK="+filepath.Join(b.source, "go.work"), "PWD="+b.source)
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("building version %s of %v: %w\n%s", b.Version, programs, err, out)
	}
	return nil
}

// sdkDir returns the directory of the Python or TypeScript SDK under test.
func sdkDir(t testing.TB, language string) string {
	t.Helper()
	return filepath.Join(cmp.Or(os.Getenv(SDKsVariable), repo.Path("sdk")), language)
}

var (
	privateMu   sync.Mutex
	privateDirs []string
)

func newPrivateDir(parent string) (string, error) {
	dir, err := os.MkdirTemp(parent, "run-")
	if err != nil {
		return "", err
	}
	privateMu.Lock()
	defer privateMu.Unlock()
	privateDirs = append(privateDirs, dir)
	return dir, nil
}

func removeBuilt() (err error) {
	privateMu.Lock()
	defer privateMu.Unlock()
	for _, dir := range privateDirs {
		err = errors.Join(err, os.RemoveAll(dir))
	}
	return err
}
