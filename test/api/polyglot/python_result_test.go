//go:build integration

package polyglot_test

import (
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

func TestPython_ReportsStatusAndResults(t *testing.T) {
	t.Parallel()
	cmd := harness.PythonSDK(t, "testdata/python_results.py")
	cmd.Env = append(cmd.Env, "WAYBILL_NATS="+harness.Start(t).URL)
	runToEnd(t, cmd)
}
