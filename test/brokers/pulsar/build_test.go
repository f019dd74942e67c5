//go:build integration

package pulsar_test

import (
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

// The error must name the missing driver.
func TestBuild_WithoutDriverFailsToStart(t *testing.T) {
	t.Parallel()
	harness.CheckBuildWithout(t, "pulsar")
}
