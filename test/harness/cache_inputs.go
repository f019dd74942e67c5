//go:build !uncached

package harness

// These imports make a change to the programs invalidate the results that go test has cached. They also
// triple the time to link a test binary, so the Makefile, which never uses cached results, omits them
// with the build tag "uncached".
import (
	_ "github.com/waybill-mq/waybill/internal/daemon" // the standalone services
)
