//go:build integration

package pulsar_test

import (
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker/pulsar"
	"github.com/waybill-mq/waybill/test/brokers/conformance"
	"github.com/waybill-mq/waybill/test/brokers/live"
)

func TestLargeHeadOfLine(t *testing.T) {
	conformance.RunLargeHeadOfLine(t, pulsar.Name, pulsar.Capabilities, func() string {
		server := live.SharedPulsar(t)
		return "adapter: " + brokerConfig(server.URL(), server, server.Namespace(t), 1, "native")
	})
}
