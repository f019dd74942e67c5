//go:build integration

// Package scale_test measures how the mesh scales with many queues, large backlogs, stalled
// topic subscribers and a full disk.
//
// By default the tests are small and check only correctness. With WAYBILL_SOAK they run at full
// size and also enforce memory and time limits. The disk tests need Linux with unprivileged user
// namespaces, but not root.
package scale_test

import (
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) {
	harness.WithoutRace() // the race detector distorts memory use and timing
	harness.Main(m)
}
