//go:build integration

package rabbitmq_test

import (
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker/rabbitmq"
	"github.com/waybill-mq/waybill/test/brokers/conformance"
	"github.com/waybill-mq/waybill/test/brokers/live"
)

func TestLargeHeadOfLine(t *testing.T) {
	conformance.RunLargeHeadOfLine(t, rabbitmq.Name, rabbitmq.Capabilities, func() string {
		return "adapter: {name: rabbitmq, config: {amqp_url: '" + live.SharedRabbitMQ(t).VirtualHost(t) + "'}}"
	})
}
