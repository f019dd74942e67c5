// Package trace_test checks the traces that a mesh exports to a test OTLP collector.
package trace_test

import (
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
