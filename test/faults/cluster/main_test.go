//go:build integration

// Package cluster_test runs clusters of several processes and checks how they form, fail over, are
// operated and are backed up.
package cluster_test

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/waybill-mq/waybill/test/harness"
)

// An in-process NATS server that is stopped while creating a stream leaks the goroutines of that
// stream's store.
func TestMain(m *testing.M) {
	harness.Main(m,
		goleak.IgnoreAnyFunction("github.com/nats-io/nats-server/v2/server.(*fileStore).flushStreamStateLoop"),
		goleak.IgnoreAnyFunction("github.com/nats-io/nats-server/v2/server/ats.Register.func1"),
	)
}
