package meshtest

import (
	"flag"
	"strconv"
	"testing"

	"go.uber.org/goleak"
)

// parallel is the default number of concurrent tests. It can exceed the number of CPUs because the
// tests mostly wait.
const parallel = 6

// Main calls SetParallelism, runs a package's tests and fails if a goroutine leaks.
func Main(m *testing.M) {
	SetParallelism()
	goleak.VerifyTestMain(m)
}

// SetParallelism changes the default of -test.parallel to a fixed value that does not depend on the
// number of CPUs. Call it before m.Run.
func SetParallelism() {
	flag.Parse()
	isSet := false
	flag.Visit(func(f *flag.Flag) { isSet = isSet || f.Name == "test.parallel" })
	if !isSet {
		_ = flag.Set("test.parallel", strconv.Itoa(parallel)) // cannot fail for an integer
	}
}
