//go:build integration

package rabbitmq_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/rabbitmq"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// Messages flow over TLS. An untrusted certificate, a wrong password and a protocol mismatch each
// fail with a remedy.
func TestTLS_ConnectsAndExplainsFailures(t *testing.T) { //nolint:tparallel // the subtests share one broker and its credentials
	t.Parallel()
	cert, other := harness.NewCertificate(t), harness.NewCertificate(t)
	port := porttest.Port(t)
	server := live.StartRabbitMQ(t, fmt.Sprintf("listeners.ssl.default = 127.0.0.1:%d", port),
		"ssl_options.cacertfile = "+cert.CA, "ssl_options.certfile = "+cert.Cert, "ssl_options.keyfile = "+cert.Key,
		"ssl_options.verify = verify_peer", "ssl_options.fail_if_no_peer_cert = false",
		"auth_mechanisms.1 = PLAIN", "auth_mechanisms.2 = EXTERNAL", "ssl_cert_login_from = common_name", "max_message_size = 65536")
	config := func(scheme, user string, port int, ca string) string {
		return fmt.Sprintf("brokers: {far: {name: rabbitmq, config: {amqp_url: '%s://%s@127.0.0.1:%d/', ca_file: %s}}}\nroutes: [{pattern: /queue/far/**, broker: far}]\n", scheme, user, port, ca)
	}
	m := harness.Start(t)
	m.Apply(config("amqps", "guest:guest", port, cert.CA))
	m.CheckRoundTrip("far", "tasks", "far")
	t.Run("MaxMessageSize", func(t *testing.T) { // here, because it also needs a private broker
		c := m.For(t).Connect()
		err := harness.TryPublish(t, c, client.Queue("far", "tasks"), strings.Repeat("x", 65537))
		if protocol.CodeOf(err) != protocol.CodePayloadTooLarge || !strings.Contains(err.Error(), "max_message_size of 65536") {
			t.Errorf("got %v, want PAYLOAD_TOO_LARGE with the broker's limit", err)
		}
		harness.Publish(t, c, client.Queue("far", "tasks"), strings.Repeat("x", 65536))
	})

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

	server.Admin(t, http.MethodPut, "/api/users/127.0.0.1", map[string]string{"password_hash": "", "tags": ""}, nil)
	server.Admin(t, http.MethodPut, "/api/permissions/%2F/127.0.0.1", map[string]string{"configure": ".*", "write": ".*", "read": ".*"}, nil)
	t.Run("ClientCertificate", func(t *testing.T) {
		harness.ProxiedBroker{
			Kind: "rabbitmq", URLs: map[string]string{"amqp_url": fmt.Sprintf("amqps://127.0.0.1:%d", port)},
			Options: "cert_file: FILE, key_file: FILE, ca_file: " + cert.CA,
		}.CheckRotation(t, cert.PEM(t), other.PEM(t))
	})
	t.Run("AddressesOfTwoClusters", func(t *testing.T) {
		private, _, _ := strings.Cut(strings.TrimPrefix(server.VirtualHost(t), "amqp://guest:guest@"), "/")
		shared, _, _ := strings.Cut(live.SharedRabbitMQ(t).VirtualHost(t), "/t")
		harness.AwaitConflict(t, rabbitmq.Adapter, fmt.Sprintf(`{"amqp_url": "%s,%s"}`, shared, private), "nodes of one cluster")
	})
}
