//go:build integration

package artemis_test

import (
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker/artemis"
	"github.com/waybill-mq/waybill/test/brokers/conformance"
	"github.com/waybill-mq/waybill/test/brokers/live"
)

func TestLargeHeadOfLine(t *testing.T) {
	conformance.RunLargeHeadOfLine(t, artemis.Name, artemis.Capabilities, func() string {
		// Artemis underestimates the memory of these messages. At the default limit, half the heap, they fill the heap.
		server := live.StartArtemis(t, "globalMaxSize=64000000")
		return "adapter: {name: artemis, config: {url: '" + server.URL() + "'}}"
	})
}
