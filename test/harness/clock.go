package harness

import (
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/test/harness/repo"
)

// ClockVariable names the environment variable that gives a program of WithSettableClock the File of its Clock.
const ClockVariable = "WAYBILL_TEST_CLOCK"

// WithSettableClock returns a build whose system time, including that of NATS, follows a Clock. Its monotonic clock is
// unaffected. It wraps the runtime's clock_gettime, because a patch of package time would recompile every dependency.
func WithSettableClock(t testing.TB) *Build {
	t.Helper()
	if platform := runtime.GOOS + "/" + runtime.GOARCH; platform != "linux/amd64" {
		t.Fatalf("got %s, but a settable clock needs linux/amd64", platform)
	}
	root := repo.Root()
	files := map[string]string{}
	for _, name := range []string{"settable_clock.go", "settable_clock.s"} {
		source := filepath.Join(root, "test", "harness", "testdata", "clock", name)
		files[filepath.Join(root, "cmd", "waybill", name)] = source
		for _, service := range Services {
			files[filepath.Join(root, "services", service, "cmd", "waybill-"+service, name)] = source
		}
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
