// Package drivers lists the drivers in this build and creates brokers from their configuration.
package drivers

import (
	"encoding/json"
	"log/slog"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/security/secretref"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/artemis"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/pulsar"
	"github.com/waybill-mq/waybill/services/router/broker/rabbitmq"
	"github.com/waybill-mq/waybill/services/router/broker/redis"
	"github.com/waybill-mq/waybill/services/router/broker/remote"
)

// All returns the adapters in this build. To register a driver, add its Adapter here.
func All() []driver.Adapter {
	return []driver.Adapter{
		rabbitmq.Adapter,
		artemis.Adapter,
		pulsar.Adapter,
		redis.Adapter,
	}
}

// WithSecrets returns a function that creates a broker without connecting to it, or returns
// UNSUPPORTED if this build does not have its adapter. The function resolves the secret references
// in the broker's URLs, and lets the driver resolve them again for each login. dir is the directory
// of secret files, or empty if there is none.
func WithSecrets(dir string) func(wire.PlacedBroker, *slog.Logger) (broker.Remote, error) {
	return func(b wire.PlacedBroker, log *slog.Logger) (broker.Remote, error) {
		resolve := func() (json.RawMessage, error) { return config.ResolveSecrets(b.Adapter, secretref.ForBrokers(dir)) }
		options, err := resolve()
		if err != nil {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "broker %s, %s", b.Name, protocol.AsError(err).Message)
		}
		c := driver.Config{ID: b.ID, Name: b.Name, Options: options, Logger: log}
		if secretref.Contains(string(b.Adapter.Config)) {
			c.Reload = resolve
		}
		return newBroker(config.DriverName(b.Adapter), c)
	}
}

func newBroker(name string, c driver.Config) (broker.Remote, error) {
	for _, adapter := range All() {
		if adapter.Name != name {
			continue
		}
		d, err := adapter.New(c)
		if err != nil {
			return nil, err
		}
		return remote.New(d, c.Logger), nil
	}
	return nil, protocol.Errorf(protocol.CodeUnsupported, "adapter %.64q is not supported by this router: upgrade the routers (waybill broker capabilities lists the supported adapters)", name)
}
