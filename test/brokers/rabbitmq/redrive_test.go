//go:build integration

package rabbitmq_test

import (
	"fmt"
	"testing"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestRedriveTask_SurvivesDLQKills(t *testing.T) {
	t.Parallel()
	harness.CheckRemoteRedrive(t, fmt.Sprintf("{name: rabbitmq, config: {amqp_url: %q}}", live.SharedRabbitMQ(t).VirtualHost(t)))
}
