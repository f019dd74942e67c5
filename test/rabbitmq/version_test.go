//go:build integration

package rabbitmq_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
)

func TestServer_RunsSelectedMajorVersion(t *testing.T) {
	t.Parallel()
	p := &fixture{T: t, amqp: live.SharedRabbitMQ(t).VirtualHost(t)}
	version, _ := p.connection().Properties["version"].(string)
	t.Logf("RabbitMQ %s", version)
	if want := live.RabbitMQMajor(); !strings.HasPrefix(version, want+".") {
		t.Errorf("got RabbitMQ %q, want %s.x", version, want)
	}
}
