//go:build integration

package chaos_test

import (
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

func TestRedriveTask_SurvivesDLQKills(t *testing.T) {
	t.Parallel()
	n := 3_000
	if harness.Soak(t) > 0 {
		n = 100_000
	}
	if duplicates := harness.StartSeparate(t, map[string]int{"dlq": 2}).CheckRedriveAcrossKills("redrive", n); duplicates > 0 {
		t.Errorf("got %d duplicate deliveries, want none", duplicates)
	}
}
