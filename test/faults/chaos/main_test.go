// Package chaos_test kills and pauses meshes under load and checks that no message is lost,
// duplicated or misrouted.
package chaos_test

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/waybill-mq/waybill/test/harness"
)

// A NATS server that is stopped while creating a stream leaks the goroutines of that stream's
// store.
func TestMain(m *testing.M) {
	harness.Main(m,
		goleak.IgnoreAnyFunction("github.com/nats-io/nats-server/v2/server.(*fileStore).flushStreamStateLoop"),
		goleak.IgnoreAnyFunction("github.com/nats-io/nats-server/v2/server/ats.Register.func1"),
	)
}
