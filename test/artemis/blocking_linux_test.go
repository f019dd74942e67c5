//go:build integration

package artemis_test

import (
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker/artemis"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/conformance"
)

func TestLargeHeadOfLine(t *testing.T) {
	conformance.RunLargeHeadOfLine(t, artemis.Name, artemis.Capabilities, func() string {
		return "adapter: {name: artemis, config: {url: '" + live.SharedArtemis(t).URL() + "'}}"
	})
}
