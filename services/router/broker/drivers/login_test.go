package drivers_test

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/security/certs/certstest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/drivers"
)

func TestWithSecrets_RefusesLoginOptionsThatHaveNoEffect(t *testing.T) {
	t.Parallel()
	certFile, keyFile := certstest.NewAuthority(t).Issue(t, time.Hour)
	pair := fmt.Sprintf("cert_file: %q, key_file: %q", certFile, keyFile)
	for _, c := range []struct{ kind, options, want string }{
		{"rabbitmq", "amqp_url: 'amqps://h?heartbeat=5&channel_max=9&auth_mechanism=external&server_name_indication=n', " + pair, ""},
		{"rabbitmq", "amqp_url: 'amqps://h?certfile=S3cret'", "set the key cert_file"},
		{"rabbitmq", "amqp_url: 'amqps://h?keyfile=S3cret'", "set the key key_file"},
		{"rabbitmq", "amqp_url: 'amqps://h?cacertfile=S3cret'", "set the key ca_file"},
		{"rabbitmq", "amqp_url: 'amqps://h?verify=verify_none'", "parameter verify; remove it"},
		{"rabbitmq", "amqp_url: 'amqp://h?heartbeat=S3cret'", "must be integers"},
		{"rabbitmq", "amqp_url: 'amqp://h?heartbeat=1;S3cret'", "malformed parameter heartbeat"},
		{"rabbitmq", "amqp_url: 'amqps://h?auth_mechanism=external'", "needs a client certificate"},
		{"rabbitmq", "amqp_url: 'amqps://h?auth_mechanism=S3cret'", "invalid auth_mechanism"},
		{"rabbitmq", "amqp_url: 'amqp://h?server_name_indication=n'", "needs TLS"},
		{"rabbitmq", pair, "use the scheme amqps"},
		{"artemis", "url: 'stomps://h?S3cret=='", "parameter xxxxx"},
		{"artemis", "url: 'stomps://h', cert_file: " + certFile, "needs both cert_file and key_file"},
		{"artemis", fmt.Sprintf("url: 'stomps://h', cert_file: %s, key_file: %[1]s", certFile), "correct cert_file and key_file"},
		{"artemis", "admin_url: 'https://h1,h2/jolokia'", ""},
		{"artemis", "admin_url: 'http://h?token=S3cret'", "parameter token"},
		{"artemis", "admin_url: 'http://u:S3cret@h'", "credentials in admin_url"},
		{"pulsar", "url: 'pulsar://h?tlsCertFile=S3cret'", "parameter tlsCertFile"},
		{"pulsar", "admin_url: 'http://h?token=S3cret'", "parameter token"},
		{"pulsar", "admin_url: 'http://u:S3cret@h'", "credentials in admin_url"},
		{"redis", "redis_url: 'rediss://h1,h2/1?client_name=n&skip_verify=true'", ""},
		{"redis", "redis_url: 'redis://h?password=S3cret'", "parameter password"},
		{"redis", "redis_url: 'redis://h?pool_size=S3cret'", "invalid redis_url"},
	} {
		b, err := drivers.WithSecrets("")(wire.PlacedBroker{ID: "id", Adapter: adapterOf(t, "{name: "+c.kind+", config: {"+c.options+"}}")}, slog.New(slog.DiscardHandler))
		if err == nil {
			b.Close(t.Context())
		}
		got := fmt.Sprint(err)
		if (protocol.CodeOf(err) == protocol.CodeInvalidArgs) != (c.want != "") || !strings.Contains(got, c.want) || strings.Contains(got, "S3cret") {
			t.Errorf("%s: got %v, want %q and no secret", c.options, err, c.want)
		}
	}
}
