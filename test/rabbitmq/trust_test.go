//go:build integration

package rabbitmq_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// TestTrust: over TLS RabbitMQ works like any other. A certificate that is not trusted, a
// wrong password and another protocol are refused with what to do.
func TestTrust(t *testing.T) {
	t.Parallel()
	cert, other := harness.Certify(t), harness.Certify(t)
	port := harness.FreePort(t)
	live.StartRabbitMQ(t, fmt.Sprintf("listeners.ssl.default = 127.0.0.1:%d", port),
		"ssl_options.cacertfile = "+cert.CA, "ssl_options.certfile = "+cert.Cert, "ssl_options.keyfile = "+cert.Key, "ssl_options.verify = verify_none")
	config := func(scheme, user string, port int, ca string) string {
		return fmt.Sprintf("brokers: {far: {name: rabbitmq, config: {amqp_url: '%s://%s@127.0.0.1:%d/', ca_file: %s}}}\nroutes: [{pattern: /queue/far/**, broker: far}]\n", scheme, user, port, ca)
	}
	m := harness.Start(t)
	m.Apply(config("amqps", "guest:guest", port, cert.CA))
	m.GoesThrough("far", "tasks", "far")

	web := harness.WebPort(t)
	for name, wrong := range map[string]struct {
		text string
		code protocol.Code
		says string
	}{
		"another's certificate":             {config("amqps", "guest:guest", port, other.CA), protocol.CodeUnavailable, "not trusted"},
		"what to do about it":               {config("amqps", "guest:guest", port, other.CA), protocol.CodeUnavailable, "ca_file"},
		"nobody's password":                 {config("amqps", "guest:secret", port, cert.CA), protocol.CodeForbidden, "password"},
		"no virtual host":                   {strings.Replace(config("amqps", "guest:guest", port, cert.CA), "/'", "/nowhere'", 1), protocol.CodeForbidden, "virtual host nowhere"},
		"TLS, and said not to be":           {config("amqp", "guest:guest", port, cert.CA), protocol.CodeUnavailable, "correct the address"},
		"HTTP":                              {config("amqp", "guest:guest", web, cert.CA), protocol.CodeUnavailable, "correct the address"},
		"HTTP, and said to be AMQP and TLS": {config("amqps", "guest:guest", web, cert.CA), protocol.CodeUnavailable, "does not speak TLS"},
	} {
		m.Refuses(name, wrong.text, wrong.code, wrong.says)
	}
}
