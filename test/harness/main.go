// Package harness runs a mesh in child processes, as users do. Tests can kill it, cut its
// connections, restart it on the same data and inspect the result.
package harness

import (
	"fmt"
	"os"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
)

// Timeout keeps a failing test from hanging. No operation is expected to take this long.
const Timeout = 3 * time.Minute

// Main runs a package's tests and fails if a goroutine leaks that the options do not allow. In a
// child process started by StartWorker, it runs the worker instead.
func Main(m *testing.M, allowed ...goleak.Option) {
	if spec := os.Getenv(workerEnv); spec != "" {
		os.Exit(workerMain(spec))
	}
	if err := os.Setenv("GORACE", os.Getenv("GORACE")+" atexit_sleep_ms=0"); err != nil { // otherwise race builds sleep for a second before exiting
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	meshtest.SetParallelism()
	code := m.Run()
	if err := removeBuilt(); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	if err := goleak.Find(allowed...); err != nil && code == 0 {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}
