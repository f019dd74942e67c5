//go:build integration

package rabbitmq_test

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest"
	"github.com/waybill-mq/waybill/services/router/broker/rabbitmq"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
	"github.com/waybill-mq/waybill/test/brokers/conformance"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestConformance(t *testing.T) {
	t.Parallel()
	brokertest.Run(t, conformanceTarget(t, config.DelayNative, rabbitmq.Capabilities))
}

func TestConformance_MeshDelay(t *testing.T) {
	t.Parallel()
	conformance.RunMeshDelay(t, conformanceTarget(t, config.DelayMesh, rabbitmq.Capabilities.WithMeshDelay()))
}

// conformanceTarget starts a mesh on a new virtual host.
func conformanceTarget(t *testing.T, delay string, capabilities driver.Capabilities) brokertest.Target {
	t.Helper()
	server := live.SharedRabbitMQ(t)
	address := server.VirtualHost(t)
	return conformanceTargetOn(t, server, address, map[string]any{"amqp_url": address, "delay": delay}, capabilities)
}

// conformanceTargetOn starts a mesh with the adapter's options. The test itself reaches the same virtual host at address.
func conformanceTargetOn(t *testing.T, server *live.RabbitMQ, address string, options map[string]any, capabilities driver.Capabilities) brokertest.Target {
	t.Helper()
	m := conformance.Start(t, conformance.Options{Config: conformance.Adapter(rabbitmq.Name, options)})
	target := m.Target(rabbitmq.Name, capabilities)
	target.Disconnect = func(t *testing.T) { server.CloseConnections(t, address) }
	target.Put = func(t *testing.T, queue string, headers map[string]any, body []byte) {
		putAMQP(t, address, queue, headers, body)
	}
	return target
}

// putAMQP publishes directly to RabbitMQ, as an external producer does.
func putAMQP(t *testing.T, address, queue string, headers map[string]any, body []byte) {
	t.Helper()
	names, err := scope.NewAMQP("")
	if err != nil {
		t.Fatal(err)
	}
	name, err := scope.Ledger{}.Parse(queue)
	if err != nil {
		t.Fatal(err)
	}
	place, err := names.Format(name)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := amqp.Dial(address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ch, err := conn.Channel()
	if err == nil {
		err = ch.Confirm(false)
	}
	if err != nil {
		t.Fatal(err)
	}
	returns := ch.NotifyReturn(make(chan amqp.Return, 1))
	harness.Await(t, place+" to accept a message", func() bool { // the consumer may not have declared the queue yet
		confirm, err := ch.PublishWithDeferredConfirm("", place, true, false, amqp.Publishing{Headers: table(headers), Body: body})
		if err != nil {
			t.Fatal(err)
		}
		confirmed := confirm.Wait()
		select {
		case <-returns:
			return false
		default:
			return confirmed
		}
	})
}

// table converts headers to an amqp.Table recursively.
func table(headers map[string]any) amqp.Table {
	made := amqp.Table{}
	for name, value := range headers {
		made[name] = inTable(value)
	}
	return made
}

func inTable(value any) any {
	switch v := value.(type) {
	case map[string]any:
		return table(v)
	case []any:
		list := make([]any, len(v))
		for i := range v {
			list[i] = inTable(v[i])
		}
		return list
	default:
		return v
	}
}

// TestDriver runs the shared broker driver tests directly against the RabbitMQ driver, without a
// mesh.
func TestDriver(t *testing.T) {
	t.Parallel()
	server := live.SharedRabbitMQ(t)
	address := server.VirtualHost(t)
	drivertest.Run(t, drivertest.Options{
		Adapter: rabbitmq.Adapter, Config: map[string]any{"amqp_url": address}, ReportsUnroutable: true,
		Disconnect: func(t *testing.T) { server.CloseConnections(t, address) },
		Soak:       harness.Soak(t) > 0,
	})
}
