//go:build integration

package rabbitmq_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestAddressList_FailsOver(t *testing.T) {
	t.Parallel()
	harness.ProxiedBroker{Kind: "rabbitmq", URLs: map[string]string{"amqp_url": live.SharedRabbitMQ(t).VirtualHost(t)}}.CheckFailover(t)
}

func TestPasswordFile_IsReadForEachLogin(t *testing.T) {
	t.Parallel()
	at := strings.Replace(live.SharedRabbitMQ(t).VirtualHost(t), ":guest@", ":{file:login}@", 1)
	harness.ProxiedBroker{Kind: "rabbitmq", URLs: map[string]string{"amqp_url": at}}.CheckRotation(t, "guest", "S3cret")
}
