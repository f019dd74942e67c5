// Package trace_test checks the traces that a mesh exports to a test OTLP collector.
package trace_test

import (
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// Trace and span ids of the parent contexts in which the test runs commands.
const (
	appTrace      = "0af7651916cd43dd8448eb211c80319c"
	appSpan       = "b7ad6b7169203331"
	operatorTrace = "4bf92f3577b34da6a3ce929d0e0e4736"
	operatorSpan  = "00f067aa0ba902b7"
)

func parent(trace, span string) string { return "00-" + trace + "-" + span + "-01" }
