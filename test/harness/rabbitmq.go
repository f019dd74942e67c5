package harness

import (
	"strings"
	"testing"
)

// OnRabbitMQ returns the `waybill up` arguments that place all queues on the RabbitMQ broker at an
// AMQP URL. The config lines are added to the adapter's configuration.
func OnRabbitMQ(t testing.TB, amqp string, config ...string) []string {
	t.Helper()
	lines := append([]string{"amqp_url: " + amqp}, config...)
	return []string{"--config", WriteConfig(t, "adapter:\n  name: rabbitmq\n  config:\n    "+strings.Join(lines, "\n    ")+"\n")}
}
