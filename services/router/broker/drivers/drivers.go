// Package drivers lists the drivers in this build and creates brokers from their configuration.
package drivers

import (
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/artemis"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/pulsar"
	"github.com/waybill-mq/waybill/services/router/broker/rabbitmq"
	"github.com/waybill-mq/waybill/services/router/broker/redis"
)

// adapter is a kind of remote broker. Each adapter also has a row in the adapter table of
// internal/config, which defines its configuration keys.
type adapter struct {
	kind         string
	capabilities driver.Capabilities
	// newBroker creates a broker from a validated configuration. The broker uses its id in ledger
	// metadata and its name in messages. It does not connect until Open is called.
	newBroker func(b protocol.PlacedBroker, log *slog.Logger) (broker.Remote, error)
}

// adapters lists the adapters that this build supports.
var adapters = []adapter{
	{rabbitmq.Name, rabbitmq.Capabilities, newRabbitMQ},
	{artemis.Name, artemis.Capabilities, newArtemis},
	{pulsar.Name, pulsar.Capabilities, newPulsar},
	{redis.Name, redis.Capabilities, newRedis},
}

func newRabbitMQ(b protocol.PlacedBroker, log *slog.Logger) (broker.Remote, error) {
	c, _ := config.RabbitMQOf(b.Adapter)
	return rabbitmq.New(rabbitmq.Options{
		Name: b.ID, DisplayName: b.Name, URL: c.AMQPURL, CAFile: config.CAFileOf(b.Adapter), Prefix: c.Prefix, MaxAttempts: c.MaxAttempts, PrefetchCount: c.PrefetchCount, FIFO: c.FIFO(), PriorityField: c.PriorityField, MeshDelay: config.IsMeshDelay(b.Adapter), Logger: log,
	})
}

func newArtemis(b protocol.PlacedBroker, log *slog.Logger) (broker.Remote, error) {
	c, _ := config.ArtemisOf(b.Adapter)
	return artemis.New(artemis.Options{Name: b.ID, DisplayName: b.Name, URL: c.URL, CAFile: config.CAFileOf(b.Adapter), MeshDelay: config.IsMeshDelay(b.Adapter), Logger: log})
}

func newRedis(b protocol.PlacedBroker, log *slog.Logger) (broker.Remote, error) {
	c, _ := config.RedisOf(b.Adapter)
	return redis.New(redis.Options{Name: b.ID, DisplayName: b.Name, URL: c.URL, CAFile: config.CAFileOf(b.Adapter), Logger: log})
}

func newPulsar(b protocol.PlacedBroker, log *slog.Logger) (broker.Remote, error) {
	c, _ := config.PulsarOf(b.Adapter)
	return pulsar.New(pulsar.Options{
		Name: b.ID, DisplayName: b.Name, URL: c.URL, CAFile: config.CAFileOf(b.Adapter), AdminURL: c.AdminURL, Tenant: c.Tenant, Namespace: c.Namespace,
		RetryDelay: time.Duration(c.DelayMs) * time.Millisecond, MeshDelay: config.IsMeshDelay(b.Adapter), Logger: log,
	})
}

// New creates the broker for b's adapter. It returns UNSUPPORTED if this build does not have
// that adapter.
func New(b protocol.PlacedBroker, log *slog.Logger) (broker.Remote, error) {
	for _, k := range adapters {
		if k.kind == b.Adapter.Name {
			return k.newBroker(b, log)
		}
	}
	return nil, protocol.Errorf(protocol.CodeUnsupported, "adapter %.64q is not supported by this router: upgrade the routers (waybill broker capabilities lists the supported adapters)", b.Adapter.Name)
}

// All returns the adapters in this build.
func All() (all []driver.Adapter) {
	for _, k := range adapters {
		all = append(all, driver.Adapter{Name: k.kind, Capabilities: k.capabilities})
	}
	return all
}
