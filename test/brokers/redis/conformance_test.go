//go:build integration

package redis_test

import (
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker/drivertest"
	"github.com/waybill-mq/waybill/services/router/broker/redis"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
	"github.com/waybill-mq/waybill/test/brokers/conformance"
	"github.com/waybill-mq/waybill/test/brokers/live"
)

func TestConformance(t *testing.T) {
	server := live.SharedRedis(t)
	m := conformance.Start(t, conformance.Options{Config: conformance.Adapter(redis.Name, map[string]any{"redis_url": server.URL()})})
	target := m.Target(redis.Name, redis.Capabilities)
	target.Disconnect = func(t *testing.T) { server.CloseConnections(t) }
	brokertest.RunPubSub(t, target)
}

// TestDriver runs the shared broker driver tests directly against the Redis driver, without a mesh.
func TestDriver(t *testing.T) {
	drivertest.Run(t, drivertest.Options{Adapter: redis.Adapter, Config: map[string]any{"redis_url": live.SharedRedis(t).URL()}})
}
