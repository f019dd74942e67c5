package harness

import (
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// OnRabbitMQ returns the `waybill up` arguments that place all queues on the RabbitMQ broker at an
// AMQP URL. The config lines are added to the adapter's configuration.
func OnRabbitMQ(t testing.TB, url string, config ...string) []string {
	t.Helper()
	lines := append([]string{"amqp_url: " + url}, config...)
	return []string{"--config", WriteConfig(t, "adapter:\n  name: rabbitmq\n  config:\n    "+strings.Join(lines, "\n    ")+"\n")}
}

// rabbitMQQueueTimeout is how long RabbitMQ waits for a queue's counts before it reports them as zero.
const rabbitMQQueueTimeout = 250 * time.Millisecond

// RabbitMQDepth returns the number of ready messages in a queue. A zero that arrives after rabbitMQQueueTimeout means
// that the depth is unknown, so RabbitMQDepth waits for a conclusive reply.
func RabbitMQDepth(t testing.TB, ch *amqp.Channel, queue string) (depth int, err error) {
	t.Helper()
	Await(t, "RabbitMQ to report the depth of "+queue, func() bool {
		var q amqp.Queue
		began := time.Now()
		q, err = ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		depth = q.Messages
		return err != nil || depth > 0 || time.Since(began) < rabbitMQQueueTimeout
	})
	return depth, err
}
