package harness

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
)

// ClockVariable names the environment variable that gives a program of WithSettableClock the File of its Clock.
const ClockVariable = "WAYBILL_TEST_CLOCK"

// clockSource is added to package time.
const clockSource = `package time

import (
	"sync/atomic"
	"syscall"
)

var wallOffset atomic.Int64

func init() {
	file, _ := syscall.Getenv("` + ClockVariable + `")
	read := func() {
		text, _ := readFile(file)
		if seconds, err := atoi(text); err == nil && len(text) > 0 {
			wallOffset.Store(int64(seconds))
		}
	}
	read()
	go func() {
		for file != "" {
			Sleep(50 * Millisecond)
			read()
		}
	}()
}
`

// WithSettableClock returns a build whose system time, including that of NATS, follows a Clock. Its monotonic clock is
// unaffected. It patches the standard library, so the first build takes minutes.
func WithSettableClock(t testing.TB) *Build {
	t.Helper()
	root, err := exec.Command("go", "env", "GOROOT").Output()
	must(t, err)
	original, patched := filepath.Join(strings.TrimSpace(string(root)), "src", "time"), t.TempDir()
	text, err := os.ReadFile(filepath.Join(original, "time.go"))
	must(t, err)
	const reading = "sec, nsec, mono := runtimeNow()\n"
	before, after, found := strings.Cut(string(text), reading)
	if !found {
		t.Fatalf("got no %q in time.Now: adapt the patch to this version of Go", reading)
	}
	files := map[string]string{}
	for name, source := range map[string]string{"time.go": before + reading + "sec += wallOffset.Load()\n" + after, "offset.go": clockSource} {
		files[filepath.Join(original, name)] = filepath.Join(patched, name)
		must(t, os.WriteFile(filepath.Join(patched, name), []byte(source), 0o644))
	}
	return &Build{Version: "settable-clock", flags: []string{overlayFlag(t, files)}}
}

// Clock is the system clock of the processes that have its File in ClockVariable.
type Clock struct {
	File string

	t testing.TB
}

// NewClock returns a clock that shows the machine's time.
func NewClock(t testing.TB) *Clock {
	t.Helper()
	return &Clock{File: filepath.Join(t.TempDir(), "clock"), t: t}
}

// Set puts the clock ahead of the machine's time by whole seconds. It takes effect within 50 ms.
func (c *Clock) Set(offset time.Duration) {
	c.t.Helper()
	must(c.t, os.WriteFile(c.File, strconv.AppendInt(nil, int64(offset/time.Second), 10), 0o644))
}
