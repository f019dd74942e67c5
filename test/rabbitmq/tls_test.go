//go:build integration

package rabbitmq_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/porttest"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// Messages flow over TLS. An untrusted certificate, a wrong password and a protocol mismatch each
// fail with a remedy.
func TestTLS_ConnectsAndExplainsFailures(t *testing.T) {
	t.Parallel()
	cert, other := harness.NewCertificate(t), harness.NewCertificate(t)
	port := porttest.Port(t)
	live.StartRabbitMQ(t, fmt.Sprintf("listeners.ssl.default = 127.0.0.1:%d", port),
		"ssl_options.cacertfile = "+cert.CA, "ssl_options.certfile = "+cert.Cert, "ssl_options.keyfile = "+cert.Key, "ssl_options.verify = verify_none")
	config := func(scheme, user string, port int, ca string) string {
		return fmt.Sprintf("brokers: {far: {name: rabbitmq, config: {amqp_url: '%s://%s@127.0.0.1:%d/', ca_file: %s}}}\nroutes: [{pattern: /queue/far/**, broker: far}]\n", scheme, user, port, ca)
	}
	m := harness.Start(t)
	m.Apply(config("amqps", "guest:guest", port, cert.CA))
	m.CheckRoundTrip("far", "tasks", "far")

	web := harness.PlainHTTPPort(t)
	for name, wrong := range map[string]struct {
		text string
		code protocol.Code
		want string
	}{
		"untrusted certificate":                  {config("amqps", "guest:guest", port, other.CA), protocol.CodeUnavailable, "not trusted"},
		"untrusted certificate names the remedy": {config("amqps", "guest:guest", port, other.CA), protocol.CodeUnavailable, "ca_file"},
		"wrong password":                         {config("amqps", "guest:secret", port, cert.CA), protocol.CodeForbidden, "password"},
		"no virtual host":                        {strings.Replace(config("amqps", "guest:guest", port, cert.CA), "/'", "/nowhere'", 1), protocol.CodeForbidden, "virtual host nowhere"},
		"TLS port with a plain URL":              {config("amqp", "guest:guest", port, cert.CA), protocol.CodeUnavailable, "correct the address"},
		"HTTP":                                   {config("amqp", "guest:guest", web, cert.CA), protocol.CodeUnavailable, "correct the address"},
		"HTTP port with a TLS URL":               {config("amqps", "guest:guest", web, cert.CA), protocol.CodeUnavailable, "does not use TLS"},
	} {
		m.CheckConfigRejected(name, wrong.text, wrong.code, wrong.want)
	}
}
