//go:build integration

package scale_test

import (
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/test/brokers/conformance"
)

func TestLargeHeadOfLine(t *testing.T) {
	conformance.RunLargeHeadOfLine(t, builtin.Name, builtin.Capabilities, nil)
}
